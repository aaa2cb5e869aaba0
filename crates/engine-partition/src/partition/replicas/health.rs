//! The replicas' gauges and impairments, partitions without a leader, and catching up after a restart.

use std::collections::BTreeMap;

use lockgate_catalog::view::{CATALOG, ClusterView};
use lockgate_engine_base::api::mesh::ShardHealth;
use lockgate_engine_base::api::metrics::TopicMetrics;
use lockgate_engine_base::api::output::{About, EventKind, Level};
use lockgate_engine_base::config::limits::{
    CATCH_UP_MS, CLOCK_AHEAD_MS, CLOCKS_APART_MS, JOURNAL_STALL_MS, LEADERLESS_REPORTED, LEADERLESS_REPORTED_AFTER_MS,
    NAMED_MAX, REPLACE_EVERY_MS,
};
use lockgate_engine_base::config::placement::METADATA_SHARD;
use lockgate_engine_base::runtime::{Env, Leaders, Outbox, Raft};
use lockgate_engine_log::replica::Phase;
use lockgate_storage::journal::{JournalKind, Purpose};
use lockgate_wire::{GroupId, MonoTime, NodeId, Now, PartitionId, ReplicaId, Term};
use rustc_hash::FxHashMap;

use super::lag::LagWatch;
use super::{PartitionTable, Replicas};
use crate::partition::Partition;
use crate::partition::memory::budget_impairment;
use crate::recovery::set_aside::SetAside;

/// Read-only reports about a shard's replicas.
#[derive(Clone, Copy)]
pub struct Health<'a> {
    pub(super) partitions: &'a PartitionTable,
    pub(super) groups: &'a FxHashMap<GroupId, PartitionId>,
    pub(super) set_aside: &'a SetAside,
}

