//! Logs whose batches stay in shared journal files: after a kill, for the storage tools, and when they are evacuated.

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use rustix::process::Signal;

use crate::support::{Broker, Scratch, shown, wait_until};

const MIB: u64 = 1024 * 1024;
const LINES: usize = 3_000;

fn settings(sharing: &str) -> [(&str, &str); 4] {
    [
        ("LOCKGATE_SHARDS_COUNT", "1"),
        ("LOCKGATE_JOURNAL_MAX_BYTES", "32MiB"),
        ("LOCKGATE_JOURNAL_EXTERNAL_MIN_BYTES", "64MiB"),
        ("LOCKGATE_JOURNAL_SHARING", sharing),
    ]
}

fn allocated_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| allocated_bytes(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.blocks() * 512),
    }
}

fn write_input(scratch: &Scratch, lines: usize) -> String {
    let input: String = (0..lines).map(|number| format!("record{number}:{}\n", "x".repeat(8_000))).collect();
    fs::write(scratch.file("input"), &input).unwrap();
    input
}

fn stop(mut broker: Broker) {
    broker.signal(Signal::TERM);
    wait_until("it has stopped", || broker.ended().is_some());
}

/// Leaves a stopped broker whose topic `orders` has records that only shared files hold. Returns the records.
fn with_shared_records(scratch: &Scratch) -> String {
    let (broker, input) = (scratch.broker_with(&settings("always")), write_input(scratch, 4_500));
    scratch.run(&broker, &["topic", "create", "orders"]);
    scratch.run(&broker, &["produce", "orders", "--file", "input"]);
    wait_until("the journal has released a shared file", || broker.metric("lockgate_shared_file_bytes") > 0.0);
    stop(broker);
    input
}

#[test]
fn a_start_without_a_partition_keeps_its_shared_files() {
    let scratch = Scratch::new();
    let input = with_shared_records(&scratch);
    let (directory, aside) = (scratch.file("data/partitions/1-0"), scratch.file("aside"));
    fs::rename(&directory, &aside).unwrap();
    let files = || fs::read_dir(scratch.file("data/shared")).unwrap().count();
    let (before, broker) = (files(), scratch.broker_with(&settings("never")));
    wait_until("the collector has run", || broker.metric("lockgate_shared_file_bytes") > 0.0 || files() < before);
    stop(broker);
    assert_eq!(files(), before);
    // An operator who has moved the directory to another volume leaves a link.
    std::os::unix::fs::symlink(&aside, &directory).unwrap();
    let broker = scratch.broker_with(&settings("never"));
    assert!(scratch.run(&broker, &["consume", "orders"]) == input);
}

#[test]
fn deleting_a_failed_topic_frees_its_shared_files() {
    let scratch = Scratch::new();
    with_shared_records(&scratch);
    fs::remove_dir_all(scratch.file("data/partitions/1-0")).unwrap();
    let (broker, before) = (scratch.broker_with(&settings("always")), allocated_bytes(&scratch.file("data/shared")));
    scratch.run(&broker, &["topic", "delete", "orders"]);
    wait_until("a shared file is freed", || allocated_bytes(&scratch.file("data/shared")) < before);
}

#[test]
fn a_missing_shared_file_is_named() {
    let scratch = Scratch::new();
    let input = with_shared_records(&scratch);
    let files = fs::read_dir(scratch.file("data/shared")).unwrap().flatten();
    let file = files.filter(|file| file.metadata().unwrap().nlink() == 1).min_by_key(fs::DirEntry::file_name).unwrap();
    let words = format!("shared/{} is missing or incomplete, and holds records 0 to", file.file_name().display());
    fs::rename(file.path(), scratch.file("aside")).unwrap();
    let verified = scratch.command(&["storage", "verify", "--data-dir", "data"]).output().unwrap();
    assert!(String::from_utf8_lossy(&verified.stdout).contains(&words), "{}", shown(&verified));
    let broker = scratch.broker_with(&settings("always"));
    assert!(!scratch.lockgate(&broker, &["consume", "orders"]).output().unwrap().status.success());
    wait_until("the log names the file", || broker.log().contains(&words));
    stop(broker);
    fs::rename(scratch.file("aside"), file.path()).unwrap();
    assert!(scratch.run(&scratch.broker_with(&settings("always")), &["consume", "orders"]) == input);
}

#[test]
fn a_repair_names_the_records_behind_a_damaged_shared_batch() {
    let scratch = Scratch::new();
    let mut broker = scratch.broker_with(&settings("always"));
    write_input(&scratch, 300);
    scratch.run(&broker, &["topic", "create", "orders"]);
    scratch.run(&broker, &["produce", "orders", "--file", "input", "--batch-bytes", "32KiB"]);
    wait_until("the batches are shared", || allocated_bytes(&scratch.file("data/shared")) > 0);
    // The catalog needs a record after the damage.
    scratch.run(&broker, &["topic", "create", "later"]);
    broker.kill();
    for file in fs::read_dir(scratch.file("data/shards/0/journal")).unwrap().flatten() {
        if let Some(at) = fs::read(file.path()).unwrap().windows(9).position(|bytes| bytes == b"record20:") {
            fs::File::options().write(true).open(file.path()).unwrap().write_all_at(b"rot", at as u64 + 100).unwrap();
        }
    }
    let repaired = scratch.command(&["storage", "repair", "--data-dir", "data", "--yes"]).output().unwrap();
    let kept = scratch.run(&scratch.broker_with(&settings("always")), &["consume", "orders"]).lines().count();
    let words = format!("removes records {kept} to 299");
    assert!(String::from_utf8_lossy(&repaired.stdout).contains(&words), "{}", shown(&repaired));
}

#[test]
fn shared_batches_survive_a_kill_a_deleted_neighbour_and_their_evacuation() {
    let scratch = Scratch::new();
    let mut broker = scratch.broker_with(&settings("always"));
    let input = write_input(&scratch, LINES);
    for topic in ["kept", "deleted"] {
        scratch.run(&broker, &["topic", "create", topic]);
        scratch.run(&broker, &["produce", topic, "--file", "input"]);
    }
    let allocated = |directory| allocated_bytes(&scratch.file(directory));
    assert!(allocated("data/partitions") < 8 * MIB && allocated("data/shared") > 32 * MIB);
    broker.kill();
    broker = scratch.broker_with(&settings("always"));
    assert!(scratch.run(&broker, &["consume", "kept"]) == input);
    wait_until("the shared files are counted", || broker.metric("lockgate_shared_file_bytes") > 0.0);
    let before = allocated("data/shared");
    scratch.run(&broker, &["topic", "delete", "deleted"]);
    scratch.run(&broker, &["topic", "create", "later"]);
    wait_until("the dead space is counted or freed", || {
        broker.metric("lockgate_shared_file_dead_bytes") > 0.0 || allocated("data/shared") < before
    });
    broker.kill();
    broker = scratch.broker_with(&settings("never"));
    scratch.run(&broker, &["produce", "later", "--file", "input"]);
    scratch.run(&broker, &["produce", "later", "--file", "input"]);
    wait_until("no shared file is left", || allocated("data/shared") == 0);
    assert!(scratch.run(&broker, &["consume", "kept"]) == input);
}
