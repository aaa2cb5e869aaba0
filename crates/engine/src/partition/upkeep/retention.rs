//! Sealing and expiring a partition's segments, once the journal has made their contents durable.

use lockgate_catalog::TopicKind;
use lockgate_catalog::settings::TopicConfig;
use lockgate_storage::journal::Sequence;
use lockgate_storage::segment::Retention;
use lockgate_wire::Offset;

use super::Done;
use crate::core::Core;
use crate::partition::Partition;

impl Partition {
    pub(super) fn retain(&mut self, core: &mut Core) {
        let Some((_, topic)) = &self.replica.placed else { return };
        if !self.may_let_go() {
            return;
        }
        // A queue keeps its messages until they are settled.
        let is_queue = topic.kind == TopicKind::Queue;
        let TopicConfig { retention_ms, retention_bytes, .. } = topic.config;
        // What the topic keeps may have been made more: until that is known only what was purged goes.
        let (max_age_ms, max_bytes) =
            if core.is_behind || is_queue { (None, None) } else { (retention_ms, retention_bytes) };
        let policy = Retention { max_age_ms, max_bytes, purged: self.log.purged() };
        let durable = self.durable_offset(core);
        // A seal that waits behind what has no room would keep retention from making some.
        if self.has_no_room() && self.upkeep.background.take_back(&Done::Sealed) {
            self.upkeep.seals_durable = false;
            self.log.segments.cancel_seal();
        }
        let now = self.clock.for_ages(core.now);
        if let Some(start) = self.log.segments.expire(now, &policy, Some(durable)) {
            core.metrics.segments_expired += 1;
            self.upkeep.background.plan_room(start, Done::StartMoved);
        }
    }

    /// What the buffered journal has to make durable before files may say that they have all of the log. Also for a topic
    /// that left it: some of what was applied may be there alone, and not be synced yet.
    pub(in crate::partition) fn durable_after(&self, core: &Core) -> Sequence {
        match self.upkeep.mark {
            None => Sequence(0), // What was applied is durable already.
            Some(_) => core.journals.buffered.written_sequence(),
        }
    }

    /// Below it everything is durable in the partition's journal. Moves on with every call.
    fn durable_offset(&mut self, core: &Core) -> Offset {
        let (durable, next, after) = self.upkeep.durable;
        let reached = core.journals.buffered.synced_sequence() >= after;
        if reached {
            self.upkeep.durable = (next, self.log.end(), self.durable_after(core));
        }
        match self.upkeep.mark {
            None => self.log.end(),
            Some(_) if reached => next,
            Some(_) => durable,
        }
    }

    pub(super) fn seal(&mut self, core: &Core) {
        if self.upkeep.rolled.is_none() && self.log.segments.has_rolled() {
            self.upkeep.rolled = Some((core.now.mono, self.durable_after(core)));
        }
        if let Some((since, after)) = self.upkeep.rolled
            && (self.log.segments.closed_are_durable()
                || core.now.mono.ms_since(since) >= core.node.limits.seal_after_ms)
            && core.journals.buffered.synced_sequence() >= after
            && self.may_seal(core)
            // Behind a sync of the logs that fails, the seal's own would prove nothing.
            && !self.upkeep.background.syncs_logs()
            // It would wait behind what has no room, and retention for it.
            && !self.has_no_room()
        {
            self.upkeep.rolled = None;
            if let Some(ops) = self.log.segments.next_seal() {
                self.upkeep.seals_durable = self.log.segments.closed_are_durable();
                self.upkeep.background.plan_once(ops, Done::Sealed);
            }
        }
    }
}
