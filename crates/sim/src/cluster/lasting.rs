//! One fault that stays while the clients have to make progress, in a cluster that has healed.
//!
//! The fault leaves a sound majority of every partition with three replicas, and a gateway that reaches it. Library
//! clients that know only the public addresses must then publish, read and finish jobs within a bound, and keep their
//! leases. The nodes' readiness, health and leaders must match the facts. Seeds with the AMQP workload also have an
//! AMQP client, which must keep publishing and consuming.

use std::rc::Rc;

use lockgate_catalog::Assignment;
use lockgate_wire::{NodeId, PartitionId};

use super::elastic::Duty;
use super::machine::Machine;
use super::views::CATALOG_GROUP;
use super::{Cluster, worker_outage};
use crate::history::ClientNo;
use crate::invariants::{Verdict, amqp_clients_progress};
use crate::oracle::{AmqpProgress, JOB_PARTITIONS, amqp_probe, has_amqp};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

const PROGRESS: &str = "clients_progress_under_a_lasting_fault";
const LEASES: &str = "leases_survive_a_lasting_fault";
const SIGNALS: &str = "signals_match_the_facts";
/// The library workers of a workload.
pub(super) const WORKERS: usize = 2;
/// The longest time without progress, for any client and partition.
const PROGRESS_BOUND: Time = 16 * SECOND;
/// Longer than that bound, a lease, and the producer's timeout. The fault ends only so that the disks can be compared.
const DURATION: Time = 35 * SECOND;
/// From then on, the signals must have been right at least once.
const SIGNALS_FROM: Time = 25 * SECOND;
/// How long the load balancer's health check takes to notice a silent node.
const HEALTH_CHECK: Time = 4 * SECOND;
/// How long it takes to notice an isolated one, which has to detect the fault and fail three checks.
const READINESS_CHECK: Time = 11 * SECOND;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Kind {
    Cut {
        to: usize,
        is_one_way: bool,
    },
    SlowDisk(Time),
    FrozenDisk,
    /// The process is frozen, but its machine accepts connections.
    Silent,
    /// It reaches no other node, but clients reach it.
    Isolated,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    node: usize,
    kind: Kind,
    since: Time,
}

impl Fault {
    /// What it adds to a disk operation of this node that starts at this time.
    pub(super) fn disk_delay(self, node: usize, at: Time) -> Time {
        let left = if node == self.node { (self.since + DURATION).saturating_sub(at) } else { 0 };
        match self.kind {
            Kind::SlowDisk(delay) => delay.min(left),
            Kind::FrozenDisk => left,
            _ => 0,
        }
    }

    /// Whether the load balancer sends new connections to a node.
    pub(super) fn is_in_rotation(self, node: usize, machine: &Machine, now: Time) -> bool {
        let is_silent = (node, Kind::Silent) == (self.node, self.kind) && now >= self.since + HEALTH_CHECK;
        !is_silent
            && machine.is_ready()
            && (now < self.since + READINESS_CHECK || machine.shards[0].shard.unreadiness().is_none())
    }
}

/// The state of the stage.
pub(super) struct Lasting {
    rng: Rng,
    /// `None` until every client has made progress.
    pub(super) fault: Option<Fault>,
    signals: Verdict,
    /// The end of the worker outage that follows the fault.
    outage_until: Option<Time>,
    amqp: Option<Rc<AmqpProgress>>,
}

impl Lasting {
    /// Adds the AMQP client, if the seed has one. With fewer than three controllers, one fault may stop routing.
    pub(super) fn start(cluster: &mut Cluster, rng: Rng) -> Self {
        let mut amqp = None;
        if has_amqp(cluster.seed) && cluster.catalog.voters().count() >= 3 {
            let (actor, progress) = amqp_probe(cluster.clients.len() as ClientNo);
            cluster.add_client(actor);
            amqp = Some(progress);
        }
        Self { rng, fault: None, signals: Err("they were not checked".into()), outage_until: None, amqp }
    }

