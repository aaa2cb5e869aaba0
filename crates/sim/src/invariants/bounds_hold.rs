//! A node's resource use stays within its named limits at every step, per connection and per shard, and drops to zero
//! when the node is idle.

use std::collections::BTreeMap;

use lockgate_engine::limits::{DELIVER_BELOW_BYTES, FORWARD_RECEIVE_WINDOW_BYTES};
use lockgate_engine::{ConnectionUse, NodeConfig, ShardMetrics};
use lockgate_wire::ConnectionId;

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "bounds_hold";
/// The largest frame that a broker pushes unprompted, apart from deliveries.
const NOTICE_BYTES: u64 = 4 << 10;

/// Tracks the resources that closed connections still hold in one shard, from one check to the next.
#[derive(Default, Debug)]
pub struct ClosedConnections {
    /// The connections at the last check, with their exempt long polls.
    before: BTreeMap<ConnectionId, u32>,
    /// An upper bound on the requests and bytes left by closed connections.
    left: (u64, u64),
    /// The most peers that the shard has had. Data from a removed peer may still be buffered.
    peers: usize,
}

impl ClosedConnections {
    /// Updates the set of connections. A closed connection leaves at most its limit, `most`, and its long polls.
    fn follow(&mut self, now: &[ConnectionUse], most: (u64, u64)) {
        let open: BTreeMap<_, _> = now.iter().map(|c| (c.connection, c.exempt_polls)).collect();
        for (_, polls) in self.before.iter().filter(|(id, _)| !open.contains_key(id)) {
            self.left = (self.left.0 + most.0 + u64::from(*polls), self.left.1 + most.1);
        }
        self.before = open;
    }
}

/// Compares a shard's resource use with its limits.
pub fn check(
    metrics: &ShardMetrics,
    connections: &[ConnectionUse],
    closed: &mut ClosedConnections,
    node: &NodeConfig,
) -> Verdict {
    let limits = &node.limits;
    let (frame, others) = (u64::from(limits.max_frame_bytes), u64::from(node.shards - 1));
    let requests_max = u64::from(limits.unanswered_requests);
    // A request is admitted while any capacity remains, so the last one may overshoot by a frame.
    let charged_max = limits.unanswered_bytes + frame;
    closed.peers = closed.peers.max(metrics.replication.peers as usize);
    let check = |connection| check_connection(connection, node, closed.peers, requests_max, charged_max);
    connections.iter().try_for_each(check)?;
    closed
        .follow(connections, (requests_max + resubscribes(node, limits.subscriptions_per_session.into()), charged_max));
    let sum = |of: fn(&ConnectionUse) -> u64| connections.iter().map(of).sum::<u64>();
    let requests = metrics.session.unanswered_requests.checked_sub(sum(|c| c.unanswered_requests.into()));
    let charged = metrics.session.charged_bytes.checked_sub(sum(|c| c.charged_bytes));
    let (Some(requests), Some(charged)) = (requests, charged) else {
        return Err("connections hold more than their shard counts".into());
    };
    // Each connection's first publish is admitted before it counts as a publisher, and so is the one that reaches the
    // limit.
    // A shard may borrow half of each other shard's part.
    let publish_max =
        limits.publish_bytes_per_shard * (2 + others) / 2 + (connections.len() as u64 + 1) * frame.min(batch_max(node));
    // Resubscribing ends the earlier subscription with the same frame, so one of the two requests bypasses the limit.
    // The requests for a replica that leaves this shard count too.
    let mesh_max = (others + u64::from(metrics.shard_moves.steps > 0))
        * (u64::from(limits.mesh_requests) + connections.len() as u64);
    let bounds = [
        ("connections", metrics.connection.open, u64::from(limits.connections_per_shard)),
        ("requests of closed connections", requests, closed.left.0),
        ("charged bytes of closed connections", charged, closed.left.1),
        ("publish bytes in flight", metrics.publish.in_flight_bytes, publish_max),
        ("outgoing bytes", metrics.session.outgoing_bytes, sum(|c| c.outgoing_bytes)),
        ("mesh requests", metrics.mesh.requests, mesh_max),
        ("parked requests", metrics.mesh.parked, connections.len() as u64),
        ("bytes of dormant sessions", metrics.session.dormant_bytes, limits.dormant_bytes_per_shard),
        ("internal errors", metrics.requests.internal_errors, 0),
        ("misrouted mesh frames", metrics.mesh.misrouted, 0),
    ];
    closed.left = (closed.left.0.min(requests), closed.left.1.min(charged));
    within(&bounds)
}

