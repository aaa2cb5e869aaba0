//! The ordered log of catalog commands, as the controller uses it.
//!
//! The log's owner calls back with [`Controller::serving`], [`Controller::committed`] and [`Controller::stepped_down`].

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_consensus::{Base, LEASE_MS};
use lockgate_storage::journal::{JournalKind, Purpose};
use lockgate_wire::{Error, ErrorKind, LogIndex, MonoTime, NodeId, ReplicaId};

use super::Queue;
#[cfg(doc)]
use crate::controller::Controller;
use crate::controller::METADATA_GROUP;
use crate::core::Core;
use crate::limits::{LEAVE_AGAIN_MS, PASS_ON_AGAIN_MS, UNHEARD_MS};

/// See the module.
pub(crate) trait MetadataLog: Send {
    /// This node has become the active controller.
    fn activated(&mut self);

    /// Appends a command. It has taken effect once it comes back as committed under the returned index.
    fn append(&mut self, core: &mut Core, command: Bytes, purpose: Purpose) -> Result<LogIndex, Error>;

    /// Whether no other controller can have committed anything that this one has not applied.
    fn is_current(&mut self, core: &mut Core) -> bool;

    /// The commands up to here are applied.
    fn applied(&mut self, core: &mut Core, index: LogIndex);

    /// The commands up to here are in a durable checkpoint, and may be discarded.
    fn checkpointed(&mut self, core: &mut Core, base: Base);

    /// Lets another node become the active controller, if this one is.
    fn resign(&mut self, core: &mut Core, reason: Resignation);

    /// Whether the log is in a database, which needs no local checkpoints.
    fn is_external(&self) -> bool {
        false
    }

    /// The commands that wait for that database.
    fn queue(&mut self) -> Option<&mut Queue> {
        None
    }
}

/// Why the active controller gives way.
pub(crate) enum Resignation {
    /// It cannot decode a command.
    Stuck,
    /// It has not reached this node since that time, and the successor does.
    Unheard { node: NodeId, since: MonoTime, successor: ReplicaId },
}

/// The log as a Raft group of the voters.
#[derive(Default)]
pub(crate) struct RaftLog {
    /// Changes wait during a leadership transfer, so attempts are spaced.
    next_transfer: MonoTime,
    /// Nodes that others hear and that do not hear this leader, and since when that is known.
    unheard: BTreeMap<NodeId, MonoTime>,
}

impl MetadataLog for RaftLog {
    fn activated(&mut self) {
        self.unheard.clear();
    }

    fn append(&mut self, core: &mut Core, command: Bytes, purpose: Purpose) -> Result<LogIndex, Error> {
        if let Some(error) = core.room_refusal(JournalKind::Synced, purpose) {
            if core.host.quorum_has_space(METADATA_GROUP, false) {
                self.transfer(core);
            }
            return Err(error);
        }
        // Half a write of the journal leaves room for everything that goes with an entry.
        let (bytes, max) = (command.len(), core.node.journal.max_write_bytes as usize / 2);
        if bytes > max {
            let message = format!(
                "the change needs {bytes} bytes in the catalog log, at most {max} are allowed (half of \
                 journal.max_write_bytes); split it into smaller requests"
            );
            return Err(Error::new(ErrorKind::InvalidRequest, message).with_limit(max as u64));
        }
        match core.host.propose(METADATA_GROUP, Bytes::new(), command) {
            Ok(proposed) => Ok(proposed.index),
            Err(error) => {
                Err(Error::new(ErrorKind::Overloaded, format!("the controller rejected the change: {error}")))
            }
        }
    }

    fn is_current(&mut self, core: &mut Core) -> bool {
        let now = core.now.mono;
        let has_lease = core.host.is_sole(METADATA_GROUP) || core.host.has_lease(METADATA_GROUP, now);
        // After a failed transfer a majority follows, but there is no lease for the rest of the term.
        if !has_lease && core.host.leadership_confirmed_at(METADATA_GROUP).is_some_and(|at| now < at.plus_ms(LEASE_MS))
        {
            self.transfer(core);
        }
        has_lease
    }

    fn applied(&mut self, core: &mut Core, index: LogIndex) {
        core.host.applied(METADATA_GROUP, index);
    }

    fn checkpointed(&mut self, core: &mut Core, base: Base) {
        // A journal that refuses the record has failed or is ending, and reports that itself.
        let _ = core.host.mark_base(METADATA_GROUP, base, &mut core.journals);
    }

    fn resign(&mut self, core: &mut Core, reason: Resignation) {
        if !core.host.is_leader(METADATA_GROUP) || core.now.mono < self.next_transfer {
            return;
        }
        match reason {
            Resignation::Stuck => self.pass_on(core),
            Resignation::Unheard { node, since, successor } => self.yield_if_lasting(core, (node, since), successor),
        }
    }
}

impl RaftLog {
    fn transfer(&mut self, core: &mut Core) {
        let now = core.now.mono;
        if now >= self.next_transfer {
            self.next_transfer = now.plus_ms(LEAVE_AGAIN_MS);
            core.host.transfer_leadership_to_any(METADATA_GROUP);
        }
    }

    /// Transfers to the next voter by id. One that is stuck too does the same, so each gets a turn.
    fn pass_on(&mut self, core: &mut Core) {
        let own = core.host.replica(METADATA_GROUP);
        let voters = core.host.configuration(METADATA_GROUP).into_iter().flat_map(|all| all.voters.iter().copied());
        let (later, earlier): (Vec<ReplicaId>, Vec<ReplicaId>) = voters.partition(|voter| Some(*voter) > own);
        if later.into_iter().chain(earlier).any(|voter| core.host.transfer_leadership(METADATA_GROUP, voter).is_ok()) {
            self.next_transfer = core.now.mono.plus_ms(PASS_ON_AGAIN_MS);
        }
    }

    fn yield_if_lasting(&mut self, core: &mut Core, (node, lost): (NodeId, MonoTime), successor: ReplicaId) {
        let now = core.now.mono;
        let since = self.unheard.entry(node).or_insert(now);
        // It was reached in between.
        if *since < lost {
            *since = now;
        }
        if now >= since.plus_ms(UNHEARD_MS) && core.host.transfer_leadership(METADATA_GROUP, successor).is_ok() {
            self.next_transfer = now.plus_ms(LEAVE_AGAIN_MS);
        }
    }
}
