//! The test hooks themselves.

use std::fs;

use crate::support::members::Members;
use crate::support::{Scratch, hooks};

#[test]
fn a_barrier_and_a_flush_leave_sealed_segments_on_every_replica() {
    let members = Members::of(3);
    members.run("topic create t --set segment_bytes=1MiB");
    for _ in 0..25 {
        // Larger batches would be sealed without a delay.
        members.produce("t", &"x".repeat(100_000));
    }
    members.barrier();
    for member in members.nodes.values() {
        hooks::flush(&member.broker);
        let count = |extension: &str| {
            let files = fs::read_dir(member.scratch.file("data/partitions/1-0")).unwrap();
            files.filter(|file| file.as_ref().unwrap().path().extension() == Some(extension.as_ref())).count()
        };
        assert_eq!((count("log"), count("index")), (3, 2));
    }
}

#[test]
fn the_routes_exist_only_on_request() {
    let scratch = Scratch::new();
    assert_eq!(scratch.broker_with(&[("LOCKGATE_TEST_HOOKS", "")]).get("/test/progress").0, 404);
}
