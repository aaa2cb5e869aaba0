//! Whatever is damaged of one replica in three, no record is lost, and the replica has all of them again.

use std::collections::BTreeMap;

use lockgate_engine::{Input, ScrubSettings};
use lockgate_engine_testkit::{Cluster, FaultyDisk, Rig, member};
use lockgate_wire::proto;
use lockgate_wire::replication::{Envelope, Message};

use crate::bounded_replicas::{fill_replicated, replicated_with};

const BLOCK_BYTES: usize = 4096;
const VALUES: usize = 30;

/// Kinds of files, by what their paths contain.
const JOURNAL: &str = "/journal/";
const SEGMENT: &str = ".log";
const INDEX: &str = ".index";
const CHECKPOINT: &str = "-0/state.";
const CATALOG: &str = "metadata/state.";

/// What happens to a file at a place.
type Damage = fn(&mut Vec<u8>, usize);

const FLIPPED_BIT: Damage = |file, at| file[at] ^= 0x10;
const TRUNCATION: Damage = |file, at| file.truncate(at);
/// What was written there never reached the device.
const STALE_BLOCK: Damage = |file, at| {
    let begin = at / BLOCK_BYTES * BLOCK_BYTES;
    let end = file.len().min(begin + BLOCK_BYTES);
    file[begin..end].fill(0);
};
/// The same in a log, of which the block had a part before: it lacks the last frame that begins ahead of the place.
const STALE_BLOCK_OF_FRAMES: Damage = |file, at| {
    let magic = file[..at].windows(3).rposition(|bytes| bytes == b"LGF").expect("a frame begins before it");
    let begin = magic - 4;
    let end = file.len().min(begin.next_multiple_of(BLOCK_BYTES));
    file[begin..end].fill(0);
};
/// The same in a journal, of which the block has an older write with checksums that are right: the one behind the file's header.
const STALE_BLOCK_OF_A_WRITE: Damage =
    |file, at| file.copy_within(BLOCK_BYTES..2 * BLOCK_BYTES, at / BLOCK_BYTES * BLOCK_BYTES);

/// Three nodes that find damage soon, with sealed segments; the third one has a checkpoint too.
fn filled() -> Rig {
    let configs = (0..3).map(|number| {
        let mut config = member(number, 3, 1);
        config.scrub = ScrubSettings { bytes_per_second: 8 << 20, every_ms: 1_000 };
        config.limits.tail_bytes_per_shard = 0;
        // The kinds of damage assume frames without padding.
        config.journal.external_min_bytes = u64::MAX;
        config.limits.seal_after_ms = 100;
        config
    });
    let mut cluster = Cluster::of(configs.collect());
    cluster.until(|cluster| cluster.nodes.iter().flatten().all(|node| node.ready == 1));
    let mut rig = Rig::new(cluster, 1);
    let set = [("segment_bytes".to_owned(), "1MiB".to_owned())].into();
    let alter = proto::AlterTopic { name: "orders".into(), set, ..Default::default() };
    let _: proto::AlterTopicOk = rig.cluster.ask(0, rig.connections[0], &alter, bytes::Bytes::new()).unwrap();
    let publish = |rig: &mut Rig, number| rig.publish(0, 0, &format!("{number:03}{}", "x".repeat(100_000)));
    (1..VALUES).for_each(|number| publish(&mut rig, number));
    rig.cluster.advance(3_000);
    rig.cluster.node(2).input(0, Input::Stop);
    rig.cluster.until(|cluster| cluster.node(2).stopped == 1);
    rig.cluster.kill(2);
    rig.restart(2);
    rig.wait_for_sync(0);
    // Its leader has heard of it, and sends what is new at once.
    publish(&mut rig, VALUES);
    rig.cluster.advance(3_000);
    rig
}

