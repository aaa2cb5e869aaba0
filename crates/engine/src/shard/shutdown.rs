//! Graceful shutdown: transfer leaderships, reject new work, complete accepted work, checkpoint, and end the journals.

use lockgate_engine_base::api::output::{Level, Output};
use lockgate_engine_base::config::limits::{LAST_FRAMES_MS, SHUTDOWN_BACKLOG_MS, SHUTDOWN_BACKLOG_OPERATIONS};
use lockgate_engine_base::config::placement::METADATA_GROUP;
use lockgate_engine_base::runtime::{Env, Outbox, Raft};
use lockgate_engine_metadata::Metadata;
use lockgate_engine_partition::partition::Partition;
use lockgate_engine_partition::partition::replicas::Replicas;
use lockgate_engine_session::session::Sessions;
use lockgate_wire::MonoTime;

use crate::store::Store;

/// How long other nodes have to take over this shard's leaderships.
const TRANSFER_MS: u64 = 1_000;
/// How long a draining shard keeps following other leaders, whose clients may need it if those stop too. Under heavy
/// load it would otherwise never finish checkpointing.
const FOLLOW_ON_MS: u64 = 1_000;
/// How long a draining shard waits for the node's translators to hand back work. That outlasts another shard's transfers.
const HAND_BACK_MS: u64 = 2 * TRANSFER_MS;
/// How often a shutdown checks whether it can proceed.
const POLL_MS: u64 = 5;

/// The progress of a shutdown.
#[derive(Default)]
pub(super) struct Shutdown {
    step: Step,
    /// When the drain timeout expires.
    ends_by: MonoTime,
    next_poll: MonoTime,
    /// Set when the drain starts.
    follows_until: Option<MonoTime>,
    /// When a long backlog of file operations is abandoned.
    backlog_until: MonoTime,
    /// When translators that still hold work are cut off.
    hand_back_until: MonoTime,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum Step {
    #[default]
    Running,
    /// Leaderships are transferred, until then at the latest.
    Transferring(MonoTime),
    /// Requests are completed, and segments and checkpoints are written.
    Draining,
    /// The journals' end marks are written.
    Ending,
    Stopped,
}

impl Shutdown {
    pub(super) fn has_begun(&self) -> bool {
        self.step != Step::Running
    }

    /// Whether the transfers are over. Only then do checkpoints start, since publishers share the disk with them.
    pub(super) fn is_draining(&self) -> bool {
        self.step >= Step::Draining
    }

    /// Whether the journals accept nothing more.
    pub(super) fn has_drained(&self) -> bool {
        self.step >= Step::Ending
    }

    /// Whether replicas here still accept entries from other nodes.
    pub(super) fn follows_leaders(&self, now: MonoTime) -> bool {
        self.follows_until.is_none_or(|until| now < until)
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        match self.step {
            Step::Running => None,
            Step::Stopped => Some(MonoTime(u64::MAX)),
            _ => Some(self.next_poll),
        }
    }

    /// When the drain timeout expires; `None` before a shutdown.
    pub(super) fn ends_by(&self) -> Option<MonoTime> {
        self.has_begun().then_some(self.ends_by)
    }

    pub(super) fn begin(&mut self, env: &Env) {
        let now = env.now.mono;
        let step = Step::Transferring(now.plus_ms(TRANSFER_MS));
        let ends_by = now.plus_ms(env.node.limits.drain_ms);
        *self = Self { step, ends_by, next_poll: now, ..Self::default() };
    }

    pub(super) fn begin_drain(&mut self, now: MonoTime) {
        self.step = Step::Draining;
        self.follows_until = Some(now.plus_ms(FOLLOW_ON_MS));
        self.backlog_until = now.plus_ms(SHUTDOWN_BACKLOG_MS);
        // A short drain timeout must leave time to end the journals.
        self.hand_back_until = now.plus_ms(HAND_BACK_MS.min(self.ends_by.ms_since(now) / 2));
    }

    /// How long connections may take to send their last frames.
    pub(super) fn flush_ms(&self, now: MonoTime) -> u32 {
        u32::try_from(self.ends_by.ms_since(now).max(LAST_FRAMES_MS)).unwrap_or(u32::MAX)
    }

    pub(super) fn begin_end(&mut self) {
        self.step = Step::Ending;
    }