/// A gateway turns one Reconcile into a request per forwarded subscription.
fn resubscribes(node: &NodeConfig, subscriptions: u64) -> u64 {
    if node.peers.is_some() { subscriptions } else { 0 }
}

/// A batch must fit into one journal write.
fn batch_max(node: &NodeConfig) -> u64 {
    node.journal.max_write_bytes.into()
}

fn check_connection(
    connection: &ConnectionUse,
    node: &NodeConfig,
    peers: usize,
    requests_max: u64,
    charged_max: u64,
) -> Verdict {
    let limits = &node.limits;
    // On top of the backpressure threshold: one delivery per subscription, and the responses to charged requests.
    let delivery = u64::from(limits.delivery_bytes).max(batch_max(node)) + NOTICE_BYTES;
    let own = if connection.is_forwarded { FORWARD_RECEIVE_WINDOW_BYTES } else { DELIVER_BELOW_BYTES };
    // A gateway also buffers each owner's credit window.
    let owners = if connection.is_forwarded { 0 } else { peers };
    let windows = own + owners * FORWARD_RECEIVE_WINDOW_BYTES;
    let outgoing_max = windows as u64 + (connection.subscriptions + 1) * delivery + charged_max;
    within(&[
        ("subscriptions", connection.subscriptions, limits.subscriptions_per_session.into()),
        (
            "unanswered requests",
            (connection.unanswered_requests - connection.exempt_polls).into(),
            requests_max + resubscribes(node, connection.subscriptions),
        ),
        ("charged bytes", connection.charged_bytes, charged_max),
        ("outgoing bytes", connection.outgoing_bytes, outgoing_max),
    ])
    .map_err(|text| format!("connection {}: {text}", connection.connection))
}

fn within(bounds: &[(&str, u64, u64)]) -> Verdict {
    match bounds.iter().find(|(_, value, limit)| value > limit) {
        Some((name, value, limit)) => Err(format!("{name}: {value}, at most {limit}")),
        None => Ok(()),
    }
}

