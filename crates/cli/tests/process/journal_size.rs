//! Journals take space on demand and fit the volume.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::process::Signal;

use super::publisher::Publisher;
use crate::support::mount::Mount;
use crate::support::{Scratch, launch_with_defaults, may_mount, wait_until};

const MIB: u64 = 1 << 20;

fn disk_usage(path: &Path) -> u64 {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    fs::metadata(path).map_or(0, |metadata| metadata.blocks() * 512)
        + entries.map(|entry| disk_usage(&entry.path())).sum::<u64>()
}

#[test]
fn an_empty_broker_takes_at_most_8_mib_per_shard_however_often_it_restarts() {
    let scratch = Scratch::new();
    let mut broker = launch_with_defaults(&scratch, &[("LOCKGATE_SHARDS_COUNT", "2")]);
    for signal in [Signal::TERM, Signal::KILL, Signal::TERM, Signal::KILL, Signal::TERM, Signal::TERM] {
        broker.signal(signal);
        wait_until("the broker exits", || broker.ended().is_some());
        broker = broker.start_again(&scratch);
        let usage = || ["data", "data/ballast"].map(|path| disk_usage(&scratch.file(path)));
        wait_until(
            "the previous start's files are gone",
            || matches!(usage(), [all, ballast] if all <= 9 * MIB + ballast && ballast <= 9 * MIB),
        );
    }
}

#[test]
fn a_topic_with_a_small_retention_never_fills_a_small_volume() {
    if !may_mount("a broker on a small volume") {
        return;
    }
    let scratch = Scratch::new();
    let _volume = Mount::new(&scratch.file("data"), 256 * MIB);
    let broker = launch_with_defaults(&scratch, &[("LOCKGATE_SHARDS_COUNT", "2")]);
    assert!(broker.log().contains("journal.max_bytes = \"32MiB\""), "{}", broker.log());
    let mut publisher =
        Publisher::with(&scratch, &broker, &["--set", "retention_bytes=8MiB", "--set", "segment_bytes=4MiB"]);
    for _ in 0..3_000 {
        wait_until("the publish is accepted", || publisher.publish(100_000).is_ok());
    }
    assert!(!broker.log().contains("cannot create the next journal file"), "{}", broker.log());
}

#[test]
fn journals_that_have_filled_the_volume_give_their_files_back() {
    if !may_mount("a broker on a small volume") {
        return;
    }
    let scratch = Scratch::new();
    let _volume = Mount::new(&scratch.file("data"), 96 * MIB);
    let broker = scratch.broker_with(&[("LOCKGATE_SHARDS_COUNT", "1"), ("LOCKGATE_JOURNAL_MAX_BYTES", "1GiB")]);
    let mut publisher =
        Publisher::with(&scratch, &broker, &["--set", "retention_bytes=2MiB", "--set", "segment_bytes=1MiB"]);
    for _ in 0..2_000 {
        wait_until("the publish is accepted", || publisher.publish(100_000).is_ok());
    }
}

#[test]
fn the_smallest_journal_needs_no_second_setting() {
    let scratch = Scratch::new();
    let output = scratch.command(&["config", "check"]).env("LOCKGATE_JOURNAL_MAX_BYTES", "32MiB").output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_standalone_broker_reports_its_disk_use() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    wait_until("it has measured its disk", || {
        let node: serde_json::Value = serde_json::from_str(&broker.get("/v1/nodes/1").1).unwrap();
        node["disk_capacity_bytes"].as_u64() > Some(0) && node["replica_bytes"].is_u64()
    });
}