/// The first file of a kind that has changed, if any has, and the last byte that did; else the middle of the first one.
fn place(kind: &str, earlier: &FaultyDisk, now: &FaultyDisk) -> (String, usize) {
    let files: BTreeMap<String, _> =
        now.files(kind).into_iter().map(|path| (path.clone(), now.memory.file(&path).unwrap())).collect();
    let changed = files.iter().filter(|(path, _)| !path.contains("free-")).find_map(|(path, bytes)| {
        let old = earlier.memory.file(path).unwrap_or_default();
        Some((path.clone(), (0..bytes.len()).rfind(|at| bytes[*at] != 0 && old.get(*at) != Some(&bytes[*at]))?))
    });
    changed.unwrap_or_else(|| {
        // Only the newest checkpoint is read.
        let is_checkpoint = [CHECKPOINT, CATALOG].contains(&kind);
        let chosen = if is_checkpoint { files.last_key_value() } else { files.first_key_value() };
        let (path, bytes) = chosen.expect("there is one");
        (path.clone(), bytes.len() / 2)
    })
}

/// Whatever is damaged, the replica has every record again, and its files are whole.
fn repairs_itself(kind: &str, damage: Damage) {
    let mut rig = filled();
    let earlier = rig.cluster.node(2).disk.copy();
    rig.publish(0, 0, "more");
    let (path, at) = place(kind, &earlier, &rig.cluster.node(2).disk);
    // Something that says that it was synced.
    rig.cluster.advance(1_000);
    rig.cluster.kill(2);
    let (disk, _) = rig.cluster.down(2);
    let whole = disk.memory.file(&path).unwrap();
    let mut bytes = whole.clone();
    damage(&mut bytes, at);
    assert!(bytes != whole, "nothing is damaged");
    disk.memory.set_file(&path, bytes);
    rig.restart(2);

    rig.cluster.advance(10_000);
    rig.wait_for_sync(0);
    let logs = &rig.cluster.node(2).logs;
    assert!(logs.iter().any(|line| line.contains(&path)), "it went unseen: {logs:#?}");
    let records = rig.read_from(2, 0);
    let expected = (1..=VALUES).map(|number| format!("{number:03}")).chain(["mor".into(), "las".into()]);
    assert!(records.iter().map(|value| &value[..3]).eq(expected));

    // Neither the next start nor a scrub complains. Only of a journal's file they may, until nobody needs it.
    rig.cluster.stop(2);
    rig.restart(2);
    rig.cluster.advance(5_000);
    let logs = &rig.cluster.node(2).logs;
    let is_named = |line: &String| kind != JOURNAL && line.contains(&path);
    let complains = |line: &String| is_named(line) || line.contains("is being rebuilt") || line.contains("failed");
    assert!(!logs.iter().any(complains), "{path} is not whole: {logs:#?}");
}

#[test]
fn a_flipped_bit_in_a_journal_is_mended_and_no_record_is_lost() {
    repairs_itself(JOURNAL, FLIPPED_BIT);
}

#[test]
fn a_flipped_bit_in_a_segment_is_mended_and_no_record_is_lost() {
    repairs_itself(SEGMENT, FLIPPED_BIT);
}

#[test]
fn a_flipped_bit_in_an_index_is_mended_and_no_record_is_lost() {
    repairs_itself(INDEX, FLIPPED_BIT);
}

#[test]
fn a_flipped_bit_in_a_checkpoint_is_mended_and_no_record_is_lost() {
    repairs_itself(CHECKPOINT, FLIPPED_BIT);
}

#[test]
fn a_flipped_bit_in_the_catalog_is_mended_and_no_record_is_lost() {
    repairs_itself(CATALOG, FLIPPED_BIT);
}

#[test]
fn a_truncation_of_a_journal_is_mended_and_no_record_is_lost() {
    repairs_itself(JOURNAL, TRUNCATION);
}

#[test]
fn a_truncation_of_a_segment_is_mended_and_no_record_is_lost() {
    repairs_itself(SEGMENT, TRUNCATION);
}

#[test]
fn a_truncation_of_an_index_is_mended_and_no_record_is_lost() {
    repairs_itself(INDEX, TRUNCATION);
}

