//! Where an in-process session's events go, also while it changes its shard.

use std::collections::VecDeque;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use lockgate_wire::typed::{Outcome, Request};
use lockgate_wire::{ConnectionId, ShardId};
use tokio::sync::oneshot::Sender;

type Call = (Request, Sender<Outcome>);

/// Shared by the caller and the shards. Only the shard that has the session changes its location.
#[derive(Debug)]
pub(crate) struct LocalRoute {
    pub(crate) id: ConnectionId,
    /// The last shard at which it has arrived in the upper half, and the one that it is bound for in the lower.
    shards: AtomicU32,
    /// One for each [`RequestTicket`]. A ticket may overtake one that follows the session, but a request must not.
    requests: Mutex<VecDeque<Call>>,
}

impl LocalRoute {
    pub(crate) fn new(id: ConnectionId) -> Self {
        Self { id, shards: AtomicU32::new(0), requests: Mutex::default() }
    }

    fn requests(&self) -> MutexGuard<'_, VecDeque<Call>> {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn left(&self, from: ShardId, to: ShardId) {
        self.shards.store(u32::from(from.0) << 16 | u32::from(to.0), Release);
    }

    pub(crate) fn arrived(&self, at: ShardId) {
        self.left(at, at);
    }

    /// The shard for a new event.
    pub(crate) fn shard(&self) -> ShardId {
        ShardId((self.shards.load(Acquire) >> 16) as u16)
    }

    /// Where a shard has to pass an event on, so that it does not arrive before the session.
    pub(crate) fn next_hop(&self, own: ShardId) -> Option<ShardId> {
        let shards = self.shards.load(Acquire);
        [shards >> 16, shards].map(|half| ShardId(half as u16)).into_iter().find(|shard| *shard != own)
    }
}

/// The right to take a session's next request. Dropping it withdraws the newest one, since a session has one sender.
#[derive(Debug)]
pub(crate) struct RequestTicket(Option<Arc<LocalRoute>>);

impl RequestTicket {
    pub(crate) fn issue(route: &Arc<LocalRoute>, call: Call) -> Self {
        route.requests().push_back(call);
        Self(Some(route.clone()))
    }

    pub(crate) fn redeem(mut self) -> Call {
        self.0.take().and_then(|route| route.requests().pop_front()).expect("each ticket has a request")
    }
}

impl Drop for RequestTicket {
    fn drop(&mut self) {
        drop(self.0.take().and_then(|route| route.requests().pop_back()));
    }
}

#[cfg(test)]
mod tests {
    use lockgate_wire::{Op, proto};

    use super::*;

    #[test]
    fn requests_keep_their_order_when_their_events_do_not() {
        let route = Arc::new(LocalRoute::new(ConnectionId(1)));
        let issue = |request: Request| RequestTicket::issue(&route, (request, tokio::sync::oneshot::channel().0));
        let first = issue(proto::Ping::default().into());
        drop(issue(proto::Fetch::default().into()));
        let second = issue(proto::Close {}.into());
        assert_eq!([second, first].map(|ticket| ticket.redeem().0.op()), [Op::Ping, Op::Close]);
    }

    #[test]
    fn an_event_follows_a_moving_session_through_its_old_shard() {
        let route = LocalRoute::new(ConnectionId(1));
        let hops = || [0, 1, 2].map(|own| route.next_hop(ShardId(own)).map(|shard| shard.0));
        route.left(ShardId(1), ShardId(2));
        assert_eq!((route.shard().0, hops()), (1, [Some(1), Some(2), Some(1)]));
        route.arrived(ShardId(2));
        assert_eq!((route.shard().0, hops()), (2, [Some(2), Some(2), None]));
    }
}
