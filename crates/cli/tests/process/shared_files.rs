//! Logs whose batches stay in shared journal files: after a kill, for the storage tools, and when they are evacuated.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::support::{Scratch, wait_until};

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

#[test]
fn shared_batches_survive_a_kill_a_deleted_neighbour_and_their_evacuation() {
    let scratch = Scratch::new();
    let mut broker = scratch.broker_with(&settings("always"));
    let input: String = (0..LINES).map(|number| format!("{number}:{}\n", "x".repeat(8_000))).collect();
    fs::write(scratch.file("input"), &input).unwrap();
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
