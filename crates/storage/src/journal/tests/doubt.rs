//! Invalid writes at the end of a journal, which nothing declares synced.

use super::files::{open_reused, reusing};
use super::*;
use crate::journal::format::SECTOR_BYTES;

/// A journal whose last write has two blocks, of group 2. If `is_recycled`, it has overwritten older data.
fn with_last_write(is_recycled: bool) -> (Rig, JournalWrite, Vec<u8>) {
    let mut rig = if is_recycled { reusing(JournalKind::Synced) } else { Rig::new(JournalKind::Synced) };
    _ = if is_recycled { open_reused(&mut rig) } else { rig.write_blocks(1, 1) };
    let before = rig.disk.clone();
    let write = rig.write_blocks(2, 2);
    let before = before.file(&write.path).unwrap();
    (rig, write, before)
}

#[test]
fn every_flipped_bit_is_reported_with_the_bytes() {
    for is_recycled in [false, true] {
        let (rig, write, _) = with_last_write(is_recycled);
        assert_eq!(rig.doubts(), []);
        for at in (0..200).chain((200..write.bytes as u64).step_by(97)) {
            rig.flip(&write.path, write.offset + at);
            let [doubt] = &rig.doubts()[..] else { panic!("byte {at}, recycled: {is_recycled}") };
            assert!(doubt.is_corrupt && doubt.bytes.len() >= BLOCK_BYTES, "byte {at}");
            let has_headers = at >= (WRITE_HEADER_BYTES + RECORD_HEADER_BYTES) as u64;
            assert_eq!(doubt.groups, has_headers.then(|| [GroupId(2)].into()), "byte {at}");
            rig.flip(&write.path, write.offset + at);
        }
    }
}

#[test]
fn a_torn_write_is_never_taken_for_a_damaged_one() {
    for is_recycled in [false, true] {
        let (rig, write, before) = with_last_write(is_recycled);
        let whole = rig.disk.file(&write.path).unwrap();
        for old_sectors in (1..1 << 16).step_by(61) {
            rig.disk.set_file(&write.path, whole.clone());
            for sector in (0..16).filter(|sector| old_sectors & (1 << sector) != 0) {
                let at = write.offset as usize + sector * SECTOR_BYTES;
                rig.change(&write.path, |bytes| {
                    bytes[at..at + SECTOR_BYTES].copy_from_slice(&before[at..at + SECTOR_BYTES]);
                });
            }
            // In a recycled file, an old sector looks like a damaged one, so that only peers can tell.
            let is_expected = |doubt: &Doubt| is_recycled && !doubt.is_corrupt;
            assert!(rig.doubts().iter().all(is_expected), "{old_sectors:b}, recycled: {is_recycled}");
        }
    }
}

#[test]
fn old_padding_in_place_of_a_few_set_bits_is_not_damage() {
    let mut rig = reusing(JournalKind::Synced);
    open_reused(&mut rig);
    let mut record = body(1, SECTOR_BYTES - WRITE_HEADER_BYTES - RECORD_HEADER_BYTES);
    record.extend(1_u64.to_be_bytes());
    rig.writer.append(draft(2, record)).unwrap();
    let write = rig.write();
    rig.change(&write.path, |bytes| bytes[write.offset as usize + SECTOR_BYTES..][..SECTOR_BYTES].fill(0));
    assert!(!rig.doubts()[0].is_corrupt);
}

#[test]
fn an_old_sector_of_a_similar_write_is_not_damage() {
    let mut rig = reusing(JournalKind::Synced);
    open_reused(&mut rig);
    // Only the third record's counter is in the second sector.
    let filler = SECTOR_BYTES + 8 - WRITE_HEADER_BYTES - 3 * RECORD_HEADER_BYTES;
    let [old, new] = [(); 2].map(|()| {
        [(2, filler), (3, 0), (4, 0)].into_iter().for_each(|(group, bytes)| _ = rig.append(group, bytes));
        rig.write()
    });
    let second = |write: &JournalWrite| write.offset as usize + SECTOR_BYTES;
    rig.change(&new.path, |bytes| bytes.copy_within(second(&old)..second(&old) + SECTOR_BYTES, second(&new)));
    assert!(!rig.doubts()[0].is_corrupt);
}

#[test]
fn the_doubt_covers_the_writes_that_were_in_flight_with_the_damaged_one() {
    let mut rig = Rig::new(JournalKind::Synced);
    rig.write_blocks(1, 1);
    let writes = [2, 3, 4].map(|group| {
        rig.append(group, 6000);
        rig.writer.start_write(rig.now).or_else(|| rig.writer.start_overlapping_write()).unwrap()
    });
    writes.iter().for_each(|write| _ = rig.writer.finished(write.execute(&rig.disk), rig.now).unwrap());
    rig.flip(&writes[1].path, writes[1].offset + BLOCK);
    assert_eq!(rig.doubts()[0].groups, Some([3, 4].map(GroupId).into()));
}
