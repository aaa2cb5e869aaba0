//! The last writes of a journal file that was used before: behind them stand whole writes of the file's earlier life, with
//! good checksums, and nothing of that ever counts.

use std::fs;

use super::journal::{JournalFile, SECTOR_BYTES};
use super::node::{End, Node, stop};
use crate::support::wait_until;

/// Few and small files, and nothing past them: they are soon used again.
const FEW_FILES: &[(&str, &str)] = &[
    ("LOCKGATE_SHARDS_COUNT", "1"),
    ("LOCKGATE_JOURNAL_FILE_BYTES", "8MiB"),
    ("LOCKGATE_JOURNAL_MAX_BYTES", "32MiB"),
    ("LOCKGATE_JOURNAL_EXTERNAL_MIN_BYTES", "64MiB"),
];

/// The same with a bound at which no file goes that is looked at.
const MANY_FILES: &[(&str, &str)] = &[
    ("LOCKGATE_SHARDS_COUNT", "1"),
    ("LOCKGATE_JOURNAL_FILE_BYTES", "8MiB"),
    ("LOCKGATE_JOURNAL_EXTERNAL_MIN_BYTES", "64MiB"),
];

const MIB: usize = 1024 * 1024;

fn count_of_files(node: &Node) -> usize {
    let names = fs::read_dir(node.data().join("shards/0/journal")).unwrap().map(|entry| entry.unwrap().file_name());
    names.filter(|name| name.to_str().unwrap().ends_with(".journal")).count()
}

/// A killed node whose topic `t` got these records in a file that was used before, which is the newest.
fn node_with(records: &[&str]) -> (Node, JournalFile) {
    let node = Node::with_topic(FEW_FILES, &[], &[&[]], End::Stopped);
    let mut broker = node.scratch.broker_with(FEW_FILES);
    node.scratch.run(&broker, &["topic", "create", "other"]);
    let fill = |mib: usize| {
        fs::write(node.scratch.file("filler"), format!("{}\n", "x".repeat(1023)).repeat(mib * MIB / 1024)).unwrap();
        node.scratch.run(&broker, &["produce", "other", "--file", "filler", "--batch-bytes", "65536"]);
    };
    fill(16);
    // By small steps, so that what comes then has room in the same file.
    for steps in 0.. {
        // At half of the bound the older ones go: then nothing goes while it is looked at.
        wait_until("only the newest file is left", || count_of_files(&node) == 1);
        // The first file that comes again was hardly filled in its earlier life.
        let newest = node.journal().pop().unwrap();
        let is_filled = newest.bytes(5 * MIB as u64, 4096).iter().any(|byte| *byte != 0);
        if newest.earlier_bytes() > 3 * MIB as u64 && is_filled {
            break;
        }
        assert!(steps < 60, "no file is used again");
        fill(1);
    }
    for record in records {
        node.produce(&broker, record);
        node.wait_for_the_mark();
    }
    broker.kill();
    let file = node.journal().pop().unwrap();
    assert!(file.earlier_bytes() > 0 && file.entries_of_partitions().len() > records.len(), "{}", file.name);
    (node.with_settings(MANY_FILES), file)
}

/// Where the last record is, once the mark behind it never came: there the file is as in its earlier life.
fn last_entry_unmarked(file: &JournalFile) -> (u64, u64) {
    let (offset, bytes) = *file.entries().last().unwrap();
    let mark = file.writes().last().unwrap();
    let (at, len) = super::journal::place(mark);
    assert_eq!((mark["what"].as_str(), at), (Some("mark"), offset + bytes));
    let earlier = file.bytes(at + len, len);
    assert!(earlier.iter().any(|byte| *byte != 0), "something of the earlier life is behind it");
    file.overwrite(at, &earlier);
    (offset, bytes)
}

/// A start that finds topic `t` with these records, and serves. Gives its log.
fn goes_on_with(node: &Node, records: &[&str]) -> super::node::Start {
    let mut start = node.start();
    let broker = start.broker.take().unwrap_or_else(|| panic!("the start was refused:\n{}", start.log));
    let found = node.scratch.run(&broker, &["consume", "t"]);
    assert!(found.lines().eq(records.iter().copied()), "{:.100}\n{}", found, start.log);
    stop(broker);
    start
}

#[test]
fn a_torn_last_write_in_a_file_that_was_used_before_is_cut_for_good_and_the_log_goes_on() {
    let long = "b".repeat(20_000);
    let (node, file) = node_with(&["a", &long]);
    let (offset, bytes) = last_entry_unmarked(&file);
    assert!(bytes >= 5 * 4096, "the write spans blocks: {bytes}");
    // What never arrived is what was there before: of the earlier life, not zeros.
    let behind = file.bytes(offset + bytes, SECTOR_BYTES);
    file.overwrite(offset + 5 * SECTOR_BYTES, &behind);
    // Not how much: what an earlier life has left behind it is no part of it.
    let (what, place) = (format!("{}: truncated ", file.name), format!(" bytes at offset {offset}: "));
    let start = node.start();
    start.warned_of(&[&what, &place]);
    assert!(start.log.contains("ended_cleanly=false"), "{}", start.log);
    let broker = start.broker.unwrap();
    assert_eq!(node.scratch.run(&broker, &["consume", "t"]), "a\n");
    node.produce(&broker, "b again");
    stop(broker);
    for _ in 0..2 {
        goes_on_with(&node, &["a", "b again"]).warned_of_nothing();
    }
}

#[test]
fn a_last_write_that_never_came_to_a_file_that_was_used_before_leaves_nothing_to_cut_and_nothing_of_earlier() {
    let (node, file) = node_with(&["a", "b"]);
    let (offset, bytes) = last_entry_unmarked(&file);
    let earlier = file.bytes(offset + bytes + 4096, bytes);
    assert!(earlier.iter().any(|byte| *byte != 0));
    file.overwrite(offset, &earlier);
    goes_on_with(&node, &["a"]).warned_of_nothing();
    goes_on_with(&node, &["a"]).warned_of_nothing();
}

#[test]
fn damage_in_the_middle_of_a_file_that_was_used_before_refuses_whom_it_concerns_and_costs_nobody_else() {
    let (node, file) = node_with(&["a", "b", "c"]);
    let entries = file.entries_of_partitions();
    let b = entries[entries.len() - 2];
    file.flip(b + 200);
    let damaged = format!("{} is damaged at offset {b}: ", file.name);
    // The catalog is in the same journal, and nothing says yet that it lost nothing.
    node.is_refused(&[&damaged, "Durable records ", " are lost", "Keep the files as they are"]);
    file.flip(b + 200);
    goes_on_with(&node, &["a", "b", "c"]).warned_of_nothing();
    // Now the catalog has a later record.
    file.flip(b + 200);
    for _ in 0..2 {
        node.goes_on_without_the_partition(&["records of its group", &damaged, "delete the topic"]);
    }
    file.flip(b + 200);
    goes_on_with(&node, &["a", "b", "c"]);
}
