//! InspectNode: one node's traffic, problems and connections, gathered from its shards, for a client of any node.

use std::collections::BTreeMap;

use lockgate_catalog::features::INSPECTION;
use lockgate_wire::proto::{InspectNode, InspectNodeOk, Severity};
use lockgate_wire::{Error, ErrorKind, NodeId, OutFrame};
use prost::Message as _;

use crate::api::mesh::Message;
use crate::api::metrics::{LATENCY_BOUNDS_US, Latencies};
use crate::api::{Origin, Outcome, ReplyTo};
use crate::cluster::Peers;
use crate::config::limits::GATHERS;
use crate::runtime::{Env, Outbox};
use crate::session::Sessions;

/// The inspections that wait for shards or for another node, by id.
#[derive(Default)]
pub(crate) struct NodeInspections {
    last: u64,
    local: BTreeMap<u64, Gather>,
    remote: BTreeMap<u64, (NodeId, Origin)>,
}

struct Gather {
    origin: Origin,
    missing: u16,
    max_connections: usize,
    sum: InspectNodeOk,
}

impl NodeInspections {
    /// Asks the other shards, or relays the request. Returns the id under which this shard has to add its own part.
    pub(crate) fn start(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        peers: Option<&mut Peers>,
        origin: Origin,
        request: InspectNode,
    ) -> Result<Option<u64>, Error> {
        let node = NodeId(request.node_id);
        let is_local = node.0 == 0 || node == env.node.node;
        // Counted per node, so that a silent one does not keep the others from being inspected.
        let pending =
            if is_local { self.local.len() } else { self.remote.values().filter(|(to, _)| *to == node).count() };
        if pending >= GATHERS {
            let message = format!("the limit of {GATHERS} concurrent inspections of a node is reached; retry shortly");
            return Err(Error::new(ErrorKind::Overloaded, message).with_limit(GATHERS as u64));
        }
        self.last += 1;
        let id = self.last;
        if is_local {
            let (missing, max_connections) = (env.node.shards, request.max_connections as usize);
            self.local.insert(id, Gather { origin, missing, max_connections, sum: InspectNodeOk::default() });
            outbox.broadcast(|| Message::Inspect { gather: id, max_connections });
            return Ok(Some(id));
        }
        if !env.view.nodes.contains_key(&node) || matches!(origin.reply_to, ReplyTo::Peer(_)) {
            return Err(Error::new(ErrorKind::InvalidRequest, format!("node {node} is not a member of the cluster")));
        }
        if !env.view.has_features(INSPECTION) {
            let message = "inspecting another node needs the cluster feature \"inspection\"; connect to that node";
            return Err(Error::new(ErrorKind::NotSupported, message));
        }
        if !peers.is_some_and(|peers| peers.send(outbox, node, OutFrame::request(id, &request))) {
            return Err(unreachable(node));
        }
        self.remote.insert(id, (node, origin));
        Ok(None)
    }

    /// Adds a shard's part. The last one completes the request.
    pub(crate) fn add(&mut self, env: &Env, outbox: &mut Outbox, id: u64, part: InspectNodeOk) {
        let Some(mut gather) = self.local.remove(&id) else { return };
        gather.sum = merge(part, gather.sum);
        let (mut bytes, max_bytes) = (0, env.node.limits.listing_bytes());
        gather.sum.connections.truncate(gather.max_connections);
        gather.sum.connections.retain(|connection| {
            bytes += connection.encoded_len();
            bytes <= max_bytes
        });
        gather.missing -= 1;
        if gather.missing == 0 {
            return outbox.respond(gather.origin, gather.sum);
        }
        self.local.insert(id, gather);
    }

    /// Another node has responded.
    pub(crate) fn responded(&mut self, outbox: &mut Outbox, id: u64, outcome: Outcome) {
        if let Some((_, origin)) = self.remote.remove(&id) {
            outbox.reply(origin, outcome);
        }
    }

    pub(crate) fn node_lost(&mut self, outbox: &mut Outbox, node: NodeId) {
        let lost = self.remote.extract_if(.., |_, (requested, _)| *requested == node);
        lost.for_each(|(_, (_, origin))| outbox.reject(origin, &unreachable(node)));
    }
}

/// One shard's part.
pub(crate) fn part(
    env: &Env,
    outbox: &Outbox,
    sessions: &Sessions,
    impairments: Vec<(Severity, String)>,
    max_connections: usize,
) -> InspectNodeOk {
    let metrics = &outbox.metrics;
    let mut latencies = Latencies::default();
    [&metrics.publish_quorum, &metrics.publish_leader].into_iter().for_each(|part| latencies.add(part));
    let (connections, connection_count) = sessions.describe(max_connections);
    let (severities, impairments) =
        impairments.into_iter().map(|(severity, message)| (severity as i32, message)).unzip();
    InspectNodeOk {
        node_id: env.node.node.0,
        incarnation: env.node.incarnation,
        time_ms: env.now.wall.0,
        published_records: metrics.publish_records.iter().sum(),
        published_bytes: metrics.publish_bytes.iter().sum(),
        delivered_records: metrics.delivered_records + metrics.work.deliveries,
        delivered_bytes: metrics.delivered_bytes,
        forwarded_requests: metrics.forward.operations.iter().sum(),
        forwarded_bytes: metrics.forward.bytes_sent + metrics.forward.bytes_received,
        rejected_requests: metrics.refused,
        latency_bounds_us: LATENCY_BOUNDS_US.into(),
        publish_latencies: latencies.buckets.into(),
        impairments,
        severities,
        connection_count,
        connections,
    }
}

fn merge(mut sum: InspectNodeOk, other: InspectNodeOk) -> InspectNodeOk {
    sum.published_records += other.published_records;
    sum.published_bytes += other.published_bytes;
    sum.delivered_records += other.delivered_records;
    sum.delivered_bytes += other.delivered_bytes;
    sum.forwarded_requests += other.forwarded_requests;
    sum.forwarded_bytes += other.forwarded_bytes;
    sum.rejected_requests += other.rejected_requests;
    sum.connection_count += other.connection_count;
    sum.publish_latencies.iter_mut().zip(other.publish_latencies).for_each(|(sum, other)| *sum += other);
    sum.impairments.extend(other.impairments);
    sum.severities.extend(other.severities);
    sum.connections.extend(other.connections);
    sum
}

fn unreachable(node: NodeId) -> Error {
    Error::new(ErrorKind::Recovering, format!("node {node} is unreachable from this broker"))
}