/// Checks that a shard holds nothing once all responses and deliveries are sent.
pub fn check_drained(metrics: &ShardMetrics) -> Verdict {
    let gauges = [
        ("publish bytes in flight", metrics.publish.in_flight_bytes),
        ("unanswered requests", metrics.session.unanswered_requests),
        ("charged bytes", metrics.session.charged_bytes),
        ("outgoing bytes", metrics.session.outgoing_bytes),
        ("mesh requests", metrics.mesh.requests),
        ("parked requests", metrics.mesh.parked),
        ("forwarded bytes in flight", metrics.forward.in_flight_bytes),
        ("paused connections", metrics.connection.paused),
        ("dormant sessions", metrics.session.dormant),
        ("bytes of dormant sessions", metrics.session.dormant_bytes),
    ];
    match gauges.iter().find(|(_, value)| *value > 0) {
        Some((name, value)) => Err(format!("{name}: {value} are left")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use lockgate_engine::{AccessSettings, JournalSettings, Limits, ResumeKey, ScrubSettings};
    use lockgate_wire::{NodeId, Uid};

    use super::*;

    fn node() -> NodeConfig {
        let limits =
            Limits { unanswered_requests: 5, unanswered_bytes: 1_000, max_frame_bytes: 100, ..Limits::default() };
        NodeConfig {
            node: NodeId(1),
            cluster: Uid([7; 16]),
            shards: 2,
            journals: 0,
            incarnation: 1,
            boot: 0,
            journal: JournalSettings {
                file_bytes: 4 << 20,
                max_write_bytes: 2 << 20,
                max_bytes: 64 << 20,
                ..Default::default()
            },
            scrub: ScrubSettings::default(),
            limits,
            resume_key: ResumeKey::new([7; 32]),
            access: AccessSettings::default(),
            peers: None,
            version: "test".into(),
            log_level: "info",
            pre_drain_ms: 0,
            origins: Default::default(),
        }
    }

    fn uses(connection: u64, unanswered_requests: u32, charged_bytes: u64) -> ConnectionUse {
        let connection = ConnectionId(connection);
        ConnectionUse {
            connection,
            is_forwarded: false,
            unanswered_requests,
            exempt_polls: 0,
            charged_bytes,
            outgoing_bytes: 0,
            subscriptions: 0,
        }
    }

    fn with(change: impl FnOnce(&mut ShardMetrics)) -> ShardMetrics {
        let mut metrics = ShardMetrics::default();
        change(&mut metrics);
        metrics
    }

    fn metrics(unanswered_requests: u64, charged_bytes: u64) -> ShardMetrics {
        with(|one| {
            one.session.unanswered_requests = unanswered_requests;
            one.session.charged_bytes = charged_bytes;
        })
    }

    #[test]
    fn a_connection_at_its_bounds_is_fine_and_one_beyond_any_of_them_is_found() {
        let verdict = |connection: ConnectionUse| {
            let sums = metrics(connection.unanswered_requests.into(), connection.charged_bytes);
            check(&sums, &[connection], &mut ClosedConnections::default(), &node())
        };
        assert_eq!(verdict(uses(1, 5, 1_100)), Ok(()));
        assert!(verdict(uses(1, 6, 0)).is_err());
        assert!(verdict(uses(1, 1, 1_101)).is_err());
        assert!(verdict(ConnectionUse { outgoing_bytes: 1 << 30, ..uses(1, 0, 0) }).is_err());
        let subscriptions = u64::from(node().limits.subscriptions_per_session) + 1;
        assert!(verdict(ConnectionUse { subscriptions, ..uses(1, 0, 0) }).is_err());
    }

    #[test]
    fn closed_connections_hold_at_most_their_limits() {
        let mut closed = ClosedConnections::default();
        assert_eq!(check(&metrics(4, 300), &[uses(1, 4, 300)], &mut closed, &node()), Ok(()));
        assert_eq!(check(&metrics(5, 1_100), &[], &mut closed, &node()), Ok(()), "usage grew before the close");
        assert_eq!(check(&metrics(2, 200), &[], &mut closed, &node()), Ok(()));
        assert!(
            check(&metrics(3, 200), &[], &mut closed, &node()).is_err(),
            "closed connections send no more requests"
        );
        assert!(check(&metrics(0, 1), &[], &mut ClosedConnections::default(), &node()).is_err());
        assert!(check(&metrics(0, 0), &[uses(1, 1, 0)], &mut ClosedConnections::default(), &node()).is_err());
    }

    #[test]
    fn a_shard_beyond_a_bound_is_found() {
        let verdict = |metrics: ShardMetrics| check(&metrics, &[], &mut ClosedConnections::default(), &node());
        let fine = with(|one| {
            one.mesh.requests = 1_024;
            one.connection.open = 10_000;
        });
        assert_eq!(verdict(fine), Ok(()));
        assert!(verdict(with(|one| one.mesh.requests = 1_025)).is_err());
        assert!(verdict(with(|one| one.connection.open = 10_001)).is_err());
        assert!(verdict(with(|one| one.publish.in_flight_bytes = (768 << 20) + 101)).is_err());
        assert!(verdict(with(|one| one.mesh.parked = 1)).is_err());
        assert!(verdict(with(|one| one.session.dormant_bytes = (16 << 20) + 1)).is_err());
        assert!(verdict(with(|one| one.session.outgoing_bytes = 1)).is_err());
        assert!(verdict(with(|one| one.requests.internal_errors = 1)).is_err());
        assert!(verdict(with(|one| one.mesh.misrouted = 1)).is_err());
    }

    #[test]
    fn resources_held_while_idle_are_found() {
        assert_eq!(check_drained(&ShardMetrics::default()), Ok(()));
        assert!(check_drained(&with(|one| one.session.outgoing_bytes = 1)).is_err());
        assert!(check_drained(&with(|one| one.mesh.requests = 1)).is_err());
        assert!(check_drained(&with(|one| one.session.dormant = 1)).is_err());
    }
}