impl<'a> Health<'a> {
    pub(super) fn of_group(self, group: GroupId) -> Option<&'a Partition> {
        self.partitions.get(self.groups.get(&group)?)
    }

    /// `catalog`: the catalog's group and its wanted replicas, if it is led here. Only a leader knows its followers'
    /// lag.
    pub fn gauge(
        &self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &Raft,
        view: &ClusterView,
        leaders: &Leaders,
        catalog: Option<(GroupId, Vec<ReplicaId>)>,
    ) {
        outbox.metrics.partition.clock_skew_ms =
            self.largest_clock_skew(env.now).map_or(0, |(_, ms)| ms.unsigned_abs());
        let metrics = &mut outbox.metrics;
        let host = &raft.host;
        let partitions = self.partitions.awake();
        metrics.partition.count = self.partitions.len() as u64;
        metrics.replication.set_aside = self.set_aside.count() as u64;
        let dormant = self.partitions.dormant_totals();
        metrics.partition.serving = dormant.leaders;
        (metrics.partition.unsynced, metrics.partition.failed, metrics.partition.leaderless) = (0, 0, 0);
        (metrics.logs.tail_bytes, metrics.logs.unflushed_bytes) = (0, 0);
        // Thousands of partitions do not fit into the CPU's caches, so each pass has to load them again.
        for partition in partitions.clone() {
            metrics.partition.unsynced += u64::from(partition.needs_restart());
            metrics.partition.serving += u64::from(partition.replica.is_serving());
            metrics.partition.failed += u64::from(partition.replica.is_failed());
            metrics.partition.leaderless += u64::from(is_leaderless(partition, leaders));
            metrics.logs.tail_bytes += partition.log.tail_bytes();
            metrics.logs.unflushed_bytes += partition.log.unflushed_bytes();
        }
        metrics.reset_service_gauges();
        if env.shard == METADATA_SHARD {
            metrics.cache.memory_bytes = env.memory.caches.totals().bytes;
            metrics.cache.memory_limit_bytes = env.node.limits.cache_memory.bytes();
        }
        let mut topics = BTreeMap::new();
        let mut unreported = TopicMetrics::default();
        if env.node.limits.per_topic_metrics {
            for partition in self.partitions.values() {
                let topic = view.topic(partition.id.topic).map(|topic| topics.entry(topic.name.clone()).or_default());
                partition.gauge(metrics, topic.unwrap_or(&mut unreported));
            }
        } else {
            partitions.clone().for_each(|partition| partition.gauge(metrics, &mut unreported));
            metrics.work.gauges.members += dormant.workers;
        }
        metrics.topics = topics;
        metrics.replication.in_sync = dormant.followers;
        (metrics.replication.lagging, metrics.replication.lag_entries) = (0, 0);
        let led = partitions.filter(|partition| partition.replica.is_serving()).filter_map(|p| view.assignment(p.id));
        let led = led.map(|one| {
            (
                one.group,
                one.wanted()
                    .map(|placed| placed.replica)
                    .filter(|replica| one.adding() != Some(*replica))
                    .collect::<Vec<_>>(),
            )
        });
        let is_moving = |group, replica| {
            self.groups.get(&group).and_then(|id| view.assignment(*id)).is_some_and(|one| one.is_transient(replica))
        };
        for (group, wanted) in led.chain(catalog) {
            // A replaced replica leaves before its successor joins, and counts as lagging in between.
            let places = wanted.iter().filter(|replica| host.replica(group) != Some(**replica)).count();
            let in_sync = host.followers(group).filter(|one| one.is_in_sync && wanted.contains(&one.replica)).count();
            metrics.replication.in_sync += in_sync as u64;
            metrics.replication.lagging += (places
                .max(host.followers(group).filter(|one| !is_moving(group, one.replica)).count())
                - in_sync) as u64;
            metrics.replication.lag_entries += host.followers(group).filter_map(|follower| follower.lag).sum::<u64>();
        }
    }

    /// How many partitions are waiting for disk space.
    pub fn out_of_space(&self) -> usize {
        self.partitions.awake().filter(|partition| partition.files.is_out_of_space()).count()
    }

    /// Files that cannot be written. With little traffic, no journal would report that for a long time.
    pub fn disk_impairments(&self, env: &Env) -> impl Iterator<Item = String> {
        let shard = env.shard;
        let full = Some(self.out_of_space()).filter(|partitions| *partitions > 0).map(|partitions| {
            format!("shard {shard}: no disk space for segments or checkpoints ({partitions} partitions)")
        });
        let mut refused = self.partitions.awake().filter_map(|partition| partition.files.refused_file());
        let refused = refused.next().map(|first| {
            let count = refused.count() + 1;
            format!("shard {shard}: cannot write segments or checkpoints ({count} partitions); the first: {first}")
        });
        full.into_iter().chain(refused)
    }

    /// The first few partitions that have failed or are damaged.
    pub fn impairments(&self, env: &Env) -> impl Iterator<Item = String> {
        let shard = env.shard;
        let partitions = self.partitions.awake();
        let unsynced = partitions.clone().filter(|partition| partition.needs_restart()).map(move |partition| {
            format!("shard {shard}: a sync of the segments of partition {} failed; restart the broker", partition.id)
        });
        let failed = partitions.clone().filter_map(|partition| partition.replica.failure());
        let failed = failed.map(move |error| format!("shard {shard}: {}", error.message));
        let uncompacted = partitions.clone().filter_map(|partition| partition.files.compactor.error.clone());
        let postponed = partitions.clone().find(|partition| partition.memory.postpones_transfer()).map(|partition| {
            let id = partition.id;
            let topic = of_topic(&env.view, partition.id);
            format!(
                "shard {shard}: partition {id}{topic} cannot be rebuilt: {}",
                env.node.limits.cache_memory.shortage()
            )
        });
        let damaged = partitions.filter_map(move |partition| {
            let id = partition.id;
            let (places, first) = partition.damaged_places();
            Some(format!(
                "shard {shard}: segments of partition {id} are damaged (locations: {places}); the first: {}",
                first?
            ))
        });
        unsynced
            .take(NAMED_MAX)
            .chain(failed.take(NAMED_MAX))
            .chain(damaged.take(NAMED_MAX))
            .chain(uncompacted.take(NAMED_MAX))
            .chain(postponed)
            .chain(budget_impairment(env).filter(|_| shard == METADATA_SHARD))
            .chain(self.set_aside.impairments())
    }

    /// The partitions that fail requests although no leader is missing, which only this shard knows.
    pub fn outage(&self, env: &Env, raft: &Raft) -> Option<String> {
        let is_stalled = raft.writing_ms(env) >= JOURNAL_STALL_MS;
        let cause = |partition: &Partition| match partition.replica.failure() {
            // Another replica takes over, or the partition counts as leaderless.
            _ if !partition.replica.is_serving() && partition.replica.has_peers() => None,
            Some(error) => Some(error.message.clone()),
            None if raft.poison().is_some() => Some("its journal has failed; restart the broker".into()),
            None if !partition.replica.is_serving() => None,
            None if is_stalled => Some("its disk is stalled".into()),
            None => partition.storage_refusal(env, raft).map(|error| error.message).or_else(|| {
                (partition.segment_wait_ms(env) >= JOURNAL_STALL_MS).then(|| "its segment writes are stalled".into())
            }),
        };
        // Only a fault of the whole shard affects a dormant partition.
        let is_shard_wide = is_stalled
            || raft.poison().is_some()
            || raft.space_error(env, JournalKind::Synced, Purpose::Publish).is_some()
            || env.disks.is_short(env);
        let all = is_shard_wide.then(|| self.partitions.values()).into_iter().flatten();
        let candidates = all.chain((!is_shard_wide).then(|| self.partitions.awake()).into_iter().flatten());
        let mut affected = candidates.filter_map(|partition| Some((partition.id, cause(partition)?)));
        let (id, cause) = affected.next()?;
        let shard = env.shard;
        let count = affected.count() + 1;
        let topic = of_topic(&env.view, id);
        Some(format!("shard {shard}: partitions that accept no writes: {count}; the first is {id}{topic}: {cause}"))
    }

    /// The partition led here whose time is furthest from the wall clock, and how far it is ahead.
    fn largest_clock_skew(&self, now: Now) -> Option<(PartitionId, i64)> {
        let skews = self.partitions.awake().map(|partition| (partition.id, partition.clock_skew_ms(now)));
        skews.max_by_key(|(_, skew_ms)| skew_ms.unsigned_abs())
    }

    /// Describes a large difference between a partition's time and the wall clock.
    pub fn clock_skew(&self, env: &Env) -> Option<String> {
        let (id, skew_ms) = self.largest_clock_skew(env.now).filter(|(_, ms)| ms.unsigned_abs() > CLOCKS_APART_MS)?;
        let shard = env.shard;
        let topic = of_topic(&env.view, id);
        let side = if skew_ms > 0 { "ahead of" } else { "behind" };
        Some(format!(
            "shard {shard}: the time of partition {id}{topic} is {} s {side} the wall clock, because a clock was or is \
             wrong; check all brokers' clocks. Append times and retention are affected until the two agree again",
            skew_ms.unsigned_abs() / 1_000
        ))
    }

    /// Warns if the wall clock does not follow on from the logs. It is used as it is, and retention depends on it.
    pub fn check_clock(&self, env: &Env, outbox: &mut Outbox) {
        let Some(newest) = self.partitions.values().filter_map(Partition::last_append_time).max() else { return };
        let wall = env.now.wall;
        if wall >= newest && wall.0.saturating_sub(newest.0) <= CLOCK_AHEAD_MS {
            return;
        }
        let message = format!(
            "the wall clock says {wall}, but the newest append time in the logs is {newest} (Unix time in \
             milliseconds); unless writes stopped that long ago, check the clock: retention depends on it"
        );
        outbox.log(Level::Warn, message);
    }

    fn leaderless(&self, leaders: &Leaders) -> impl Iterator<Item = &Partition> {
        self.partitions.awake().filter(|partition| is_leaderless(partition, leaders))
    }

    /// What this shard reports in the node's heartbeats.
    pub fn heartbeat(&self, env: &Env, raft: &Raft, lag: &LagWatch) -> ShardHealth {
        let impairment = if raft.poison().is_some() {
            "a journal has failed"
        } else if raft.journals.synced.shortage().is_some_and(|resource| !resource.starts_with("disk")) {
            "it lacks file descriptors or memory"
        } else if raft.journals.synced.is_full() || self.out_of_space() > 0 {
            "its disk is full"
        } else if raft.writing_ms(env) >= JOURNAL_STALL_MS {
            "its disk is stalled"
        } else {
            ""
        };
        let leaderless = self.partitions.awake().filter_map(|partition| {
            partition.replica.leaderless_report(env, raft, partition.log.end(), partition.receiver.is_unfinished())
        });
        ShardHealth {
            impairment,
            leaderless: leaderless.take(LEADERLESS_REPORTED).collect(),
            out_of_sync: lag.count(env),
        }
    }

    /// The replicated partitions that are not led here, each with the last term in which it may have been.
    pub fn resignations(&self, raft: &Raft) -> Vec<(PartitionId, Term)> {
        self.partitions.values().filter_map(|one| resignation(raft, one)).collect()
    }

    /// Those of them that have no known leader.
    pub fn leaderless_resignations(&self, raft: &Raft, leaders: &Leaders) -> Vec<(PartitionId, Term)> {
        self.leaderless(leaders).filter_map(|one| resignation(raft, one)).collect()
    }

    /// Partitions that lack only a leader. Failed ones are reported separately.
    pub fn awaiting_leader(&self, leaders: &Leaders) -> impl Iterator<Item = PartitionId> {
        self.leaderless(leaders)
            .filter(|partition| !partition.replica.is_failed() && !partition.replica.is_opening())
            .map(|p| p.id)
    }
}

