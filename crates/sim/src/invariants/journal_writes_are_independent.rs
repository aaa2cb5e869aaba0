//! A journal's writes in flight can be executed in any order, and their number is bounded.

use lockgate_engine::limits::JOURNAL_WRITES_MAX;
use lockgate_storage::journal::JournalWrite;

/// The invariant's name.
pub const NAME: &str = "journal_writes_are_independent";

/// Checks a new write against its shard's writes in flight.
pub fn check<'a>(in_flight: impl Iterator<Item = &'a JournalWrite>, write: &JournalWrite) -> Result<(), String> {
    let is_plain = |one: &JournalWrite| one.sync && one.open.is_none();
    for (count, other) in (1..).zip(in_flight.filter(|other| other.kind == write.kind)) {
        let follows = other.path == write.path && other.offset + other.bytes as u64 <= write.offset;
        if !follows || !is_plain(other) || !is_plain(write) || count >= JOURNAL_WRITES_MAX {
            return Err(format!(
                "the write at {} of {} starts beside the one at {}",
                write.offset, write.path, other.offset
            ));
        }
    }
    Ok(())
}
