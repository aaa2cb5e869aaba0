//! Rotating and retiring the backup key, with a tiered stream.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use super::cluster::{Recipe, SHOP, procedure};
use crate::support::{Scratch, hooks, wait_until};

const MIB: u64 = 1 << 20;
/// Their random values take about 12 MiB.
const RECORDS: usize = 12 * 1024;

/// The disk space of all partitions' files.
fn local_bytes(node: &Scratch) -> u64 {
    let partitions = fs::read_dir(node.file("data/partitions")).unwrap().flatten();
    let files = partitions.filter_map(|partition| fs::read_dir(partition.path()).ok()).flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|metadata| metadata.blocks() * 512).sum()
}

/// Creates the stream `events` from the file `input`, and returns a backup point once most records are only in the store.
fn create_tiered_stream(recipe: &Recipe) -> String {
    recipe.run("lockgate user grant shop 'publish:topic:events*' 'subscribe:topic:events*'");
    recipe.run("lockgate topic create events --partitions 1 --set segment_bytes=1MiB --set local_retention_bytes=1MiB");
    hooks::barrier(&recipe.brokers);
    recipe.run(&format!("head -c {} /dev/urandom | base64 -w 1024 > input", RECORDS * 768));
    recipe.run(&format!("lockgate produce events --file input {SHOP}"));
    let point = recipe.run("lockgate backup create --timeout 2m");
    hooks::barrier(&recipe.brokers);
    for (broker, node) in recipe.brokers.iter().zip(&recipe.nodes) {
        hooks::flush(broker);
        wait_until("most records are evicted", || local_bytes(node) < 6 * MIB);
    }
    point.trim().to_owned()
}

#[track_caller]
fn check_records(recipe: &Recipe, topic: &str) {
    recipe.run(&format!("lockgate consume {topic} {SHOP} | cmp - input"));
}

/// The brokers have just restarted, so they have no object in their caches.
#[track_caller]
fn check_remote_records(recipe: &Recipe) {
    check_records(recipe, "events");
    wait_until("the records came from the store", || {
        let brokers = recipe.brokers.iter();
        brokers.map(|broker| broker.metric_sum("lockgate_object_store_downloaded_bytes_total")).sum::<f64>() > 4e6
    });
}

#[test]
fn backups_and_tiered_records_outlive_a_key_rotation() {
    let mut recipe = Recipe::start_with_store();
    let point = create_tiered_stream(&recipe);
    for step in procedure::<2>("Rotating the backup key") {
        recipe.run(&step);
        recipe.roll_out("backup.key", "backup.key");
    }
    check_remote_records(&recipe);
    recipe.run(&format!("lockgate backup restore --topic events --as events-before --point {point}"));
    check_records(&recipe, "events-before");

    let [upload, remove, verify] = procedure("Retiring the old key");
    recipe.run(&upload);
    let (archive, _) = point.split_once('-').unwrap();
    recipe.run(&format!("rm -r store/{archive} store/points/{archive}-*"));
    recipe.run(&remove);
    recipe.roll_out("backup.key", "backup.key");
    check_remote_records(&recipe);
    recipe.run(&verify);
    recipe.check_intact();
}
