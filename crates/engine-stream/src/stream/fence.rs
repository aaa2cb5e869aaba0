//! The fence that a partition expansion appends to the log. No record after it was partitioned under an older version.
//!
//! Once the view shows an expansion, publishes with older versions are rejected. Publishes already accepted are
//! proposed first, then the fence. The controller is notified only when the fence is durable, since readers rely on it.
//!
//! Publishes with [`ANY_PARTITIONING`] are exempt: Kafka's producers choose partitions without regard to fences.
//!
//! The leader's node may not know of the expansion yet, so a fence in the log applies regardless of the view.

use lockgate_engine_base::api::Fence;
use lockgate_engine_base::config::limits::FENCE_REPORT_EVERY_MS;
use lockgate_engine_log::replica::{Phase, Replica};
use lockgate_storage::journal::Purpose;
use lockgate_wire::partitioner::ANY_PARTITIONING;
use lockgate_wire::{Error, ErrorKind, MonoTime};

use super::context::StreamContext;
use crate::{Change, State, entry};

/// The progress of the newest fence.
#[derive(Default)]
pub struct Fencing {
    /// The version whose fence was proposed last.
    proposed: u32,
    /// The newest one that is durable.
    up: Fence,
    /// When that fence may next be reported to the controller.
    next_report: MonoTime,
}

impl Fencing {
    /// Starts a term as leader. A proposal of an earlier term may be lost.
    pub(super) fn lead(&mut self) {
        self.proposed = 0;
    }

    /// Resumes from a checkpoint.
    pub(super) fn after(up: Fence) -> Self {
        Self { up, ..Self::default() }
    }

    /// Records a durable fence, which is reported to the controller at once.
    pub fn put_up(&mut self, fence: Fence) {
        (self.up, self.next_report) = (fence, MonoTime::default());
    }

    /// Whether a fence waits to be proposed.
    #[inline]
    pub fn is_wanted(&self, replica: &Replica, state: &State) -> bool {
        let is_open = |version| version > self.proposed;
        matches!(replica.phase, Phase::Serving(_)) && wanted_fence(replica, state).is_some_and(is_open)
    }

    /// The fence that the controller waits for, as far as the catalog shows.
    #[inline]
    fn awaited_fence(&self, replica: &Replica) -> Option<Fence> {
        let wanted = replica.placed.as_ref()?.1.growing()?.version;
        Some(self.up).filter(|up| up.version == wanted)
    }

    /// The fence to report to the controller now. Reports may be lost, so they repeat until the expansion is complete.
    #[inline]
    pub fn next_report(&mut self, replica: &Replica, now: MonoTime) -> Option<Fence> {
        let fence = self.awaited_fence(replica).filter(|_| self.next_report <= now)?;
        self.next_report = now.plus_ms(FENCE_REPORT_EVERY_MS);
        Some(fence)
    }

    /// When the next report is due.
    #[inline]
    pub fn deadline(&self, replica: &Replica) -> Option<MonoTime> {
        self.awaited_fence(replica).map(|_| self.next_report)
    }

    /// Proposes the wanted fence. Without journal space, it is tried again in the next round.
    pub(super) fn propose(&mut self, cx: &mut StreamContext<'_>) {
        let Some(version) = wanted_fence(cx.replica, cx.state) else { return };
        let (context, data) = entry::command(Change::Fence(version));
        if cx.raft.space_error(cx.env, cx.replica.journal(), Purpose::Change).is_none()
            && cx.raft.host.propose(cx.replica.group, context, data).is_ok()
        {
            self.proposed = version;
        }
    }
}

/// The error for a publish with this partitioning version, if any.
pub(super) fn partitioning_refusal(replica: &Replica, state: &State, version: u32) -> Option<Error> {
    let Some((_, topic)) = &replica.placed else { return Some(not_known_here(replica, version)) };
    if version == ANY_PARTITIONING {
        return None;
    }
    let newest = topic.growing().map_or(topic.partitioning_version, |growth| growth.version);
    let newest = newest.max(state.stream.fence.version);
    if version >= newest {
        return (version != topic.partitioning_version).then(|| not_known_here(replica, version));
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

fn not_known_here(replica: &Replica, version: u32) -> Error {
    let message =
        format!("partition {} has not applied version {version} of its topic yet; retry shortly", replica.partition);
    Error::new(ErrorKind::Recovering, message)
}

/// The version of an expansion for which this log has no fence yet.
#[inline]
fn wanted_fence(replica: &Replica, state: &State) -> Option<u32> {
    let (_, topic) = replica.placed.as_ref()?;
    let growth = topic.growing().filter(|growth| replica.partition.partition < growth.before)?;
    Some(growth.version).filter(|version| *version > state.stream.fence.version)
}