fn is_leaderless(partition: &Partition, leaders: &Leaders) -> bool {
    !partition.replica.is_serving() && leaders.of(partition.id).is_none()
}

fn resignation(raft: &Raft, partition: &Partition) -> Option<(PartitionId, Term)> {
    let term = || raft.host.status(partition.replica.group).map_or(partition.state.term, |status| status.term);
    (partition.leads_in().is_none() && partition.replica.has_peers()).then(|| (partition.id, term()))
}

pub(super) fn of_topic(view: &ClusterView, id: PartitionId) -> String {
    view.topic(id.topic).map(|topic| format!(" of topic {}", topic.name)).unwrap_or_default()
}

/// Logs lasting leaderlessness in one line, however many partitions it affects, and its end in another. An ordinary
/// election is not logged, and flapping adds no lines.
#[derive(Default)]
pub struct LeaderWatch {
    /// Since when each has had no leader at every check.
    since: BTreeMap<PartitionId, MonoTime>,
    /// Set between the two lines: when a leader was last missing.
    reported: Option<MonoTime>,
}

impl LeaderWatch {
    /// Whether a partition has been leaderless for no longer than an election takes.
    pub fn is_recent(&self, now: MonoTime, id: PartitionId) -> bool {
        const ELECTION_MS: u64 = 3_000;
        self.since.get(&id).is_none_or(|since| now.ms_since(*since) < ELECTION_MS)
    }