    /// Returns whether the stage is complete.
    pub(super) fn advance(&mut self, cluster: &mut Cluster) -> bool {
        let (now, jobs) = (cluster.now, &mut cluster.board.jobs);
        if let Some(until) = self.outage_until {
            return now >= until;
        }
        let Some(fault) = self.fault else {
            jobs.lost_lease = None;
            let partitions = JOB_PARTITIONS as usize;
            if (jobs.published_at.len(), jobs.finished_at.len()) != (WORKERS * partitions, partitions)
                || self.amqp.as_ref().is_some_and(|progress| progress.at().is_none())
                || cluster.check_replicas().is_err()
            {
                return false;
            }
            // The operator may have left too few replicas for any fault.
            let is_replicated = job_partitions(cluster)
                .all(|id| cluster.catalog.assignment(id).is_some_and(|one| one.replicas.len() >= 3));
            self.fault = is_replicated.then(|| self.inject(cluster));
            return !is_replicated;
        };
        let describe =
            |text| format!("{text}, {:.1} s into {fault:?} (nodes from 0)", (now - fault.since) as f64 / 1e9);
        let is_late = |at: &Time| now - at.max(&fault.since) > PROGRESS_BOUND;
        let publishes = jobs.published_at.iter().filter(|(_, at)| is_late(at));
        let publishes = publishes
            .map(|((client, partition), _)| format!("client {client} cannot publish to partition {partition}"));
        let finished = jobs.finished_at.iter().filter(|(_, at)| is_late(at));
        let stalled =
            publishes.chain(finished.map(|(partition, _)| format!("no job of partition {partition} finishes"))).next();
        for (invariant, text) in [(PROGRESS, stalled), (LEASES, jobs.lost_lease.take())] {
            cluster.enforce(invariant, text.map(describe).map_or(Ok(()), Err));
        }
        if let Some(at) = self.amqp.as_ref().and_then(|progress| progress.at()).filter(|_| can_route(cluster, fault)) {
            let verdict = amqp_clients_progress::check(at, fault.since, now);
            cluster.enforce(amqp_clients_progress::NAME, verdict.map_err(describe));
        }
        if now >= fault.since + SIGNALS_FROM && now < fault.since + DURATION && self.signals.is_err() {
            self.signals = cluster
                .machines_with(Duty::Member)
                .into_iter()
                .try_for_each(|node| check_signals(cluster, fault, node));
        }
        if now >= fault.since + DURATION {
            cluster.enforce(SIGNALS, self.signals.clone().map_err(describe));
            self.outage_until = Some(worker_outage::start(cluster, &mut self.rng));
        }
        false
    }

    fn draw(&mut self, cluster: &Cluster) -> (&'static str, usize, Kind) {
        let (members, rng) = (cluster.machines_with(Duty::Member), &mut self.rng);
        let public: Vec<usize> = members.iter().copied().filter(|node| cluster.plan.layout.is_public(*node)).collect();
        let controller = members.iter().copied().find(|node| cluster.machines[*node].leads(CATALOG_GROUP, cluster.now));
        loop {
            let (any, gateway) = (*rng.pick(&members), *rng.pick(&public));
            let (name, node, kind) = match rng.below(8) {
                0 => ("lasting cuts", gateway, Kind::Cut { to: any, is_one_way: false }),
                1 => ("lasting cuts one way", any, Kind::Cut { to: *rng.pick(&members), is_one_way: true }),
                2 => ("lasting slow disks", any, Kind::SlowDisk(rng.magnitude(300 * MS..=2 * SECOND))),
                3 => ("frozen disks", any, Kind::FrozenDisk),
                4 => ("silent gateways", gateway, Kind::Silent),
                5 => ("isolated gateways", gateway, Kind::Isolated),
                6 => ("silent nodes", any, Kind::Silent),
                _ => ("unreachable controllers", controller.unwrap_or(any), Kind::Isolated),
            };
            match kind {
                Kind::Cut { to, .. } if to == node => {}
                Kind::Silent | Kind::Isolated if public == [node] => {}
                Kind::Isolated if public.contains(&node) && serves_most_alone(cluster, node) => {}
                _ => return (name, node, kind),
            }
        }
    }

