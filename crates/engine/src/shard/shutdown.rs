//! Graceful shutdown: transfer leaderships, reject new work, complete accepted work, checkpoint, and end the journals.

use lockgate_wire::{Error, ErrorKind, MonoTime};

use super::Shard;
use crate::controller::METADATA_GROUP;
use crate::limits::{LAST_FRAMES_MS, SHUTDOWN_BACKLOG_MS, SHUTDOWN_BACKLOG_OPERATIONS};
use crate::output::{Level, Output};
use crate::partition::Partition;

/// How long other nodes have to take over this shard's leaderships.
const TRANSFER_MS: u64 = 1_000;
/// How long a draining shard keeps following other leaders, whose clients may need it if those stop too. Under heavy
/// load it would otherwise never finish checkpointing.
const FOLLOW_ON_MS: u64 = 1_000;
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
}

impl Shard {
    /// When the drain timeout expires; `None` before a shutdown.
    pub fn drained_by(&self) -> Option<MonoTime> {
        self.shutdown.has_begun().then_some(self.shutdown.ends_by)
    }

    pub(super) fn stop(&mut self) {
        if self.shutdown.has_begun() {
            return;
        }
        let now = self.core.now.mono;
        let (step, ends_by) =
            (Step::Transferring(now.plus_ms(TRANSFER_MS)), now.plus_ms(self.core.node.limits.drain_ms));
        self.shutdown = Shutdown { step, ends_by, next_poll: now, ..Shutdown::default() };
        match &mut self.peers {
            Some(peers) => peers.announce_shutdown(&mut self.core),
            None => self.drain(),
        }
    }

    fn drain(&mut self) {
        self.shutdown.step = Step::Draining;
        self.shutdown.follows_until = Some(self.core.now.mono.plus_ms(FOLLOW_ON_MS));
        self.shutdown.backlog_until = self.core.now.mono.plus_ms(SHUTDOWN_BACKLOG_MS);
        self.sessions.drain(&self.core);
        let error = Error::new(ErrorKind::ShuttingDown, "the broker is shutting down; retry on another one");
        self.with_gateway(|gateway, cx| gateway.cancel_reads(cx, &error));
        self.replicas.wake(|_| true);
    }

    /// Returns whether nothing is left that another node could take over.
    fn transfer_leaderships(&mut self) -> bool {
        let led = self.replicas.partitions.values().filter(|partition| partition.replica.leads_in().is_some());
        let catalog =
            self.metadata.as_ref().and_then(|metadata| metadata.controller.leads_in()).map(|_| METADATA_GROUP);
        let groups = led.map(|partition| partition.replica.group).chain(catalog);
        groups.filter(|group| self.core.host.transfer_leadership_to_any(*group)).count() == 0
    }

    pub(super) fn advance_shutdown(&mut self) {
        let now = self.core.now.mono;
        self.shutdown.next_poll = now.plus_ms(POLL_MS);
        let is_late = self.shutdown.ends_by <= now;
        match self.shutdown.step {
            Step::Running | Step::Stopped => return,
            Step::Transferring(until) => {
                if self.transfer_leaderships() || until <= now {
                    self.drain();
                }
            }
            Step::Draining => {
                self.store.journals.sync_now(&mut self.core);
                self.replicas.wake(|partition| !partition.is_settled());
                if is_late {
                    self.warn_of_drain_timeout();
                }
                if is_late || self.is_settled() || self.has_only_a_backlog() {
                    self.end();
                }
            }
            Step::Ending => {
                if is_late || self.store.journals.has_ended(&self.core) {
                    self.core.out.push(Output::Stopped);
                    self.shutdown.step = Step::Stopped;
                }
            }
        }
        self.settle();
    }

    fn warn_of_drain_timeout(&mut self) {
        let (requests, ms) = (self.sessions.requests_in_flight(), self.core.node.limits.drain_ms);
        self.core.metrics.requests_cut_off = requests;
        let left = if requests > 0 {
            format!("requests abandoned with an unknown outcome: {requests}")
        } else {
            let partitions = self.replicas.partitions.values().filter(|partition| !partition.is_settled()).count();
            format!("partitions not flushed: {partitions}; no data is lost, but the next start has more to replay")
        };
        self.core.log(Level::Warn, format!("the drain took too long (shutdown.drain_timeout = {ms} ms): {left}"));
    }

    fn end(&mut self) {
        // A shard that is not as far may still send requests. They are rejected before they reach a journal.
        self.replicas.partitions.for_each(|partition| partition.replica.shut());
        self.core.host.poison();
        self.run_groups();
        self.settle();
        let flush_ms = self.shutdown.ends_by.ms_since(self.core.now.mono).max(LAST_FRAMES_MS);
        let flush_ms = u32::try_from(flush_ms).unwrap_or(u32::MAX);
        self.sessions.close_all(&mut self.core, flush_ms);
        self.settle();
        if let Some(peers) = &mut self.peers {
            self.frontend.tunnels.flush_links(&mut self.core);
            peers.close_inbound_forward_links(&mut self.core, flush_ms);
        }
        self.store.journals.end(&mut self.core);
        self.shutdown.step = Step::Ending;
        self.store.journals.start_writes(&mut self.core, &mut self.replicas);
    }

    /// With thousands of partitions, their checkpoints alone would exceed the drain timeout.
    fn has_only_a_backlog(&self) -> bool {
        self.shutdown.backlog_until <= self.core.now.mono
            && self.core.files.len() > SHUTDOWN_BACKLOG_OPERATIONS
            && self.replicas.partitions.values().all(Partition::has_no_requests)
            && self.store.journals.is_settled(&self.core)
            && self.sessions.are_settled()
    }

    fn is_settled(&self) -> bool {
        self.metadata.as_ref().is_none_or(|metadata| metadata.controller.is_settled() && metadata.is_database_settled())
            && self.replicas.partitions.values().all(Partition::is_settled)
            && self.store.journals.is_settled(&self.core)
            && self.sessions.are_settled()
            && self.core.files.is_empty()
    }
}