    /// `waiting` may end with [`CATALOG`].
    pub fn check(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        view: &ClusterView,
        waiting: &[PartitionId],
        unreachable: &[NodeId],
    ) {
        let now = env.now.mono;
        let is_long_ago = |at: MonoTime| now.ms_since(at) >= LEADERLESS_REPORTED_AFTER_MS;
        self.since = waiting.iter().map(|id| (*id, self.since.get(id).copied().unwrap_or(now))).collect();
        match self.reported {
            None if self.since.values().any(|at| is_long_ago(*at)) => {
                if let Some(message) = Self::describe(env, view, waiting, unreachable) {
                    outbox.log_about(Level::Warn, About::event(EventKind::Leaderless), message);
                }
                self.reported = Some(now);
            }
            Some(_) if !waiting.is_empty() => self.reported = Some(now),
            Some(last) if is_long_ago(last) => {
                let message = format!("shard {}: all partitions have a leader again", env.shard);
                outbox.log_about(Level::Info, About::event(EventKind::HasLeaders), message);
                self.reported = None;
            }
            _ => {}
        }
    }

    /// What has no leader, and the remedy.
    pub fn describe(env: &Env, view: &ClusterView, waiting: &[PartitionId], unreachable: &[NodeId]) -> Option<String> {
        let partitions = waiting.strip_suffix(&[CATALOG]).unwrap_or(waiting);
        let mut problems = Vec::new();
        if let Some(id) = partitions.first() {
            let topic = of_topic(view, *id);
            problems.push(format!(
                "partitions without a leader: {}, the first is {id}{topic}; as far as this node knows, they serve \
                 neither publishes nor reads",
                partitions.len()
            ));
        }
        if partitions.len() < waiting.len() {
            problems.push("the catalog has no leader: nothing can be created or changed".into());
        }
        let remedy = if partitions.is_empty() && view.has_database {
            "it needs a running controller that reaches the metadata database; see `lockgate cluster status` and the \
             controllers' logs"
                .to_owned()
        } else if unreachable.is_empty() {
            "all nodes are reachable from this node; check their logs for failures to reach this node, and for full, \
             failed or damaged disks"
                .to_owned()
        } else {
            format!(
                "unless an unreachable node still leads them, service resumes once a majority of the replicas is \
                 reachable; start the unreachable nodes, or repair the network to them: {} (see `lockgate node list`)",
                unreachable.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
            )
        };
        (!problems.is_empty()).then(|| format!("shard {}: {}; {remedy}", env.shard, problems.join("; ")))
    }
}

