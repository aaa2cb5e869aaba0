//! When a partition's local data is given up, to be rebuilt from the other replicas.

use lockgate_catalog::settings::SEGMENT_BYTES_DEFAULT;
use lockgate_storage::segment::Segments;
use lockgate_wire::proto::CloseReason;
use lockgate_wire::{ErrorKind, MonoTime};

use super::members::is_placed;
use super::{Partition, Phase};
use crate::core::Core;
use crate::limits::COPY_ANEW_MS;
use crate::machine::State;
use crate::recovery::segment_config;
use crate::set_aside::contradiction::Applied;

impl Partition {
    /// Whether this replica has lost data that the others have. After a failed segment sync, the journal still has it
    /// until the journal needs space; a snapshot transfer in progress is in no journal.
    pub(crate) fn is_to_be_replaced(&self, now: MonoTime, journal_wants_room: bool) -> bool {
        let Some((assignment, _)) = &self.replica.placed else { return false };
        let has_tried = self.upkeep.begun_at.is_some_and(|at| now.ms_since(at) < COPY_ANEW_MS);
        let is_placed = is_placed(&assignment.replicas, self.replica.id);
        let is_damaged = self.replica.has_lost_something()
            || self.damaged.is_of_log(self.log.segments.start_offset())
            || (self.needs_restart() && (journal_wants_room || (self.copying.is_unfinished() && !has_tried)))
            || (journal_wants_room && self.upkeep.is_given_up());
        is_placed && self.replica.can_be_replaced() && is_damaged
    }

    /// This replica cannot flush, and so keeps the journal full for every partition of the shard. That may never end,
    /// so its data counts as lost if the other replicas have it.
    pub(crate) fn give_up(&mut self) {
        self.upkeep.give_up();
        if self.replica.can_be_replaced()
            && let Phase::Failed(error) = &mut self.replica.phase
            && error.kind == ErrorKind::StorageFailed
        {
            error.kind = ErrorKind::LogDamaged;
        }
    }

    /// Makes way for a successor: clients are rejected, and the only further file operation is the
    /// [removal](Self::clear_directory). None may be in flight.
    pub(crate) fn give_way(&mut self, core: &mut Core) {
        core.host.withdraw(self.replica.group);
        self.replica.phase = Phase::Following;
        let error = self.replica.refusal();
        self.replica.phase = Phase::Failed(error.clone());
        self.stepped_down(core);
        self.readers.end_all(core, CloseReason::OwnerMoved, &error);
        // From now on it has nothing to write.
        let (nothing, _) = Segments::create(segment_config(self.id, SEGMENT_BYTES_DEFAULT));
        *self = Self::new(self.id, (self.replica.group, self.replica.id), nothing, State::default());
        self.replica.phase = Phase::Failed(error);
    }

    pub(crate) fn applied(&self) -> Applied<'_> {
        Applied { group: self.replica.group, log: &self.log, state: &self.state }
    }

    /// Whether a snapshot transfer has brought data that the Raft log does not vouch for yet.
    pub(crate) fn is_ahead_of_raft(&self) -> bool {
        self.copying.is_unfinished()
    }

    /// Forgets its files, which are being set aside. It keeps its assignment, so that it can be replaced.
    pub(crate) fn release_files(&mut self, core: &mut Core) {
        let placed = self.replica.placed.clone();
        self.give_way(core);
        self.replica.placed = placed;
    }

    /// Whether it is unfit to lead: its log is damaged, its disk does not keep up, or it is being moved away.
    pub(super) fn would_leave(&self, core: &Core) -> bool {
        let bound = core.node.limits.unflushed_bytes_per_partition;
        self.damaged.is_of_log(self.log.segments.start_offset())
            || self.log.unflushed_bytes() >= bound
            || self.replica.is_leaving()
    }
}
