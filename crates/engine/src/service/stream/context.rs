//! What the stream service borrows from its partition.

use lockgate_storage::disk::DiskError;
use lockgate_storage::journal::Purpose;
use lockgate_wire::{Error, ErrorKind, Term};

use crate::api::Origin;
use crate::log::Log;
use crate::log::readers::Readers;
use crate::replica::Replica;
use crate::runtime::{Env, Outbox, Raft};
use crate::service::clock::AppendClock;
use crate::service::keeps_data_in_state;
use crate::service::{Service, State};

/// Unlike the other services, the stream service owns the order of the records, so it may change the log and the clock.
pub(crate) struct StreamContext<'a> {
    pub(crate) env: &'a Env,
    pub(crate) outbox: &'a mut Outbox,
    pub(crate) raft: &'a mut Raft,
    pub(crate) replica: &'a mut Replica,
    pub(crate) log: &'a mut Log,
    pub(crate) readers: &'a mut Readers,
    pub(crate) state: &'a mut State,
    pub(crate) clock: &'a mut AppendClock,
    pub(crate) service: Option<&'a dyn Service>,
    /// Why the partition's files cannot be written, if so.
    pub(crate) file_error: Option<&'a DiskError>,
}

impl StreamContext<'_> {
    pub(super) fn term(&self) -> Term {
        self.replica.leads_in().unwrap_or(self.state.term)
    }

    pub(super) fn storage_refusal(&self, purpose: Purpose) -> Option<Error> {
        storage_refusal(self.env, self.raft, self.replica, self.log, self.file_error, purpose)
    }

    /// Rejects a request based on this log's contents. A leader that may have been deposed cannot do that: the new
    /// leader may have the batch, and the producer would resend it elsewhere.
    pub(crate) fn refuse_by_log(&mut self, origin: Origin, error: &Error) {
        if self.replica.may_be_read(self.env, self.raft) {
            self.outbox.reject(origin, error);
        } else {
            self.outbox.reject(origin, &self.replica.refusal());
        }
    }
}

/// Why nothing can be written now, if so.
pub(crate) fn storage_refusal(
    env: &Env,
    raft: &Raft,
    replica: &Replica,
    log: &Log,
    file_error: Option<&DiskError>,
    purpose: Purpose,
) -> Option<Error> {
    if let Some(error) = raft.space_error(env, replica.journal(), purpose) {
        return Some(error);
    }
    if matches!(purpose, Purpose::Publish) && !raft.host.quorum_has_space(replica.group, true) {
        let message = format!(
            "a majority of the replicas of partition {} have no journal space: their disks are full, or they are \
                 at journal.max_bytes; publishes resume automatically once space is available",
            replica.partition
        );
        return Some(Error::new(ErrorKind::StorageFull, message));
    }
    // The rest of the journal is left for the deletes that make the checkpoint fit.
    if purpose == Purpose::Publish
        && let Some(error) = file_error.filter(|error| error.is_full())
        && replica.topic().is_some_and(keeps_data_in_state)
    {
        let message = format!(
            "no disk space for the checkpoint of partition {} ({error}); delete keys or free space, and writes resume \
             automatically",
            replica.partition
        );
        return Some(Error::new(ErrorKind::StorageFull, message));
    }
    let bound = env.unflushed_limit();
    let error = file_error.filter(|_| log.unflushed_bytes() >= bound)?;
    let kind = if error.is_full() { ErrorKind::StorageFull } else { ErrorKind::StorageFailed };
    Some(Error::new(
        kind,
        format!("partition {} cannot write its segments ({error}); publishes resume when it can", replica.partition),
    ))
}