    fn inject(&mut self, cluster: &mut Cluster) -> Fault {
        let ((name, node, kind), until) = (self.draw(cluster), cluster.now + DURATION);
        cluster.faults.count("lasting faults");
        cluster.faults.count(name);
        if self.amqp.is_some() {
            cluster.faults.count("AMQP probes");
        }
        cluster.trace_node(node, "LASTING", &format!(": {kind:?}"));
        match kind {
            Kind::Cut { to, is_one_way } => {
                cluster.cut(node, to, until);
                if !is_one_way {
                    cluster.cut(to, node, until);
                }
            }
            Kind::Isolated => cluster.paths_of(node).into_iter().for_each(|(from, to)| cluster.cut(from, to, until)),
            Kind::Silent => cluster.machines[node].shards.iter_mut().for_each(|slot| slot.busy_until = until),
            Kind::SlowDisk(_) | Kind::FrozenDisk => {}
        }
        Fault { node, kind, since: cluster.now }
    }
}

fn job_partitions(cluster: &Cluster) -> impl Iterator<Item = PartitionId> {
    let topic = cluster.board.jobs.queue.expect("the workers have opened their queue");
    (0..JOB_PARTITIONS).map(move |partition| PartitionId { topic, partition })
}

/// Whether a public broker is left that can follow the catalog, as AMQP's routing requires.
fn can_route(cluster: &Cluster, fault: Fault) -> bool {
    let mut others = cluster.machines_with(Duty::Member).into_iter().filter(|node| *node != fault.node);
    fault.kind != Kind::FrozenDisk || others.any(|node| cluster.plan.layout.is_public(node))
}

/// Such a node stays ready when it is isolated, because its clients would be worse off elsewhere.
fn serves_most_alone(cluster: &Cluster, node: usize) -> bool {
    let own = cluster.catalog.assignments().filter(|one| one.replica_on(NodeId(node as u32 + 1)).is_some());
    2 * own.filter(|one| one.replicas.len() == 1).count() >= cluster.catalog.partition_count()
}

/// A healthy leader is mostly without a lease if its last follower's disk takes longer than that lasts.
fn is_leader(cluster: &Cluster, fault: Fault, node: NodeId, assignment: &Assignment) -> bool {
    let index = node.0 as usize - 1;
    let has_lease = |index: usize| cluster.machines[index].leads(assignment.group, cluster.now);
    let claims = cluster.machines[index]
        .shards
        .iter()
        .any(|slot| slot.shard.probe().known_leader(assignment.partition) == Some(node));
    has_lease(index) || (claims && index != fault.node && !(0..cluster.machines.len()).any(has_lease))
}

/// Compares what a node reports with the fault and the actual leaders.
fn check_signals(cluster: &Cluster, fault: Fault, node: usize) -> Verdict {
    let (shards, own) = (&cluster.machines[node].shards, (node == fault.node).then_some(fault.kind));
    let has_bad_disk = matches!(own, Some(Kind::SlowDisk(_) | Kind::FrozenDisk));
    let (unreadiness, is_isolated) = (shards[0].shard.unreadiness(), own == Some(Kind::Isolated));
    if own == Some(Kind::Silent) {
        return Ok(());
    }
    if unreadiness.is_some() != (is_isolated && !serves_most_alone(cluster, node)) && !has_bad_disk {
        return Err(format!("the readiness of node {node} is wrong: {unreadiness:?}"));
    }
    for assignment in job_partitions(cluster).filter_map(|id| cluster.catalog.assignment(id)) {
        let is_affected = is_isolated || (has_bad_disk && assignment.replica_on(NodeId(node as u32 + 1)).is_some());
        if is_affected && shards.iter().all(|slot| slot.shard.impairments().is_empty()) {
            return Err(format!("node {node} reports no impairment"));
        }
        for known in shards.iter().map(|slot| slot.shard.probe().known_leader(assignment.partition)) {
            let is_right = match known {
                Some(leader) => is_leader(cluster, fault, leader, assignment),
                None => is_isolated || !cluster.plan.layout.is_public(node),
            };
            if !is_right {
                return Err(format!("node {node} reports the leader {known:?} for partition {}", assignment.partition));
            }
        }
    }
    Ok(())
}
