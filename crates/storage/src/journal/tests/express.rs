//! Small records that overtake bulk writes.

use proptest::prelude::*;

use super::*;

const SMALL: usize = 1_000;
const BULK: usize = 9_000;

/// Groups 1 to 3 exist, the express file is ready, and a bulk write of group 1 is in flight.
fn beside_bulk() -> (Rig, JournalWrite) {
    let mut rig = Rig::new(JournalKind::Synced);
    rig.writer.express.set_small_bytes(Some(SMALL));
    (1..=3).for_each(|group| _ = rig.write_blocks(group, 1));
    rig.append(1, BULK);
    let bulk = rig.writer.start_write(rig.now).unwrap();
    rig.append(2, 10);
    // The file is created and announced first.
    assert_eq!([(); 3].map(|()| copy(&mut rig)), [vec![], vec![], vec![2]]);
    (rig, bulk)
}

/// Executes the next operation, if there is one, and returns the groups that it confirms.
fn copy(rig: &mut Rig) -> Vec<u64> {
    let Some(op) = rig.writer.express.start(rig.now) else { return Vec::new() };
    let copied = rig.writer.express.finished(op.execute(&rig.disk).map(drop), rig.now).unwrap();
    copied.into_iter().map(|(group, _)| group.0).collect()
}

fn count(found: &Found, group: u64) -> usize {
    found.records.iter().filter(|record| record.group.0 == group).count()
}

#[test]
fn a_copied_record_is_recovered_once_however_often_the_process_dies() {
    let (rig, first) = beside_bulk().0.restart();
    assert_eq!([1, 2].map(|group| count(&first, group)), [1, 2]);
    let (mut rig, second) = rig.restart();
    rig.write();
    let (rig, third) = rig.restart();
    assert_eq!([&second.records, &third.records], [&first.records; 2]);
    assert_eq!(rig.disk.file(&rig.config.express_path()), None);
}

#[test]
fn a_record_does_not_overtake_its_own_group() {
    let (mut rig, bulk) = beside_bulk();
    [1, 3, 4, 4].into_iter().for_each(|group| _ = rig.append(group, 10));
    assert_eq!(copy(&mut rig), [3]);
    rig.writer.finished(bulk.execute(&rig.disk), rig.now).unwrap();
    assert_eq!(copy(&mut rig), [1]);
}

#[test]
fn a_full_ring_waits_for_the_journal() {
    let (mut rig, bulk) = beside_bulk();
    let is_copied = |rig: &mut Rig| {
        rig.append(2, 10);
        copy(rig) == [2]
    };
    assert_eq!((0..20).filter(|_| is_copied(&mut rig)).count() as u64, FILE_BYTES / BLOCK - 1);
    rig.writer.finished(bulk.execute(&rig.disk), rig.now).unwrap();
    rig.write();
    assert!(is_copied(&mut rig));
    assert_eq!(count(&rig.recover().unwrap(), 2), 23);
}

#[test]
fn a_failed_write_keeps_the_earlier_ones_until_the_journal_has_their_records() {
    let (mut rig, _) = beside_bulk();
    rig.append(2, 10);
    rig.writer.express.start(rig.now).unwrap();
    assert!(rig.writer.express.finished(Err(failure(5)), rig.now).is_err());
    rig.append(3, 10);
    assert_eq!((rig.writer.express.start(rig.now.plus_ms(60_000)), rig.writer.poison()), (None, None));
}

#[test]
fn the_loss_of_a_finished_write_is_damage_at_every_start() {
    let hurts: [fn(&Rig, &str); 5] = [
        |rig, path| rig.disk.remove(path).unwrap(),
        |rig, path| rig.change(path, |bytes| bytes.fill(0)),
        |rig, path| rig.change(path, |bytes| bytes.truncate(BLOCK_BYTES)),
        |rig, path| rig.change(path, |bytes| bytes.copy_within(2 * BLOCK_BYTES..3 * BLOCK_BYTES, 0)),
        |rig, path| rig.flip(path, 70),
    ];
    for (number, hurt) in hurts.into_iter().enumerate() {
        let (mut rig, _) = beside_bulk();
        rig.append(3, 10);
        assert_eq!(copy(&mut rig), [3]);
        hurt(&rig, &rig.config.express_path());
        let (mut rig, first) = rig.restart();
        rig.write_blocks(4, 1);
        for found in [first, rig.recover().unwrap()] {
            assert!(found.recovered.suspects.is_suspect(GroupId(2)), "damage {number}");
        }
    }
}

