//! What a protocol's frontend may tell its shard, and read from it, beside requests.

use std::sync::Arc;

use lockgate_catalog::access::{Action, Principal};
use lockgate_engine_base::api::SessionKey;
use lockgate_engine_base::api::metrics::DropReason;
use lockgate_engine_session::session::Phase;
use lockgate_wire::cache::Strings;
use lockgate_wire::{Now, PartitionId, proto};

use super::Core;
use crate::monitor::Monitor;

/// What a frontend may know of its connection's session.
#[derive(Clone, Default)]
pub struct SessionFacts {
    /// `None`: the client is anonymous, or has no valid login.
    pub principal: Option<Arc<Principal>>,
    /// The client's `HOST:PORT`.
    pub address: Arc<str>,
    /// Whether it has presented a verified certificate.
    pub has_certificate: bool,
}

/// See [`Shard::translated`](crate::Shard::translated).
pub struct TranslatedConnection<'a> {
    pub(super) core: &'a mut Core,
    pub(super) monitor: &'a mut Monitor,
    pub(super) key: SessionKey,
    pub(super) needs_round: &'a mut bool,
}

impl TranslatedConnection<'_> {
    /// Updates what listings show about the connection.
    pub fn describe_client(&mut self, details: proto::ClientDetails) {
        if let Some(session) = self.core.sessions.get_mut(self.key) {
            let texts = [&details.name, &details.library, &details.user, &details.namespace].map(String::capacity);
            let channels = details.channels.capacity() * size_of::<proto::ChannelDetails>();
            let bytes = size_of_val(&details) + texts.iter().sum::<usize>() + channels;
            session.client.details_memory.set(self.core.env.memory(), bytes);
            session.client.details = Some(Box::new(details));
        }
    }

    /// Keeps an isolated node from closing the connection, which would lose data that a request has removed.
    pub fn set_pending_removal(&mut self, is_pending: bool) {
        if let Some(session) = self.core.sessions.get_mut(self.key) {
            session.client.has_pending_removal = is_pending;
        }
    }

    /// Makes a shutdown wait briefly for the connection to hand back its consumers, leases or acknowledgements.
    pub fn set_holds_work(&mut self, holds_work: bool) {
        if let Some(session) = self.core.sessions.get_mut(self.key).filter(|session| session.phase != Phase::Closed) {
            session.client.work_holder = holds_work.then(|| self.core.env.memory.held_work.hold());
        }
    }

    /// Leaves an operator's close to the translator while it holds work.
    pub fn set_closes_itself(&mut self) {
        self.core.sessions.get_mut(self.key).into_iter().for_each(|session| session.client.closes_itself = true);
    }

    /// Records the output that the client has not read, for listings.
    pub fn describe_backlog(&mut self, bytes: usize) {
        if let Some(session) = self.core.sessions.get_mut(self.key) {
            session.transferred.backlog_bytes = bytes;
        }
    }

    /// Records the response memory of the connection, and returns what it may hold.
    #[inline]
    pub fn hold(&mut self, bytes: usize) -> usize {
        self.core.sessions.get_mut(self.key).map_or(0, |session| {
            let before = session.credit.memory.bytes();
            session.credit.memory.set(bytes);
            // A round divides the node's memory anew.
            *self.needs_round |= session.credit.memory.bytes() != before;
            session.credit.memory.allowance()
        })
    }

    /// Counts publishes to an exchange, and their copies for queues.
    pub fn count_routed(&mut self, namespace: &str, exchange: &str, published: u64, routed: u64) {
        self.monitor.exchanges.count(namespace, exchange, published, routed);
    }

    /// Counts publishes that a frontend has dropped for lack of a queue.
    pub fn count_unroutable(&mut self, messages: u64) {
        self.core.outbox.metrics.work.count_drops(DropReason::Unroutable, messages);
    }

    /// Lets the connection read a cache partition without a request. `read` is called only if this shard would
    /// serve that request at once. It returns the bytes of the commands and of their replies.
    pub fn read_directly(
        &mut self,
        now: Now,
        id: PartitionId,
        read: &mut dyn FnMut(&mut dyn Strings) -> (usize, usize),
    ) {
        self.core.env.now = now;
        let key = self.key;
        if !self.core.sessions.is_draining
            && let Some(partition) = self.core.replicas.partitions.get_mut(&id)
            && let Some(session) = self.core.sessions.get_mut(key).filter(|session| session.phase == Phase::Open)
            && !self.core.quotas.meters(&self.core.env, key, session, id.topic)
            && session.identity.topic(&self.core.env.view, id.topic.0, Action::Subscribe).is_ok()
        {
            self.core.relocation.sessions.count(&self.core.env, key, session, self.core.env.shard);
            partition.read_directly(&self.core.env, &mut self.core.outbox, &mut self.core.raft, &mut |strings| {
                let (received, sent) = read(strings);
                session.transferred.requests += u64::from(received > 0);
                session.transferred.received_bytes += received as u64;
                session.transferred.sent_bytes += sent as u64;
            });
        }
    }
}
