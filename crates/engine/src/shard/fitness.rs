//! Whether this shard's replicas should leave the leadership to others, because of a lasting fault of their node.
//!
//! A node tells its peers its handicap, and yields only to those with a smaller one. So nothing moves if all replicas
//! have the same fault, such as a gateway that is down. This is weaker than Raft's leadership eligibility: a handicapped
//! replica still takes over from a stalled or full one.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use lockgate_catalog::features::LASTING_FAULTS;
use lockgate_catalog::view::catalog_replica_parts;
use lockgate_wire::proto::{self, Handicap};
use lockgate_wire::{MonoTime, NodeId, OutFrame, PartitionId};

use super::Core;
use crate::cluster::Peers;
use crate::config::limits::VIEW_LEASE_MS;
use crate::config::placement::METADATA_GROUP;
use crate::runtime::{Env, Outbox};

const CHECK_MS: u64 = 250;
const REPEAT_REPORT_MS: u64 = 1_000;
/// The time in which peers with the same network fault report it.
const NETWORK_DELAY_MS: u64 = 1_000;
/// The same for a disk, whose speed takes longer to measure.
const DISK_DELAY_MS: u64 = 10_000;
/// The same for slow links, which delay the reports too.
const SLOW_LINKS_DELAY_MS: u64 = 2_500;

/// See the module.
#[derive(Default)]
pub(super) struct Fitness {
    first_check: Option<MonoTime>,
    next_check: MonoTime,
    next_report: MonoTime,
    /// The peers with a smaller handicap, and from when each takes over.
    better: BTreeMap<NodeId, MonoTime>,
    /// A transfer needs a fully written log, and expires before a slow write ends. So these partitions renew theirs in
    /// every round, before they can propose more.
    yielding: Vec<PartitionId>,
    /// The peers with fewer slow links, and from when each takes over.
    faster: BTreeMap<NodeId, MonoTime>,
    /// Those that were due at the last check, until they are taken. A slow link allows no transfer, so leaders
    /// without a lease step down instead.
    resigns_for: Vec<NodeId>,
}

impl Fitness {
    /// Gives up the leaderships that a peer should have. `write_ms` is the sustained time of a journal write.
    pub(super) fn run(&mut self, core: &mut Core, write_ms: u32) {
        let now = core.env.now.mono;
        if let Some(peers) = core.peers.as_mut().filter(|_| !core.env.is_stopping)
            && self.check(&mut core.env, &mut core.outbox, peers, write_ms)
        {
            self.yielding = core.replicas.partitions.keys().copied().collect();
            core.raft.shed_leadership(METADATA_GROUP, |other| self.yields_to(now, catalog_replica_parts(other).0));
        }
        let mut yielding = std::mem::take(&mut self.yielding);
        core.replicas.yield_leaderships(&core.env, &mut core.raft, &mut yielding, |node| self.yields_to(now, node));
        self.yielding = yielding;
        let faster = std::mem::take(&mut self.resigns_for);
        if !faster.is_empty() {
            core.raft.host.resign_for(now, &faster);
        }
    }

    /// Returns whether to yield the leaderships now. Pings to peers cause rounds often enough for the checks.
    fn check(&mut self, env: &mut Env, outbox: &mut Outbox, peers: &mut Peers, write_ms: u32) -> bool {
        let now = env.now.mono;
        if now < self.next_check || !env.has_features(LASTING_FAULTS) {
            return false;
        }
        self.next_check = now.plus_ms(CHECK_MS);
        self.yielding.clear();
        let is_starting = now.ms_since(*self.first_check.get_or_insert(now)) < VIEW_LEASE_MS;
        let is_gateway = |node: &NodeId| env.view.nodes.get(node).is_some_and(|known| !known.is_private);
        let slow = peers.slow_links().count();
        let own = Handicap {
            unreachable_gateways: peers.unreachable().filter(is_gateway).count() as u32,
            has_stale_view: !env.may_delete(),
            write_ms,
            slow_links: if slow == 0 { 0 } else { (slow + peers.unreachable().count()) as u32 },
        };
        if own != Handicap::default() && (own != env.handicaps.own || self.next_report <= now) {
            self.next_report = now.plus_ms(REPEAT_REPORT_MS);
            let report = OutFrame::push(&proto::Led { handicap: Some(own), ..Default::default() });
            for node in peers.reachable().collect::<Vec<_>>() {
                peers.send(outbox, node, report.clone());
            }
        }
        env.handicaps.own = own;
        env.handicaps.expire(now);
        let takeover = |peer: NodeId| {
            let at = match env.handicaps.compare(peer) {
                [Ordering::Less, _] => now.plus_ms(NETWORK_DELAY_MS),
                [Ordering::Equal, Ordering::Less] => now.plus_ms(DISK_DELAY_MS),
                _ => return None,
            };
            Some((peer, self.better.get(&peer).map_or(at, |earlier| at.min(*earlier))))
        };
        self.better = peers.reachable().filter(|_| !is_starting).filter_map(takeover).collect();
        let due = |peer: NodeId| (peer, self.faster.get(&peer).copied().unwrap_or(now.plus_ms(SLOW_LINKS_DELAY_MS)));
        self.faster = peers.reachable().filter(|peer| env.handicaps.has_faster_links(*peer)).map(due).collect();
        self.resigns_for = self.faster.iter().filter(|(_, at)| **at <= now).map(|(peer, _)| *peer).collect();
        self.better.values().any(|at| *at <= now)
    }

    fn yields_to(&self, now: MonoTime, peer: NodeId) -> bool {
        self.better.get(&peer).is_some_and(|at| *at <= now)
    }
}