#[test]
fn a_file_that_the_operator_discards_puts_every_group_in_doubt() {
    let (rig, _) = beside_bulk();
    rig.disk.remove(&rig.config.express_path()).unwrap();
    rig.disk.set_file(&rig.config.express_announcement_path(), b"discard\n".to_vec());
    assert!(matches!(rig.doubts()[..], [Doubt { groups: None, is_corrupt: true, .. }]));
    assert_eq!((rig.recover().unwrap().recovered.damages, rig.doubts()), (vec![], vec![]));
}

#[test]
fn a_damaged_last_write_puts_its_groups_in_doubt() {
    let (rig, _) = beside_bulk();
    rig.flip(&rig.config.express_path(), (1 + WRITE_HEADER_BYTES + RECORD_HEADER_BYTES) as u64);
    let [doubt] = &rig.doubts()[..] else { panic!("{:?}", rig.doubts()) };
    assert_eq!((&doubt.groups, doubt.is_corrupt), (&Some([GroupId(2)].into()), true));
    assert_eq!(rig.recover().unwrap().recovered.damages, []);
}

#[test]
fn a_write_proves_that_the_journal_had_finished_earlier_ones() {
    let (mut rig, bulk) = beside_bulk();
    rig.writer.finished(bulk.execute(&rig.disk), rig.now).unwrap();
    rig.append(3, 10);
    assert_eq!(copy(&mut rig), [3]);
    rig.change(&bulk.path, |bytes| bytes[bulk.offset as usize..].fill(0));
    assert!(rig.recover().unwrap().recovered.suspects.is_suspect(GroupId(1)));
}

#[test]
fn a_new_replica_of_a_known_group_is_not_copied() {
    let (mut rig, _) = beside_bulk();
    rig.writer.append(Draft { kind: RecordKind::Bootstrap, ..draft(3, "members") }).unwrap();
    [2, 3].into_iter().for_each(|group| _ = rig.append(group, 10));
    assert_eq!(copy(&mut rig), [2]);
}

#[test]
fn no_payload_starts_a_block() {
    let (mut rig, _) = beside_bulk();
    (0..10).for_each(|_| _ = rig.writer.append(draft(2, vec![1; 900])).unwrap());
    assert_eq!(copy(&mut rig), [2]);
    let file = rig.disk.file(&rig.config.express_path()).unwrap();
    assert_eq!(Vec::from_iter(file.into_iter().step_by(BLOCK_BYTES).take(4)), [1, 1, 2, 2]);
    assert_eq!(count(&rig.recover().unwrap(), 2), 12);
}

#[test]
fn the_file_is_set_aside_if_the_end_of_the_journal_is_lost() {
    let (rig, bulk) = beside_bulk();
    let whole = rig.disk.file(&bulk.path).unwrap();
    rig.change(&bulk.path, |bytes| bytes.truncate(bulk.offset as usize));
    assert!(rig.recover().unwrap().recovered.suspects.is_suspect(GroupId(2)));
    rig.disk.set_file(&bulk.path, whole);
    let path = rig.config.express_path();
    rig.disk.rename(&format!("{path}.unused"), &path).unwrap();
    assert_eq!(count(&rig.recover().unwrap(), 2), 2);
}

proptest! {
    #![proptest_config(cases(200))]

    #[test]
    fn each_group_recovers_a_prefix_with_everything_confirmed(
        steps in prop::collection::vec((0..16_u8, 0..3_usize), 1..150),
    ) {
        let mut rig = Rig::new(JournalKind::Synced);
        let mut logs: [Vec<Bytes>; 3] = Default::default();
        let mut confirmed = [0; 3];
        for (seed, (step, group)) in (0..).zip(steps) {
            rig.writer.express.set_small_bytes(Some(SMALL));
            match step {
                0..7 => {
                    let body = Bytes::from(body(seed, if group == 0 { BULK } else { 900 }));
                    logs[group].push(body.clone());
                    rig.writer.append(draft(group as u64, body)).unwrap();
                }
                7..10 if rig.writer.pending_bytes() > 0 => _ = rig.write(),
                15 => {
                    let found;
                    (rig, found) = rig.restart();
                    prop_assert_eq!(&found.recovered.damages, &[]);
                    for (group, log) in logs.iter_mut().enumerate() {
                        let own = found.records.iter().filter(|record| record.group.0 == group as u64);
                        let own = Vec::from_iter(own.map(|record| record.body.clone()));
                        prop_assert!(log.starts_with(&own) && own.len() >= confirmed[group]);
                        confirmed[group] = own.len();
                        *log = own;
                    }
                }
                _ => copy(&mut rig).into_iter().for_each(|group| confirmed[group as usize] = logs[group as usize].len()),
            }
        }
    }
}
