//! Records that exceed a write, or a whole file.

use super::*;
use JournalKind::{Buffered, Synced};

#[test]
fn records_of_any_size_are_recovered() {
    for (kind, allocates_on_demand) in [(Synced, false), (Synced, true), (Buffered, true)] {
        let (mut rig, _) = Rig::start(MemoryDisk::new(), JournalConfig { allocates_on_demand, ..config(kind) });
        let sizes = [40, 1, 5, 15, 16, 1, 70, 70, 4];
        for blocks in sizes {
            prepare(&rig.disk, &mut rig.writer);
            rig.write_blocks(1, blocks);
        }
        let (_, found) = rig.restart();
        let blocks: Vec<usize> = found.records.iter().map(|record| record.body.len().div_ceil(BLOCK_BYTES)).collect();
        assert_eq!(blocks, sizes);
        assert!(found.recovered.damages.is_empty() && found.recovered.cuts.is_empty());
    }
}

#[test]
fn a_prepared_file_that_is_too_small_is_removed() {
    let mut rig = Rig::new(Synced);
    prepare(&rig.disk, &mut rig.writer);
    let write = rig.write_blocks(1, 40);
    let removal = rig.writer.start_removal(rig.now).unwrap();
    assert!(rig.writer.start_removal(rig.now).is_none());
    rig.writer.removed(removal.execute(&rig.disk).map(drop));
    assert_eq!(rig.files(), [write.path.to_string()]);
}

#[test]
fn a_broken_large_write_is_damage_only_if_it_was_confirmed() {
    for is_confirmed in [false, true] {
        let mut rig = Rig::new(Synced);
        let write = rig.write_blocks(1, 40);
        if is_confirmed {
            rig.mark();
        }
        rig.flip(&write.path, write.offset + 30 * BLOCK);
        let recovered = rig.recover().unwrap().recovered;
        assert_eq!((recovered.cuts.is_empty(), recovered.damages.is_empty()), (is_confirmed, !is_confirmed));
    }
}

#[test]
fn enlarged_files_count_against_the_limit_until_they_are_reclaimed() {
    let (mut rig, _) = Rig::start(MemoryDisk::new(), JournalConfig { max_bytes: 6 * FILE_BYTES, ..config(Synced) });
    rig.write_blocks(1, 40);
    assert!(!rig.writer.is_at_limit());
    rig.write_blocks(1, 40);
    assert!(rig.writer.is_at_limit() && rig.writer.needs_reclaim());
    rig.writer.release(Sequence(2));
    rig.write();
    let removal = rig.writer.start_removal(rig.now).unwrap();
    rig.writer.removed(removal.execute(&rig.disk).map(drop));
    assert!(!rig.writer.is_at_limit());
}