#[test]
fn a_truncation_of_a_checkpoint_is_mended_and_no_record_is_lost() {
    repairs_itself(CHECKPOINT, TRUNCATION);
}

#[test]
fn a_truncation_of_the_catalog_is_mended_and_no_record_is_lost() {
    repairs_itself(CATALOG, TRUNCATION);
}

#[test]
fn a_stale_block_in_a_journal_is_mended_and_no_record_is_lost() {
    repairs_itself(JOURNAL, STALE_BLOCK);
}

#[test]
fn a_stale_block_in_a_segment_is_mended_and_no_record_is_lost() {
    repairs_itself(SEGMENT, STALE_BLOCK_OF_FRAMES);
}

#[test]
fn a_stale_block_in_an_index_is_mended_and_no_record_is_lost() {
    repairs_itself(INDEX, STALE_BLOCK);
}

#[test]
fn a_stale_block_in_a_checkpoint_is_mended_and_no_record_is_lost() {
    repairs_itself(CHECKPOINT, STALE_BLOCK);
}

#[test]
fn a_stale_block_in_the_catalog_is_mended_and_no_record_is_lost() {
    repairs_itself(CATALOG, STALE_BLOCK);
}

#[test]
fn a_stale_block_with_an_older_write_in_a_journal_is_mended_and_no_record_is_lost() {
    repairs_itself(JOURNAL, STALE_BLOCK_OF_A_WRITE);
}

/// The first segment of a follower is damaged, which its journal cannot put back: it gets every record from the others.
fn repairs_a_sealed_segment(damage: Damage) {
    const RECORDS: usize = 200;
    let mut rig = replicated_with(1, |config| {
        config.scrub = ScrubSettings { bytes_per_second: 8 << 20, every_ms: 1_000 };
        config.limits.seal_after_ms = 100;
    });
    let set = [("segment_bytes".to_owned(), "1MiB".to_owned())].into();
    let alter = proto::AlterTopic { name: "orders".into(), set, ..Default::default() };
    let _: proto::AlterTopicOk = rig.cluster.ask(0, rig.connections[0], &alter, bytes::Bytes::new()).unwrap();
    fill_replicated(&mut rig, 0, 0, RECORDS);
    rig.cluster.advance(3_000);
    let leader = rig.leader(0, 0);
    let hurt = (leader + 1) % 3;
    assert!(rig.cluster.node(hurt).metrics(0).journals.synced.files_freed > 5, "more than a segment has");
    rig.cluster.kill(hurt);
    let (disk, _) = rig.cluster.down(hurt);
    let path = disk.files(INDEX).first().expect("a sealed segment").replace(INDEX, SEGMENT);
    let mut bytes = disk.memory.file(&path).unwrap();
    let middle = bytes.len() / 2;
    damage(&mut bytes, middle);
    disk.memory.set_file(&path, bytes);
    rig.restart(hurt);

    rig.wait_for(hurt, 1, "is being rebuilt here");
    rig.wait_for_sync(leader);
    let records = rig.read_from(hurt, 0);
    let expected = (0..RECORDS).map(|number| number.to_string()).chain(["last".into()]);
    assert!(records.iter().map(|value| value.trim_end_matches('.')).eq(expected), "{} records", records.len());
}

#[test]
fn a_truncation_of_a_sealed_segment_is_mended_and_no_record_is_lost() {
    repairs_a_sealed_segment(TRUNCATION);
}

#[test]
fn a_stale_block_in_a_sealed_segment_is_mended_and_no_record_is_lost() {
    repairs_a_sealed_segment(STALE_BLOCK);
}

