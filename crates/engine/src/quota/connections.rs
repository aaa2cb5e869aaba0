//! The connections that count against their principal's tenant.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_catalog::access::quota::Quota;
use lockgate_wire::Error;

use super::ledger::Ledger;
use crate::api::SessionKey;
use crate::assertions::impossible;
use crate::config::HTTP_LISTENER;
use crate::session::{Phase, Session, Sessions};

/// See the module.
#[derive(Default)]
pub(super) struct Connections(BTreeMap<SessionKey, Arc<str>>);

/// A gateway has counted a forwarded session. HTTP sessions belong to the broker's pool.
fn tenant<'a>(ledger: &'a Ledger, key: SessionKey, session: &Session) -> Option<&'a Arc<str>> {
    let counts = !key.is_forwarded() && session.phase != Phase::Closed && &*session.listener.name != HTTP_LISTENER;
    ledger.find(&session.identity.principal().filter(|_| counts)?.name).map(|(name, _)| name)
}

impl Connections {
    /// Counts all open connections. A new or lowered limit closes none.
    pub(super) fn recount(&mut self, ledger: &mut Ledger, sessions: &mut Sessions) {
        let counted =
            sessions.iter_mut().filter_map(|(key, session)| Some((key, tenant(ledger, key, session)?.clone())));
        self.0 = counted.collect();
        ledger.accounts.values_mut().for_each(|account| account.own.connections = 0);
        self.0.values().for_each(|tenant| count(ledger, tenant, 1));
    }

    /// Counts a connection whose principal is new, unless that would exceed the limit.
    pub(super) fn admit(&mut self, ledger: &mut Ledger, key: SessionKey, session: &Session) -> Result<(), Error> {
        let name = tenant(ledger, key, session);
        if name == self.0.get(&key) {
            return Ok(());
        }
        let name = name.cloned();
        self.remove(ledger, key);
        let Some(name) = name else { return Ok(()) };
        let account = &ledger.accounts[&name];
        let used = account.total().connections;
        if let Some(limit) = account.limit(Quota::Connections).filter(|limit| used >= *limit) {
            return Err(Quota::Connections.exceeded(&name, used, limit));
        }
        count(ledger, &name, 1);
        self.0.insert(key, name);
        Ok(())
    }

    /// Counts a connection that another shard has admitted.
    pub(super) fn take_in(&mut self, ledger: &mut Ledger, key: SessionKey, session: &Session) {
        if let Some(name) = tenant(ledger, key, session).cloned() {
            count(ledger, &name, 1);
            self.0.insert(key, name);
        }
    }

    pub(super) fn remove(&mut self, ledger: &mut Ledger, key: SessionKey) {
        self.0.remove(&key).iter().for_each(|tenant| count(ledger, tenant, -1));
    }
}

fn count(ledger: &mut Ledger, tenant: &Arc<str>, change: i64) {
    let Some(account) = ledger.accounts.get_mut(tenant) else {
        return impossible("a counted connection's tenant has no account");
    };
    account.own.connections = account.own.connections.saturating_add_signed(change);
    if account.limit(Quota::Connections).is_some() {
        ledger.unreported.insert(tenant.clone());
    }
}
