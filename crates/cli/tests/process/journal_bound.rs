//! A journal at its bound: publishes are refused with the reason, reads go on, and all resumes by itself once there is room.

use std::fs;

use lockgate_wire::ErrorKind;
use lockgate_wire::error::Advice;

use super::publisher::Publisher;
use crate::support::{Broker, Scratch, wait_until};

const MIB: u64 = 1024 * 1024;
const SETTINGS: &[(&str, &str)] = &[
    ("LOCKGATE_SHARDS_COUNT", "1"),
    ("LOCKGATE_JOURNAL_MAX_BYTES", "32MiB"),
    ("LOCKGATE_JOURNAL_EXTERNAL_MIN_BYTES", "64MiB"),
];
const IN_WORDS: &str = "shard 0 rejects publishes: its synced journal is at its limit, journal.max_bytes = 33554432";

/// A node with a partition that failed and has more in the journal than is ever carried to a newer file, and with a topic
/// `t` beside it.
fn held(scratch: &Scratch) -> (Broker, Publisher) {
    let mut broker = scratch.broker_with(SETTINGS);
    scratch.run(&broker, &["topic", "create", "holds"]);
    fs::write(scratch.file("input"), format!("{}\n", "x".repeat(8_000)).repeat(500)).unwrap();
    scratch.run(&broker, &["produce", "holds", "--file", "input"]);
    broker.kill();
    fs::write(scratch.file("data/partitions/1-0/start"), "x").unwrap();
    let broker = broker.start_again(scratch);
    wait_until("the partition is refused", || broker.metric("lockgate_partitions_failed") == 1.0);
    let publisher = Publisher::new(scratch, &broker);
    (broker, publisher)
}

fn publish_until_refused(publisher: &mut Publisher) -> lockgate_wire::Error {
    let mut refusal = None;
    wait_until("a publish is refused", || {
        refusal = publisher.publish(900_000).err();
        refusal.is_some()
    });
    refusal.unwrap()
}

#[test]
fn at_the_journals_bound_publishes_get_507_reads_go_on_a_restart_serves_and_all_resumes_once_there_is_room() {
    let scratch = Scratch::new();
    let (mut broker, mut publisher) = held(&scratch);
    let refusal = publish_until_refused(&mut publisher);
    assert_eq!((refusal.kind, refusal.kind.code()), (ErrorKind::StorageFull, 507), "{refusal}");
    assert_eq!((refusal.kind.advice(), refusal.details.limit), (Advice::Retry, Some(32 * MIB)), "{refusal}");
    assert!(refusal.message.contains("journal.max_bytes = 33554432"), "{refusal}");
    assert!(publisher.acknowledged.len() >= 8, "only {} were taken", publisher.acknowledged.len());

    wait_until("the log says it", || broker.log().contains(IN_WORDS));
    wait_until("a metric tells it", || broker.metric("lockgate_journal_at_bound") == 1.0);
    wait_until("the refusal is counted", || broker.metric("lockgate_publish_refused_total") > 0.0);
    let (code, body) = broker.get("/v1/system/ready");
    assert_eq!(code, 200, "readers are served: {body}");
    assert!(body.contains(IN_WORDS) && body.contains("partition 1-0 failed"), "{body}");
    publisher.check(&scratch, &broker);
    scratch.run(&broker, &["cursor", "set", "t", "billing", "--to", "offset:7"]);
    assert_eq!(broker.metric("lockgate_disk_full"), 0.0, "it is not the disk");

    // Who kills what does not publish finds the same, and nothing less.
    for _ in 0..2 {
        broker.kill();
        broker = broker.start_again(&scratch);
        publisher = Publisher::again(&scratch, &broker, publisher.acknowledged);
        publisher.check(&scratch, &broker);
        assert_eq!(publish_until_refused(&mut publisher).kind, ErrorKind::StorageFull);
        assert!(scratch.run(&broker, &["cursor", "get", "t", "billing", "--json"]).contains(r#""offset":7,"#));
    }

    scratch.run(&broker, &["topic", "delete", "holds"]);
    // More than all files together have room for: they go and come again. So small a bound may be met now and then.
    for _ in 0..45 {
        wait_until("a publish is taken again", || match publisher.publish(900_000) {
            Ok(()) => true,
            Err(error) => {
                assert_eq!(error.kind, ErrorKind::StorageFull, "{}", broker.log());
                false
            }
        });
    }
    wait_until("it is over", || broker.metric("lockgate_journal_at_bound") == 0.0);
    wait_until("ready says so", || broker.get("/v1/system/ready").1.contains(r#""impaired":[]"#));
    broker.kill();
    let broker = broker.start_again(&scratch);
    publisher.check(&scratch, &broker);
}
