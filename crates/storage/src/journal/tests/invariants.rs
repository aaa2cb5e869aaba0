//! The writer's check of its own state.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::*;

/// Corrupts a writer that has written, in-flight and pending records, and expects the check to name this rule.
fn assert_violates(rule: &str, corrupt: fn(&mut JournalWriter)) {
    for kind in [JournalKind::Synced, JournalKind::Buffered] {
        let mut rig = Rig::new(kind);
        for group in 1..=4 {
            rig.write_blocks(group, 4);
        }
        rig.append(1, 100);
        rig.writer.start_write(rig.now).unwrap();
        rig.append(1, 200);
        rig.append(2, 300);
        rig.writer.check_invariants();
        corrupt(&mut rig.writer);
        let panic = catch_unwind(AssertUnwindSafe(|| rig.writer.check_invariants())).unwrap_err();
        let message = panic.downcast_ref::<String>().unwrap();
        assert!(message.contains(rule), "{message}");
    }
}

#[test]
fn the_check_notices_a_corrupt_writer() {
    assert_violates("pending_bytes is the size", |writer| writer.pending_bytes += 1);
    assert_violates("pending records are consecutive", |writer| writer.pending.swap(0, 1));
    assert_violates("written, in flight or pending", |writer| writer.in_flight.clear());
    assert_violates("the newest file ends with", |writer| writer.files.grew(1));
}

#[test]
fn a_last_file_that_is_rewritten_in_another_size_is_listed_with_that_size() {
    let sized = |file_bytes| JournalConfig { file_bytes, max_bytes: 4 * file_bytes, ..config(JournalKind::Synced) };
    let disk = (0..2).fold(MemoryDisk::new(), |disk, _| {
        let (mut rig, _) = Rig::start(disk, sized(FILE_BYTES));
        rig.write_blocks(1, 1);
        rig.disk
    });
    let (rig, found) = Rig::start(disk, sized(2 * FILE_BYTES));
    let sizes = Vec::from_iter(found.recovered.position.files.iter().map(|file| file.bytes));
    assert_eq!(sizes, [FILE_BYTES, 2 * FILE_BYTES]);
    rig.writer.check_invariants();
}
