//! The fence that a growth of the topic puts into this log: behind it is nothing that was partitioned under an older version.
//!
//! As soon as the view tells of a growth, publishes of older versions are refused. What was taken before is proposed, then the
//! fence. The controller hears of it when it is durable, since readers go by it.
//!
//! In a cluster this log may be led where nobody has heard of the growth yet. So a fence that is in it counts by itself.

use lockgate_storage::journal::Purpose;
use lockgate_wire::{Error, ErrorKind, MonoTime};

use super::{Partition, Phase};
use crate::api::Fence;
use crate::core::Core;
use crate::limits::FENCE_TOLD_EVERY_MS;
use crate::machine::entry::{self, Change};

/// How far the newest fence is.
#[derive(Default)]
pub(super) struct Fencing {
    /// The version whose fence was proposed last.
    proposed: u32,
    /// The newest one that is durable.
    up: Fence,
    /// When the controller may be told of that one (again).
    next_tell: MonoTime,
}

impl Fencing {
    /// What was proposed in an earlier term may be gone.
    pub(super) fn lead(&mut self) {
        self.proposed = 0;
    }

    /// Goes on where a checkpoint was.
    pub(super) fn after(up: Fence) -> Self {
        Self { up, ..Self::default() }
    }

    /// This fence is durable, of which the controller hears at once.
    pub(super) fn put_up(&mut self, fence: Fence) {
        (self.up, self.next_tell) = (fence, MonoTime::default());
    }
}

impl Partition {
    /// Why a publish of this partitioning version is not taken, if so.
    pub(super) fn partitioning_refusal(&self, version: u32) -> Option<Error> {
        let Some((_, topic)) = &self.replica.placed else { return Some(self.not_known_here(version)) };
        let newest = topic.growing().map_or(topic.partitioning_version, |growth| growth.version);
        let newest = newest.max(self.state.stream.fence.version);
        if version >= newest {
            return (version != topic.partitioning_version).then(|| self.not_known_here(version));
        }
        let message = format!(
            "the publish used partitioning version {version} of {}, but the current version is {newest}; refresh the \
             topology and retry",
            topic.name
        );
        let mut error = Error::new(ErrorKind::StalePartitioning, message);
        error.details.version = Some(newest.into());
        Some(error)
    }

    fn not_known_here(&self, version: u32) -> Error {
        let message =
            format!("partition {} has not applied version {version} of its topic yet; retry shortly", self.id);
        Error::new(ErrorKind::Recovering, message)
    }

    /// The version of a growth for which this log has no fence yet.
    fn wanted_fence(&self) -> Option<u32> {
        let (_, topic) = self.replica.placed.as_ref()?;
        let growth = topic.growing().filter(|growth| self.id.partition < growth.before)?;
        Some(growth.version).filter(|version| *version > self.state.stream.fence.version)
    }

    /// Whether a fence waits to be proposed.
    pub(super) fn has_to_fence(&self) -> bool {
        let is_open = |version| version > self.fencing.proposed;
        matches!(self.replica.phase, Phase::Serving(_)) && self.wanted_fence().is_some_and(is_open)
    }

    /// Proposes the fence that is wanted, behind all that was taken before it. Without room it is tried again.
    pub(super) fn put_up_fence(&mut self, core: &mut Core) {
        let Some(version) = self.wanted_fence().filter(|_| self.has_to_fence()) else { return };
        self.propose_now(core);
        if self.pipeline.has_waiting() || core.room_refusal(self.journal(), Purpose::Change).is_some() {
            return;
        }
        let (context, data) = entry::command(Change::Fence(version));
        if core.host.propose(self.replica.group, context, data).is_ok() {
            self.fencing.proposed = version;
        }
    }

    /// The fence that the controller waits for, as far as the catalog shows.
    fn awaited_fence(&self) -> Option<Fence> {
        let wanted = self.replica.placed.as_ref()?.1.growing()?.version;
        Some(self.fencing.up).filter(|up| up.version == wanted)
    }

    /// The fence that the controller is told of now. Any word of it may be lost, so it is told again until the growth is over.
    pub(crate) fn fence_to_tell(&mut self, now: MonoTime) -> Option<Fence> {
        let fence = self.awaited_fence().filter(|_| self.fencing.next_tell <= now)?;
        self.fencing.next_tell = now.plus_ms(FENCE_TOLD_EVERY_MS);
        Some(fence)
    }

    /// When that is.
    pub(super) fn fence_deadline(&self) -> Option<MonoTime> {
        self.awaited_fence().map(|_| self.fencing.next_tell)
    }
}
