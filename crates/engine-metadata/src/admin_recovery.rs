//! Adds the API key with which an operator who has lost every administrator login regains access.
//!
//! The key comes from the node's host, never from a client. The node proposes it, or sends it to the catalog's leader
//! as it would relay a client's new key, so this needs no trust that a node does not have already.

use lockgate_catalog::Command;
use lockgate_catalog::access::{ApiKey, Grant, PrincipalKind};
use lockgate_engine_base::api::output::Level;
use lockgate_engine_base::runtime::Env;
use lockgate_wire::{MonoTime, NodeId, OutFrame, proto};

use super::Context;
use super::controller::Controller;
use super::heartbeat::Heartbeats;

const RETRY_MS: u64 = 1_000;
/// Only attempts with a known leader count. The catalog may reject the key for good, as at its limit of principals.
const ATTEMPTS_MAX: u32 = 60;
/// No relayed request has this id, so the response is ignored. The result shows in the view.
const REQUEST_ID: u64 = u64::MAX;

/// The progress of this incarnation's recovery key.
pub(super) struct AdminRecovery {
    /// Dropped once a view has had it, so that a revoked key is not created again.
    key: Option<ApiKey>,
    next_attempt: MonoTime,
    attempts: u32,
}

impl AdminRecovery {
    pub(super) fn new(env: &Env) -> Self {
        Self { key: env.node.access.recovery_key.clone(), next_attempt: env.now.mono, attempts: 0 }
    }

    #[inline]
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.key.as_ref().map(|_| self.next_attempt)
    }

    /// Repeats the command until this node's view has the key.
    pub(super) fn run(&mut self, cx: &mut Context<'_>, controller: &mut Controller, heartbeats: &Heartbeats) {
        let Some(key) = &self.key else { return };
        let name = key.name();
        let node = cx.env.node.node;
        if cx.view.access.principal(PrincipalKind::ApiKey, name).is_some() {
            let line = format!("audit: create API key {name} with every permission, by a recovery on node {node}");
            cx.outbox.log(Level::Warn, line);
            self.key = None;
            return;
        }
        if cx.env.now.mono < self.next_attempt {
            return;
        }
        self.next_attempt = cx.env.now.mono.plus_ms(RETRY_MS);
        if self.attempts == ATTEMPTS_MAX {
            let message = format!(
                "the catalog has not accepted the recovery key {name} in {ATTEMPTS_MAX} attempts; check the nodes' \
                 readiness probes, and repeat the recovery"
            );
            cx.outbox.log(Level::Error, message);
            self.key = None;
            return;
        }
        if cx.is_stopping || !cx.view.is_initialised() {
            return;
        }
        let command = Command::CreatePrincipal {
            kind: PrincipalKind::ApiKey,
            name: name.into(),
            credential: key.credential(),
            grants: Grant::all().collect(),
            is_founding: false,
            time: cx.env.now.wall,
        };
        if controller.leads_in().is_some() {
            controller.propose_recovery_key(cx.env, cx.raft, &command);
            self.attempts += 1;
        } else if let Some(leader) = cx.remote_leader().or(heartbeats.leader(cx)).filter(|leader| *leader != node) {
            self.attempts += u32::from(send(cx, leader, &command));
        }
    }
}

/// The leader rejects the command if its access rules are newer than this node's, so a delayed one undoes no revocation.
fn send(cx: &mut Context<'_>, leader: NodeId, command: &Command) -> bool {
    let request = proto::AskController { op: 0, body: command.encode(), access_version: cx.view.access.version };
    let Some(peers) = &mut cx.peers else { return false };
    peers.send(cx.outbox, leader, OutFrame::request(REQUEST_ID, &request))
}
