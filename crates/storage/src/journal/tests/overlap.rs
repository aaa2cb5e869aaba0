//! Several writes of a synced journal in flight.

use super::*;

/// One durable record, and three writes in flight of one record and two blocks each.
fn three_in_flight() -> (Rig, [JournalWrite; 3]) {
    let mut rig = Rig::new(JournalKind::Synced);
    rig.write_blocks(1, 1);
    let writes = [(); 3].map(|()| {
        rig.append(1, 6000);
        rig.writer.start_write(rig.now).or_else(|| rig.writer.start_overlapping_write()).unwrap()
    });
    (rig, writes)
}

#[test]
fn recovery_keeps_the_writes_before_the_first_incomplete_one() {
    for stored_blocks in 0..64_u32 {
        let (rig, writes) = three_in_flight();
        let bytes = Bytes::from_iter(writes.iter().flat_map(|write| write.pieces.concat()));
        for at in (0..6).filter(|block| stored_blocks & (1 << block) != 0).map(|block: usize| block * BLOCK_BYTES) {
            let block = bytes.slice(at..at + BLOCK_BYTES);
            rig.disk.write(&writes[0].path, writes[0].offset + at as u64, &[block]).unwrap();
        }
        let last = 1 + u64::from(stored_blocks.trailing_ones() / 2);
        let (mut rig, found) = rig.restart();
        assert_eq!((sequences(&found), found.recovered.damages), (Vec::from_iter(1..=last), vec![]));
        rig.write_blocks(1, 2);
        let found = rig.recover().unwrap();
        assert_eq!((sequences(&found), found.recovered.damages), (Vec::from_iter(1..=last + 1), vec![]));
    }
}

#[test]
fn a_flipped_bit_in_any_of_them_is_damage_after_the_mark() {
    for damaged in 0..3 {
        let (mut rig, writes) = three_in_flight();
        for write in &writes {
            assert_eq!(rig.writer.finished(write.execute(&rig.disk), rig.now), Ok(write.last));
        }
        rig.mark();
        let JournalWrite { path, offset, last, .. } = &writes[damaged];
        rig.flip(path, offset + BLOCK);
        assert_eq!(rig.damage().lost, Lost::Records(*last, *last));
    }
}

#[test]
fn nothing_is_confirmed_after_a_failed_write() {
    let (mut rig, _) = three_in_flight();
    for result in [Err(failure(5)), Ok(()), Ok(())] {
        assert!(rig.writer.finished(result, rig.now).is_err());
    }
    assert_eq!(rig.writer.synced_sequence(), Sequence(1));
}

#[test]
fn writes_in_flight_stay_within_one_open_file() {
    let (mut rig, _) = three_in_flight();
    prepare(&rig.disk, &mut rig.writer);
    let overlaps = |rig: &mut Rig| {
        rig.append(1, 15_000);
        rig.writer.start_overlapping_write().is_some()
    };
    assert_eq!([(); 3].map(|()| overlaps(&mut rig)), [true, true, false]);
    (0..5).for_each(|_| _ = rig.writer.finished(Ok(()), rig.now).unwrap());
    assert!(rig.writer.start_write(rig.now).unwrap().open.is_some());
    assert!(!overlaps(&mut rig));
}
