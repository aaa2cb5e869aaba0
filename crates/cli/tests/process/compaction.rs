//! Compaction and deduplication on a real disk, with their metrics.

use std::fs;

use crate::support::{Broker, Scratch, wait_until};

fn run(scratch: &Scratch, broker: &Broker, line: &str) -> String {
    scratch.run(broker, &line.split(' ').collect::<Vec<_>>())
}

#[test]
fn a_failed_compaction_is_reported_and_readers_cross_the_gaps_of_the_next() {
    let scratch = Scratch::new();
    let mut broker = scratch.broker();
    run(&scratch, &broker, "topic create t");
    for lines in ["a:1\n", "a:2\nb:1\nc:1\n", "a:3\nc:2\n"] {
        fs::write(scratch.file("input"), lines).unwrap();
        run(&scratch, &broker, "produce t -K : --file input");
    }
    let partition = fs::read_dir(scratch.file("data/partitions")).unwrap().next().unwrap().unwrap().path();
    let obstacle = partition.join(format!("{:020}.log.new", 0));
    fs::create_dir(&obstacle).unwrap();
    run(&scratch, &broker, "topic alter t --set cleanup=compact --set min_dirty_ratio=0 --set segment_ms=1s");
    wait_until("a failure is counted", || broker.metric_sum("lockgate_compaction_failures_total") > 0.0);
    wait_until("it is logged", || broker.log().contains("cannot be compacted"));

    broker.kill();
    fs::remove_dir(obstacle).unwrap();
    let broker = broker.start_again(&scratch);
    wait_until("only the last values remain", || run(&scratch, &broker, "consume t -K :") == "b:1\na:3\nc:2\n");
    assert_eq!(run(&scratch, &broker, "consume t --group g"), "1\n3\n2\n");
    for metric in ["lockgate_compactions_total", "lockgate_compaction_freed_bytes_total"] {
        wait_until(metric, || broker.metric_sum(metric) > 0.0);
    }
}

#[test]
fn repeats_and_forgotten_ids_are_counted() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    run(&scratch, &broker, "topic create t --set dedup_max_ids=1");
    fs::write(scratch.file("input"), "x\n").unwrap();
    for id in ["a", "a", "b"] {
        run(&scratch, &broker, &format!("produce t --file input --dedup-id {id}"));
    }
    for metric in ["lockgate_dedup_repeats_total", "lockgate_dedup_evictions_total"] {
        wait_until(metric, || broker.metric_sum(metric) == 1.0);
    }
}
