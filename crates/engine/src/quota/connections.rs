//! The connections that count against their principal and its tenant.

use std::collections::BTreeMap;

use lockgate_catalog::access::Holder;
use lockgate_catalog::access::quota::Quota;
use lockgate_engine_base::api::SessionKey;
use lockgate_engine_base::assertions::impossible;
use lockgate_engine_base::config::HTTP_LISTENER;
use lockgate_engine_base::runtime::Env;
use lockgate_engine_session::session::{Phase, Session, Sessions};
use lockgate_wire::Error;

use super::ledger::Ledger;
use super::payers::Payers;

/// The holders against which each session is counted.
#[derive(Default)]
pub(super) struct Connections(BTreeMap<SessionKey, Payers>);

/// A gateway has counted a forwarded session. HTTP sessions belong to the broker's pool.
fn payers(env: &Env, ledger: &mut Ledger, key: SessionKey, session: &Session) -> Option<Payers> {
    let counts = !key.is_forwarded() && session.phase != Phase::Closed && &*session.listener.name != HTTP_LISTENER;
    ledger.payers(env, session, &session.identity.principal().filter(|_| counts)?.name)
}

impl Connections {
    /// Counts all open connections. A new or lowered limit closes none.
    pub(super) fn recount(&mut self, env: &Env, ledger: &mut Ledger, sessions: &mut Sessions) {
        let counted = sessions.iter_mut().filter_map(|(key, session)| Some((key, payers(env, ledger, key, session)?)));
        self.0 = counted.collect();
        ledger.accounts.values_mut().for_each(|account| account.own.connections = 0);
        self.0.values().for_each(|payers| count(ledger, payers, 1));
    }

    /// Counts a connection whose principal is new, unless that would exceed a limit.
    pub(super) fn admit(
        &mut self,
        env: &Env,
        ledger: &mut Ledger,
        key: SessionKey,
        session: &Session,
    ) -> Result<(), Error> {
        let payers = payers(env, ledger, key, session);
        if payers.as_ref() == self.0.get(&key) {
            return Ok(());
        }
        self.remove(ledger, key);
        let Some(payers) = payers else { return Ok(()) };
        for id in payers.iter() {
            let account = &ledger.accounts[id];
            let used = account.total().connections;
            if let Some(limit) = account.limit(Quota::Connections).filter(|limit| used >= *limit) {
                return Err(Quota::Connections.exceeded(Holder::parse(id), used, limit));
            }
        }
        count(ledger, &payers, 1);
        self.0.insert(key, payers);
        Ok(())
    }

    /// Counts a connection that another shard has admitted.
    pub(super) fn take_in(&mut self, env: &Env, ledger: &mut Ledger, key: SessionKey, session: &Session) {
        if let Some(payers) = payers(env, ledger, key, session) {
            count(ledger, &payers, 1);
            self.0.insert(key, payers);
        }
    }

    pub(super) fn remove(&mut self, ledger: &mut Ledger, key: SessionKey) {
        self.0.remove(&key).iter().for_each(|payers| count(ledger, payers, -1));
    }
}

fn count(ledger: &mut Ledger, payers: &Payers, change: i64) {
    for id in payers.iter() {
        let Some(account) = ledger.accounts.get_mut(id) else {
            return impossible("the holder of a counted connection has no account");
        };
        account.own.connections = account.own.connections.saturating_add_signed(change);
        if account.limit(Quota::Connections).is_some() {
            ledger.unreported.insert(id.clone());
        }
    }
}