#[test]
fn a_replica_that_took_anothers_place_is_replaced_too_when_the_journal_lost_all_of_it() {
    let mut rig = filled();
    let damage = |rig: &mut Rig, change: fn(&mut Vec<u8>)| {
        rig.cluster.kill(2);
        let (disk, _) = rig.cluster.down(2);
        let path = disk.files("/journal/").into_iter().rfind(|path| !path.contains("free-")).unwrap();
        let mut bytes = disk.memory.file(&path).unwrap();
        change(&mut bytes);
        disk.memory.set_file(&path, bytes);
        // The operator accepts the loss.
        disk.files("journal-ends/").iter().for_each(|record| disk.memory.set_file(record, Vec::new()));
        rig.restart(2);
        rig.cluster.advance(10_000);
        rig.wait_for_sync(0);
        let logs = rig.cluster.node(2).logs.iter();
        let begun: Vec<String> =
            logs.filter(|line| line.contains("is being rebuilt here, as replica")).cloned().collect();
        assert_eq!(begun.len(), 1, "{begun:?}");
        begun
    };
    let first = damage(&mut rig, |file| file.truncate(BLOCK_BYTES + 1));
    rig.publish(0, 0, "more");
    // All that the journal had of the new one is gone, and something of the one before is left.
    let second = damage(&mut rig, |file| file.clear());
    assert_ne!(first, second, "one that had confirmed records began again with nothing");
    assert_eq!(rig.read_from(2, 0).len(), VALUES + 2);
}

#[test]
fn a_replica_that_is_lost_whole_does_not_begin_again_though_the_first_view_is_older_than_its_topic() {
    let mut rig = Rig::new(Cluster::new(3, 2), 1);
    // The next start knows the catalog up to here.
    rig.cluster.stop(2);
    rig.restart(2);
    rig.topic = rig.cluster.create_topic(0, rig.connections[0], "later", 4);
    rig.cluster.advance(2_000);
    rig.cluster.kill(2);
    let (disk, _) = rig.cluster.down(2);
    let path = disk.files("shards/1/journal/").into_iter().find(|path| !path.contains("free-")).unwrap();
    let mut bytes = disk.memory.file(&path).unwrap();
    bytes.truncate(BLOCK_BYTES + 1);
    disk.memory.set_file(&path, bytes);
    // It goes by what it knows to be committed, until the others tell it more.
    [0, 1].into_iter().for_each(|other| rig.cluster.cut(2, other));
    rig.cluster.restart(2);
    rig.cluster.advance(1_000);
    rig.cluster.heal();
    rig.cluster.advance(10_000);
    rig.wait_for_sync(0);
    let logs = &rig.cluster.node(2).logs;
    let lines = |words: &str| logs.iter().filter(|line| line.contains(words)).count();
    let lost = lines("no longer contains it");
    let replaced = lines("is being rebuilt here, as replica");
    assert!(lost > 0 && lost == replaced, "{logs:#?}");
}

/// Gives the first record of an entry the offset after its own.
pub(crate) fn misplace(envelope: &mut Envelope) -> bool {
    let Message::Append { entries, .. } = &mut envelope.message else { return false };
    // The kind of entry, then the first record's offset; entries of the catalog have nothing there.
    let Some(entry) = entries.iter_mut().find(|entry| entry.context.len() > 1) else { return false };
    let mut context = entry.context.to_vec();
    context[1] += 1;
    entry.context = context.into();
    true
}

#[test]
fn a_record_whose_offset_does_not_fit_the_log_ends_that_replica_and_no_other() {
    let mut rig = Rig::new(Cluster::new(3, 1), 1);
    rig.publish(0, 0, "a");
    let leader = rig.leader(0, 0);
    let hurt = (leader + 1) % 3;
    rig.cluster.change_on_the_way(leader, Some(hurt), misplace);
    rig.publish(leader, 0, "b");
    rig.publish(leader, 0, "c");
    rig.wait_for(hurt, 1, "does not fit the log: it starts at offset 2, but the log ends at 1");
    rig.publish(leader, 0, "d");
    // It is replaced by one that takes in what the others have.
    rig.wait_for(hurt, 1, "is being rebuilt here");
    rig.wait_for_sync(leader);
    assert_eq!(rig.read_from(hurt, 0), ["a", "b", "c", "d", "last"]);
}