    pub(super) fn advance(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        parts: &mut Parts<'_>,
    ) -> Option<Action> {
        let now = env.now.mono;
        self.next_poll = now.plus_ms(POLL_MS);
        let is_late = self.ends_by <= now;
        match self.step {
            Step::Running | Step::Stopped => return None,
            Step::Transferring(until) => {
                if self.transfer_leaderships(raft, parts) || until <= now {
                    // The votes of further transfers would keep the journals from settling.
                    raft.host.cancel_waiting_transfers();
                    return Some(Action::Drain);
                }
            }
            Step::Draining => {
                parts.store.journals.sync_now(env, outbox, raft);
                parts.replicas.wake(|partition| !partition.is_settled());
                if now < self.hand_back_until && !env.memory.held_work.is_empty() {
                    return Some(Action::Wait);
                }
                // That needs the catalog, so it has the same bound as following it.
                let is_unreported = parts.metadata.is_some_and(|metadata| !metadata.has_reported_stop(env));
                if is_unreported && self.follows_leaders(now) && now < self.hand_back_until {
                    return Some(Action::Wait);
                }
                if is_late {
                    self.warn_of_drain_timeout(env, outbox, parts);
                }
                if is_late || self.is_settled(outbox, raft, parts) || self.has_only_a_backlog(env, outbox, parts) {
                    return Some(Action::End);
                }
            }
            Step::Ending => {
                parts.store.journals.sync_now(env, outbox, raft);
                if is_late || parts.store.journals.has_ended(raft) {
                    outbox.outputs.push(Output::Stopped);
                    self.step = Step::Stopped;
                }
            }
        }
        Some(Action::Wait)
    }

    /// Returns whether nothing is left that another node could take over.
    fn transfer_leaderships(&self, raft: &mut Raft, parts: &Parts<'_>) -> bool {
        // A partition that is only read has an idle log, but should not wait for the dormant ones.
        let partitions = parts.replicas.partitions.awake().chain(parts.replicas.partitions.values());
        let led = partitions.filter(|partition| partition.leads_in().is_some());
        let catalog =
            parts.metadata.as_ref().and_then(|metadata| metadata.controller.leads_in()).map(|_| METADATA_GROUP);
        let groups = catalog.into_iter().chain(led.map(|partition| partition.replica.group));
        groups.filter(|group| raft.host.transfer_leadership_to_any(*group)).count() == 0
    }

    fn warn_of_drain_timeout(&self, env: &Env, outbox: &mut Outbox, parts: &Parts<'_>) {
        let requests = parts.sessions.requests_in_flight();
        let ms = env.node.limits.drain_ms;
        outbox.metrics.requests.cut_off = requests;
        let left = if requests > 0 {
            format!("requests abandoned with an unknown outcome: {requests}")
        } else {
            let partitions = parts.replicas.partitions.values().filter(|partition| !partition.is_settled()).count();
            format!("partitions not flushed: {partitions}; no data is lost, but the next start has more to replay")
        };
        outbox.log(Level::Warn, format!("the drain took too long (shutdown.drain_timeout = \"{ms}ms\"): {left}"));
    }

    /// With thousands of partitions, their checkpoints alone would exceed the drain timeout. The journals may never be
    /// idle either, because those partitions hold elections. Their end marks follow whatever they are writing.
    fn has_only_a_backlog(&self, env: &Env, outbox: &Outbox, parts: &Parts<'_>) -> bool {
        self.backlog_until <= env.now.mono
            && outbox.files.len() > SHUTDOWN_BACKLOG_OPERATIONS
            && parts.replicas.partitions.values().all(Partition::has_no_requests)
            && parts.sessions.are_settled()
    }

    fn is_settled(&self, outbox: &Outbox, raft: &Raft, parts: &Parts<'_>) -> bool {
        parts.metadata.as_ref().is_none_or(|metadata| metadata.is_settled())
            && parts.replicas.partitions.values().all(Partition::is_settled)
            && parts.store.journals.is_settled(raft)
            && parts.sessions.are_settled()
            && !parts.is_moving
            && outbox.files.is_empty()
    }
}

/// The components whose progress a shutdown waits for.
pub(super) struct Parts<'a> {
    /// A replica may be on its way to or from this shard.
    pub(super) is_moving: bool,
    pub(super) sessions: &'a Sessions,
    pub(super) replicas: &'a mut Replicas,
    pub(super) metadata: Option<&'a Metadata>,
    pub(super) store: &'a mut Store,
}

/// What the shard has to do next.
pub(super) enum Action {
    Wait,
    Drain,
    End,
}
