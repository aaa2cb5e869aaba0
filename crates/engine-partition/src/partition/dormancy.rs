//! When a partition may be [dormant](super::replicas::PartitionTable), and what it reports meanwhile.

use lockgate_catalog::TopicKind;
use lockgate_engine_base::config::limits::CLOCKS_APART_MS;
use lockgate_engine_base::runtime::{Env, Raft};
use lockgate_engine_log::replica::Phase;
use lockgate_engine_queue::WorkGroups;
use lockgate_engine_stream::Services;
use lockgate_wire::WallMs;

use super::Partition;
use super::pressure::Pressure;
use super::schedule::DORMANT_MS;

/// All that a dormant partition adds to its shard's reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Dormant {
    pub size_bytes: u64,
    /// See [`Partition::lasting_bytes`].
    pub lasting_bytes: u64,
    pub is_leader: bool,
    /// A leader's followers, which are all in sync.
    pub(crate) followers: u8,
    pub(crate) workers: u32,
    pub(crate) has_readers: bool,
    /// Its work groups have series in the metrics.
    pub(crate) has_work_groups: bool,
    /// It has cursors, or messages have died in it. Every sample needs those counts.
    pub(crate) has_counts: bool,
}

impl Dormant {
    pub(super) fn has_clients(self) -> bool {
        self.workers > 0 || self.has_readers
    }

    /// `None`: the partition has more to report, or something to do. The result changes only with the partition.
    pub(super) fn of(partition: &Partition) -> Option<Self> {
        let Partition { replica, state, .. } = partition;
        if !(is_plain(partition) && has_passive_data(partition) && is_idle(partition) && is_healthy(partition)) {
            return None;
        }
        let is_leader = replica.is_serving();
        let work_groups = partition.service.as_ref().and_then(Services::work_groups);
        let (assignment, _) = replica.placed.as_ref()?;
        Some(Self {
            size_bytes: partition.size_bytes(),
            lasting_bytes: partition.lasting_bytes(),
            is_leader,
            followers: u8::try_from(if is_leader { assignment.replicas.len().checked_sub(1)? } else { 0 }).ok()?,
            workers: u32::try_from(work_groups.map_or(0, WorkGroups::workers)).ok()?,
            has_readers: !partition.readers.is_empty(),
            has_work_groups: work_groups.is_some(),
            has_counts: is_leader && (state.stream.cursors.len() > 0 || state.work.has_lost_messages()),
        })
    }

    /// Like [`Self::of`], with the conditions outside the partition. Whatever ends one of those has to wake it.
    pub(super) fn entered_by(partition: &Partition, env: &Env, raft: &Raft) -> Option<Self> {
        let replica = &partition.replica;
        let topic = replica.topic()?;
        let is_quiesced = !replica.has_peers() || raft.host.is_quiesced(replica.group);
        let dormant = (partition.schedule.is_quiet() && is_quiesced && !partition.has_work(raft))
            .then(|| Self::of(partition))??;
        let in_sync = raft.host.followers(replica.group).filter(|follower| follower.is_in_sync).count();
        let is_replicated = dormant.followers == 0
            || (in_sync == usize::from(dormant.followers)
                && replica.may_be_read(env, raft)
                && !topic.config.has_constraints());
        let next_visit = WallMs(env.now.wall.0.saturating_add_unsigned(DORMANT_MS));
        let is_retained = dormant.size_bytes == 0
            || (Pressure::on(env, topic).is_none()
                && topic.config.retention_ms.is_none_or(|ms| !partition.log.has_expired(next_visit, ms)));
        let is_on_time = partition.clock_skew_ms(env.now).unsigned_abs() <= CLOCKS_APART_MS;
        (is_replicated && is_retained && is_on_time).then_some(dormant)
    }
}

fn is_plain(Partition { replica, follower_reads, .. }: &Partition) -> bool {
    let Some((assignment, topic)) = &replica.placed else { return false };
    topic.kind != TopicKind::Cache
        && !topic.is_system()
        && (replica.is_serving() || (replica.phase == Phase::Following && replica.has_peers()))
        && !replica.is_unsettled()
        && assignment.joining.is_none()
        && assignment.movement.is_none()
        && replica.durability.sync_interval_ms().is_none()
        && follower_reads.is_none()
}

/// Whether it is empty, or has records that only wait for their retention.
fn has_passive_data(partition: &Partition) -> bool {
    let Partition { replica, log, state, .. } = partition;
    let is_plain_stream = || {
        replica.topic().is_some_and(|topic| {
            let config = &topic.config;
            topic.kind == TopicKind::Stream
                && !config.compacts()
                && config.segment_ms.is_none()
                && config.mirror.is_none()
        }) && partition.service.is_none()
            && partition.archiver.is_none()
            && !state.archive.is_tiered()
    };
    let is_empty = || log.start() == log.end() && partition.size_bytes() == 0;
    log.tail_bytes() == 0 && log.recent.amount().batches == 0 && (is_empty() || is_plain_stream())
}

fn is_idle(partition: &Partition) -> bool {
    let Partition { replica, files, state, .. } = partition;
    let policy_ttls = state.work.policy_ttls.as_ref().zip(replica.topic());
    partition.has_no_requests()
        && !partition.has_runnable_service()
        && !partition.readers.is_runnable()
        && partition.unapplied.is_empty()
        && !partition.receiver.is_unfinished()
        && files.has_nothing_planned()
        && !files.is_busy()
        && !files.is_flush_requested()
        && !state.stream.has_expiring_entries()
        && policy_ttls.is_none_or(|(ttls, topic)| !ttls.is_in_doubt(topic))
}

fn is_healthy(partition: &Partition) -> bool {
    let files = &partition.files;
    files.error().is_none()
        && files.compactor.error.is_none()
        && !files.checkpoints.is_behind_base()
        && !partition.needs_restart()
        && partition.damaged_places().0 == 0
        && !partition.is_retention_held()
        && partition.archiver.as_ref().is_none_or(|archiver| archiver.error().is_none())
}