/// Whether a restarted node is still catching up. A rolling restart stops the next broker as soon as this one is ready;
/// if its replicas still lagged then, publishes would lack a majority.
#[derive(Default)]
pub struct CatchUp {
    /// Set while it lasts.
    since: Option<MonoTime>,
    /// Partitions that lagged at the last check.
    lagging: usize,
    /// A running node that had not connected by then, and so cannot report or send what is missing.
    awaited: Option<NodeId>,
}

impl CatchUp {
    pub fn start(&mut self, env: &Env, raft: &Raft, replicas: &Replicas) {
        let is_replicated = replicas.partitions.awake().any(|partition| !raft.host.is_sole(partition.replica.group));
        self.since = is_replicated.then_some(env.now.mono);
    }

    /// At the first check, leaders may not have reported what is missing yet. A node that leads must be ready, because
    /// clients need it.
    pub fn check(
        &mut self,
        env: &Env,
        raft: &Raft,
        replicas: &Replicas,
        leaders: &Leaders,
        awaited: impl FnOnce() -> Option<NodeId>,
    ) {
        let Some(since) = self.since else { return };
        let is_connected = std::mem::replace(&mut self.awaited, awaited()).or(self.awaited).is_none();
        let waited_ms = env.now.mono.ms_since(since);
        let mut partitions = replicas.partitions.awake();
        // The leaders of idle partitions take turns to contact this node.
        let is_unheard = |one: &Partition| {
            one.replica.phase == Phase::Following
                && raft.host.lacks_leader(one.replica.group)
                && leaders.of(one.id).is_some()
        };
        self.lagging =
            partitions.clone().filter(|partition| partition.receiver.is_catching_up(raft, &partition.replica)).count();
        let has_all =
            is_connected && self.lagging == 0 && waited_ms >= REPLACE_EVERY_MS && !partitions.clone().any(is_unheard);
        if has_all
            || waited_ms >= CATCH_UP_MS
            || partitions.any(|one| one.replica.is_serving() && !raft.host.is_sole(one.replica.group))
        {
            self.since = None;
        }
    }

    pub fn is_over(&self) -> bool {
        self.since.is_none()
    }

    pub fn is_lagging(&self) -> bool {
        self.lagging > 0
    }

    pub fn describe(&self, env: &Env) -> Option<String> {
        self.since?;
        let shard = env.shard;
        let lacking = self.lagging;
        if let Some(node) = self.awaited {
            return Some(format!(
                "shard {shard} is waiting for node {node} to connect to this node; check its DNS record"
            ));
        }
        Some(match lacking {
            0 => format!(
                "shard {shard} is waiting briefly for leaders to report what it missed while this node was down"
            ),
            _ => format!(
                "shard {shard} is catching up on what it missed while this node was down; lagging partitions: \
                 {lacking}"
            ),
        })
    }
}
