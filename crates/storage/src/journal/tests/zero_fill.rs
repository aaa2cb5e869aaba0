//! The next file gets its zeros in step with the current file's use.

use super::*;

/// A journal with an open file and a reserved one.
fn rig(file_bytes: u64) -> Rig {
    let (mut rig, _) = Rig::start(MemoryDisk::new(), JournalConfig { file_bytes, ..config(JournalKind::Synced) });
    rig.write_blocks(1, 1);
    let op = rig.writer.prepare().unwrap();
    assert!(matches!(op, FileOp::Zero { written: false, .. }), "{op:?}");
    rig.writer.prepared(op.execute(&rig.disk).map(drop));
    rig
}

#[test]
fn zeros_cover_the_next_file_without_a_burst() {
    const BYTES: u64 = 1001 * BLOCK;
    let (mut rig, mut filled) = (rig(BYTES), 0);
    while rig.write_blocks(1, 4).open.is_none() {
        if let Some(FileOp::Write { offset, pieces, .. }) = rig.writer.start_fill() {
            assert_eq!(offset, filled);
            filled += pieces.concat().len() as u64;
            rig.writer.filled(Ok(()));
        }
        assert!(rig.writer.start_fill().is_none(), "a second step after one small write");
    }
    assert_eq!(filled, BYTES);
}

#[test]
fn a_file_is_not_opened_while_zeros_are_in_flight() {
    let mut rig = rig(FILE_BYTES);
    let step = rig.writer.start_fill().unwrap();
    while rig.writer.space_in_file() > 0 {
        rig.write_blocks(1, 1);
    }
    let last = rig.append(1, 10);
    assert_eq!((rig.writer.start_write(rig.now), rig.writer.prepare()), (None, None));
    assert!(rig.writer.waits_for_file());
    rig.writer.filled(step.execute(&rig.disk).map(drop));
    assert!(rig.writer.start_fill().is_none());
    assert!(rig.write().open.is_some());
    assert_eq!(sequences(&rig.restart().1).len() as u64, last.0);
}

#[test]
fn a_full_disk_ends_the_fill_and_a_device_error_fails_the_journal() {
    for (errno, is_fatal) in [(DiskError::ENOSPC, false), (DiskError::EMFILE, false), (5, true)] {
        let mut rig = rig(FILE_BYTES);
        rig.writer.start_fill().unwrap();
        rig.writer.filled(Err(failure(errno)));
        assert_eq!((rig.writer.poison().is_some(), rig.writer.is_full()), (is_fatal, false));
        while !is_fatal && rig.write_blocks(1, 1).open.is_none() {
            assert!(rig.writer.start_fill().is_none());
        }
    }
}
