//! Large batches that go straight into the segments, ahead of the journal, which then only refers to them.
//!
//! This covers the entries of one journal write. All earlier entries are applied, so their segment positions are known.
//! Unflushed batches are written with them. Nothing else may sync the segments meanwhile: a failed sync could drop
//! pages that this write relies on.

use bytes::Bytes;
use lockgate_consensus::{entry_of, external_body};
use lockgate_storage::journal::{DataWrite, JournalKind, Sequence};
use lockgate_storage::segment::StoredBatch;
use lockgate_wire::{LogIndex, Term};

use super::files::Files;
use crate::log::Log;
use crate::replica::Replica;
use crate::runtime::{Env, Raft};
use crate::service::entry::{self, Content, External, Stamp};
use crate::service::stream::Pipeline;

/// How many journal writes' worth of unflushed data may join a write-ahead. It exceeds a partition's limit on unflushed
/// data, unless that was raised.
const MAY_WAIT_WRITES: u64 = 20;

/// Entries of one journal write whose data goes ahead of it.
pub(crate) struct Ahead {
    /// The journal record bodies that replace the data.
    pub(crate) bodies: Vec<(Sequence, Vec<Bytes>)>,
    pub(crate) data: Vec<DataWrite>,
}

/// A decoded entry with batches.
pub(super) struct Large {
    pub(super) sequence: Sequence,
    pub(super) body: Vec<Bytes>,
    pub(super) index: LogIndex,
    term: Term,
    pub(super) batches: Vec<(Stamp, Bytes)>,
}

impl Large {
    /// `None`: it has no batches.
    pub(super) fn of(sequence: Sequence, body: Vec<Bytes>) -> Option<Self> {
        let entry = entry_of(&body)?;
        match entry::decode(entry.context, entry.data) {
            Ok(Content::Batches(batches)) => {
                Some(Self { sequence, body, index: entry.index, term: entry.term, batches })
            }
            _ => None,
        }
    }

    pub(super) fn stored(&self) -> impl Iterator<Item = StoredBatch> {
        self.batches.iter().map(|(stamp, batch)| stamp.stored(self.index, self.term, batch.clone()))
    }
}

/// Writes the batches of these entries to the segments, ahead of the next journal write. `None`: they go into the
/// journal.
pub(super) fn write_ahead(
    env: &Env,
    replica: &Replica,
    log: &mut Log,
    files: &Files,
    entries: Vec<(Sequence, Vec<Bytes>)>,
) -> Option<Ahead> {
    if !replica.is_serving() || log.segments.has_stage() || !may_bypass_journal(env, replica, log, files) {
        return None;
    }
    let mut end = log.end();
    // Entries that are carried forward may be among them: the log has those already.
    let continues = |entry: &Large| match entry.batches.first().zip(entry.batches.last()) {
        Some(((first, _), (last, _))) if first.base_offset == end => {
            end = last.base_offset.plus(u64::from(last.count));
            true
        }
        _ => false,
    };
    let entries = entries.into_iter().filter_map(|(sequence, body)| Large::of(sequence, body));
    let entries: Vec<Large> = entries.filter(continues).collect();
    if entries.is_empty() {
        return None;
    }
    let batches: Vec<StoredBatch> = entries.iter().flat_map(Large::stored).collect();
    let ahead = log.plan_ahead(&batches);
    let mut places = ahead.places.into_iter();
    let refer = |entry: Large| {
        let external = entry.batches.into_iter().zip(places.by_ref());
        let external: Vec<External> =
            external.map(|((stamp, batch), place)| External { stamp, place, header: batch }).collect();
        let (context, data) = entry::external(&external);
        Some((entry.sequence, external_body(&entry.body, context, data)?))
    };
    let bodies = entries.into_iter().filter_map(refer).collect();
    Some(Ahead { bodies, data: ahead.writes })
}

/// Whether each entry is one batch and continues the log, so that [`write_ahead`] replaces all or none of them with
/// short references.
pub(super) fn is_run(log: &Log, entries: &[(Sequence, Vec<Bytes>)]) -> bool {
    let follows = |end, (sequence, body): &(Sequence, Vec<Bytes>)| match &Large::of(*sequence, body.clone())?.batches[..]
    {
        [(stamp, _)] if stamp.base_offset == end => Some(stamp.base_offset.plus(u64::from(stamp.count))),
        _ => None,
    };
    entries.iter().try_fold(log.end(), follows).is_some()
}

/// Whether the segments can take a write that the journal relies on.
pub(super) fn may_bypass_journal(env: &Env, replica: &Replica, log: &Log, files: &Files) -> bool {
    replica.journal() == JournalKind::Synced
        && files.leaves_logs_alone()
        && !log.is_written_ahead()
        && log.unflushed_bytes() <= MAY_WAIT_WRITES * u64::from(env.node.journal.max_write_bytes)
        && !log.segments.has_failed_sync()
        && !log.segments.is_expiring_unsynced()
}

/// Whether unflushed batches will join the next write-ahead.
pub(super) fn rides_along(
    env: &Env,
    raft: &Raft,
    replica: &Replica,
    log: &Log,
    files: &Files,
    pipeline: &Pipeline,
) -> bool {
    let journal = &env.node.journal;
    replica.is_serving()
        && raft.host.is_sole(replica.group)
        && replica.journal() == JournalKind::Synced
        && files.leaves_logs_alone()
        && log.unflushed_bytes() <= MAY_WAIT_WRITES * u64::from(journal.max_write_bytes)
        && pipeline.proposed_bytes() >= raft.device.external_min_bytes(env)
}
