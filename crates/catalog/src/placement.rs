//! Where new partitions go.
//!
//! With the membership feature, placement follows the planner's rules: eligible nodes first, then zones, then the lowest
//! load per weight. Until a rolling upgrade has enabled it, placement is by rendezvous hashing, as on the older nodes:
//! every (topic, partition, node) has a score, and the highest ones win. The hash is written out here because its values
//! must not change with a library.

mod balanced;

use std::cmp::Reverse;
use std::sync::Arc;

use lockgate_wire::{Error, ErrorKind, NodeId};

use crate::features::MEMBERSHIP;
use crate::limits::{MAX_PARTITIONS_PER_TOPIC, MAX_REPLICATION_FACTOR};
use crate::node::NodeProfile;
use crate::{Assignment, ClusterView, NodeView, TopicConfig};

/// The nodes of each partition of a new topic, the preferred leader first. `name` is the full name: it spreads topics.
pub fn place(
    view: &ClusterView,
    name: &str,
    partitions: u32,
    replication_factor: u32,
) -> Result<Vec<Vec<NodeId>>, Error> {
    extend(view, name, None, &[], partitions, replication_factor)
}

/// Checks that enough brokers match a topic's `require` for this replication factor.
pub fn check_required(view: &ClusterView, config: &TopicConfig, replication_factor: u32) -> Result<(), Error> {
    let Some(selector) = &config.require else { return Ok(()) };
    let matching = view.brokers_for(config).count();
    if matching >= replication_factor as usize {
        return Ok(());
    }
    // A founder serves before it has registered its profile.
    let is_registering = |node: &NodeView| node.is_running() && node.profile == NodeProfile::default();
    if !view.founders.is_empty() && view.nodes.values().any(is_registering) {
        return Err(Error::new(ErrorKind::Recovering, "a node has not registered its region and labels yet; retry"));
    }
    let message = format!(
        "require = {selector} matches {matching} of the cluster's brokers, and the replication factor is \
         {replication_factor}; set node.region or node.labels on more brokers, change `require`, or use fewer replicas"
    );
    Err(Error::new(ErrorKind::NotSupported, message).with_limit(matching as u64))
}

/// Whether so many more replicas would take a node above its `node.max_replicas`.
pub(crate) fn exceeds_cap(view: &ClusterView, node: NodeId, added: usize) -> bool {
    let cap = view.nodes.get(&node).map_or(0, |known| known.profile.max_replicas as usize);
    cap > 0 && view.load(node).held + added > cap
}

/// As [`place`], within the constraints of `config`, for the partitions that follow the `existing` ones, up to `partitions` in all.
pub(crate) fn extend(
    view: &ClusterView,
    name: &str,
    config: Option<&TopicConfig>,
    existing: &[Arc<Assignment>],
    partitions: u32,
    replication_factor: u32,
) -> Result<Vec<Vec<NodeId>>, Error> {
    check_counts(partitions, replication_factor)?;
    let all = view.lasting_brokers().count();
    if replication_factor as usize > all {
        let brokers = if all == 1 { "1 broker" } else { &format!("{all} brokers") };
        let message = format!("{replication_factor} replicas require as many brokers; the cluster has {brokers}");
        return Err(Error::new(ErrorKind::NotSupported, message).with_limit(all as u64));
    }
    config.map_or(Ok(()), |config| check_required(view, config, replication_factor))?;
    let added = existing.len() as u32..partitions;
    if view.has_features(MEMBERSHIP) {
        return balanced::place(view, name, config, existing, added.len(), replication_factor as usize);
    }
    let place_one = |partition| {
        let mut nodes: Vec<NodeId> = view.nodes.keys().copied().collect();
        nodes.sort_by_cached_key(|&node| (Reverse(score(name, partition, node)), node));
        let mut placed = Vec::new();
        for _ in 0..replication_factor {
            let crowd = |node: &NodeId| placed.iter().filter(|other| share_zone(view, node, other)).count();
            let is_away = |node: &NodeId| view.away.contains(node);
            // Nothing moves a replica later. So a minority may begin at brokers that are away, for the sake of another zone.
            let takes_away = placed.iter().filter(|node| is_away(node)).count() < (replication_factor as usize - 1) / 2;
            let cost = |node: &NodeId| (is_away(node) && !takes_away, crowd(node), is_away(node));
            let best = (0..nodes.len()).min_by_key(|at| (cost(&nodes[*at]), *at));
            placed.push(nodes.remove(best.expect("there are as many nodes as replicas")));
        }
        placed
    };
    Ok(added.map(place_one).collect())
}

/// Whether what makes one fail may do so with the other.
fn share_zone(view: &ClusterView, one: &NodeId, other: &NodeId) -> bool {
    let [one, other] = [one, other].map(|node| view.nodes.get(node).map_or("", |known| &*known.zone));
    !one.is_empty() && one == other
}

/// Partitions and replicas are within the bounds that hold in every cluster.
pub(crate) fn check_counts(partitions: u32, replication_factor: u32) -> Result<(), Error> {
    let within = |what: &str, count: u32, max: u32| {
        if (1..=max).contains(&count) {
            return Ok(());
        }
        let message = format!("{count} {what}; allowed: 1 to {max}");
        Err(Error::new(ErrorKind::InvalidRequest, message).with_limit(max.into()))
    };
    within("partitions", partitions, MAX_PARTITIONS_PER_TOPIC)?;
    within("replicas", replication_factor, MAX_REPLICATION_FACTOR)
}

/// How much this node wants the partition. Key and node are hashed apart and then mixed, so that nodes with neighbouring
/// numbers have nothing in common.
fn score(name: &str, partition: u32, node: NodeId) -> u64 {
    mix(partition_key(name, partition) ^ mix(u64::from(node.0)).rotate_left(32))
}

fn partition_key(name: &str, partition: u32) -> u64 {
    mix(fnv1a(name.as_bytes()) ^ mix(u64::from(partition)))
}

/// FNV-1a, 64 bits.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, &byte| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3))
}

/// The finaliser of SplitMix64: every bit of the input moves every bit of the output.
pub(crate) fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests;
