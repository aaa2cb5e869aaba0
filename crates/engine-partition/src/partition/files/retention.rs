//! Sealing and expiring a partition's segments, once the journal has made their contents durable.

use lockgate_engine_base::runtime::{Background, Env, Outbox, Raft};
use lockgate_engine_log::log::Log;
use lockgate_engine_log::replica::Replica;
use lockgate_storage::disk::DiskResult;
use lockgate_storage::journal::Sequence;
use lockgate_storage::segment::Retention;
use lockgate_wire::{MonoTime, Offset, WallMs};

use super::{Done, log_failed_sync};
use crate::partition::pressure::Pressure;
use crate::partition::retention_rules::DurableOffset;

/// Tracks when a partition's rolled segments may be sealed, and up to which offset they may expire.
#[derive(Default)]
pub(super) struct SegmentLifecycle {
    /// Seals skip their delay until no closed segment is left.
    pub(super) is_urgent: bool,
    /// Since when a rolled segment waits for its seal, and what the journal has to make durable first.
    rolled: Option<(MonoTime, Sequence)>,
    /// Follows the log's end.
    durable: DurableOffset,
}

/// The partition's file operations.
pub(super) struct Queue<'a> {
    pub(super) queue: &'a mut Background<Done>,
    /// They are waiting for disk space.
    pub(super) is_disk_full: bool,
}

impl SegmentLifecycle {
    pub(super) fn forget_journals(&mut self) {
        self.durable.forget_journals();
        self.rolled.iter_mut().for_each(|(_, after)| *after = Sequence(0));
    }

    /// Returns whether segments have expired.
    pub(super) fn retain(
        &mut self,
        raft: &Raft,
        Queue { queue, is_disk_full }: Queue<'_>,
        replica: &Replica,
        log: &mut Log,
        (policy, keep_from): (&Retention, Offset),
        time: WallMs,
    ) -> bool {
        let durable = self.durable.follow(raft, replica, log.end());
        // A seal queued behind a write that lacks space would keep retention from freeing any.
        if is_disk_full && queue.take_back(&Done::Sealed) {
            log.segments.cancel_seal();
        }

        let Some(start) = log.segments.expire(time, policy, Some(durable.min(keep_from))) else { return false };
        queue.plan_reclaim(start, Done::StartMoved);
        true
    }

    pub(super) fn seal(
        &mut self,
        env: &Env,
        raft: &Raft,
        Queue { queue, is_disk_full }: Queue<'_>,
        replica: &Replica,
        log: &mut Log,
    ) {
        if self.rolled.is_none() && log.segments.has_rolled() {
            self.rolled = Some((env.now.mono, replica.durability.durable_after(raft)));
        }
        if let Some((since, after)) = self.rolled
            && (log.segments.closed_are_durable()
                // Large batches bypass the page cache, so there is no write-back to wait for.
                || log.flushed_batch_bytes >= env.node.journal.external_min_bytes / 2
                || self.is_urgent
                // Only sealed segments are compacted.
                || replica.topic().is_some_and(|topic| topic.config.compacts() || Pressure::on(env, topic).is_some())
                || env.now.mono.ms_since(since) >= env.node.limits.seal_after_ms)
            && raft.journals.buffered.synced_sequence() >= after
            // After a failed segment sync, a successful sync by the seal would prove nothing.
            && !queue.syncs_logs()
            // The seal would queue behind a write that lacks space, and block retention.
            && !is_disk_full
        {
            self.rolled = None;
            if let Some(ops) = log.segments.next_seal() {
                queue.plan_once(ops, Done::Sealed);
            }
        }
    }

    pub(super) fn sealed(
        &mut self,
        outbox: &mut Outbox,
        raft: &Raft,
        replica: &Replica,
        log: &mut Log,
        result: &DiskResult<()>,
    ) {
        // A failed seal is repeated with the regular maintenance.
        self.is_urgent &= result.is_ok();
        let had_failed = log.segments.has_failed_sync();
        log.segments.sealed(result.as_ref().copied());
        if log.segments.has_failed_sync() && !had_failed {
            log_failed_sync(outbox, replica.partition);
        }
        // Seals that fell behind a fast log catch up without a pause.
        if log.segments.has_rolled() {
            self.rolled = Some((MonoTime::default(), replica.durability.durable_after(raft)));
        } else {
            log.flushed_batch_bytes = 0;
        }
    }

    /// The log's new start is durable, so the segments before it can go.
    pub(super) fn start_moved(&mut self, raft: &Raft, queue: &mut Background<Done>, replica: &Replica, log: &mut Log) {
        queue.plan_reclaim(log.segments.started(), Done::Expired);
        // The segment that waited for its seal may be gone, and the next one may have more than the journal.
        let after = replica.durability.durable_after(raft);
        self.rolled = self.rolled.filter(|_| log.segments.has_rolled()).map(|(since, _)| (since, after));
    }

    pub(super) fn awaits_seal(&self) -> bool {
        self.rolled.is_some()
    }
}
