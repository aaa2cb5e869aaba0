//! What a partition's leader lends to the services that run on it: [work groups](crate::work), the
//! [coordinator](crate::coordinator) and the [cache](crate::cache). They read the state, and change it only by proposing entries.

use lockgate_catalog::view::TopicView;
use lockgate_consensus::ProposeError;
use lockgate_storage::journal::{JournalKind, Purpose};
use lockgate_wire::{Error, ErrorKind, GroupId, LogIndex, MonoTime, Offset, PartitionId, Term, WallMs};

use crate::core::{Core, journal_slot};
use crate::log::Log;
use crate::machine::State;
use crate::machine::entry::{self, Change};
use crate::partition::clock::offset_ms;

/// How soon a rejected proposal is repeated.
pub(crate) const PROPOSE_AGAIN_MS: u64 = 20;

/// A serving leader.
pub(crate) struct Leader<'a> {
    pub(crate) core: &'a mut Core,
    pub(crate) id: PartitionId,
    pub(crate) raft: (GroupId, JournalKind),
    pub(crate) term: Term,
    pub(crate) topic: &'a TopicView,
    pub(crate) log: &'a Log,
    pub(crate) state: &'a State,
    /// The partition time, in Unix milliseconds.
    pub(crate) time: i64,
}

impl Leader<'_> {
    pub(crate) fn now(&self) -> MonoTime {
        self.core.now.mono
    }

    /// When the partition time is expected to reach `time`.
    pub(crate) fn when(&self, time: i64) -> MonoTime {
        self.now().plus_ms(time.saturating_sub(self.time).max(0).cast_unsigned())
    }

    /// What converts a client's wall-clock time to partition time now.
    pub(crate) fn clock_offset_ms(&self) -> i64 {
        offset_ms(WallMs(self.time), self.core.now.wall)
    }

    /// The offset after the last applied record.
    pub(crate) fn end(&self) -> u64 {
        Offset::min(self.log.end(), self.state.next_offset).0
    }

    /// Half a journal write leaves space for everything that accompanies an entry.
    pub(crate) fn max_entry_bytes(&self) -> usize {
        self.core.node.journal.max_write_bytes as usize / 2
    }

    /// Changes use the journal's reserve, so they continue for a while after publishes are rejected.
    pub(crate) fn check_space(&self) -> Result<(), Error> {
        self.core.room_refusal(self.raft.1, Purpose::Change).map_or(Ok(()), Err)
    }

    pub(crate) fn propose(&mut self, change: Change) -> Result<LogIndex, Error> {
        // A purge frees space, so it may use the last reserve.
        let purpose = if matches!(change, Change::Purge(_)) { Purpose::Deletion } else { Purpose::Change };
        self.core.room_refusal(self.raft.1, purpose).map_or(Ok(()), Err)?;
        let (context, data) = entry::command(change);
        let (bytes, max) = (data.len(), self.max_entry_bytes());
        if bytes > max {
            let message = format!(
                "the change needs {bytes} bytes in the log, at most {max} are allowed (half of journal.max_write_bytes)"
            );
            return Err(Error::new(ErrorKind::RequestTooLarge, message).with_limit(max as u64));
        }
        match self.core.host.propose(self.raft.0, context, data) {
            Ok(proposed) => {
                self.core.proposed_bytes[journal_slot(self.raft.1)] += bytes as u64;
                Ok(proposed.index)
            }
            Err(ProposeError::TooManyUncommitted { .. }) => {
                let message = format!("partition {} is at its limit of in-flight work; retry shortly", self.id);
                Err(Error::new(ErrorKind::Overloaded, message))
            }
            Err(_) => {
                Err(Error::new(ErrorKind::LeaderUnknown, format!("partition {} is changing its leader", self.id)))
            }
        }
    }
}
