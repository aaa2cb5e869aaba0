//! A quiet journal continues in a small file, so that its earlier ones can be released.

use super::*;

/// A journal that is in a file of full size, and whose small next file is ready.
fn rolling() -> Rig {
    let sizes = JournalConfig { file_bytes: 64 * BLOCK, max_bytes: 1024 * BLOCK, ..config(JournalKind::Synced) };
    let config = JournalConfig { max_write_bytes: 4 * BLOCK as u32, allocates_on_demand: true, ..sizes };
    let (mut rig, _) = Rig::start(MemoryDisk::new(), config);
    rig.write_blocks(1, 4);
    rig.write_blocks(1, 4);
    rig.writer.roll();
    prepare(&rig.disk, &mut rig.writer);
    rig
}

#[test]
fn a_mark_opens_the_small_file() {
    let mut rig = rolling();
    assert!(rig.writer.start_write(rig.now).unwrap().open.is_some());
    assert_eq!(rig.writer.space_in_file(), 3 * BLOCK);
    assert!(rig.writer.needs_reclaim());
}

#[test]
fn a_large_record_stays_out_of_the_small_file() {
    let mut rig = rolling();
    assert!(rig.write_blocks(1, 10).open.is_none());
    assert!(rig.write_blocks(1, 1).open.is_some());
    assert_eq!(sequences(&rig.restart().1), [1, 2, 3, 4]);
}
