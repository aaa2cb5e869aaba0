//! Large batches, and the small records that overtake them, under kills.

use super::load::Load;
use crate::support::{Scratch, wait_until};

const SETTINGS: &[(&str, &str)] = &[("LOCKGATE_SHARDS_COUNT", "1"), ("LOCKGATE_JOURNAL_SHARING", "always")];

#[test]
fn acknowledged_large_batches_outlive_kills_under_load() {
    let scratch = Scratch::new();
    let mut broker = scratch.broker_with(SETTINGS);
    scratch.run(&broker, &["topic", "create", "t", "--set", "segment_bytes=8MiB"]);
    scratch.run(&broker, &["topic", "create", "small", "--partitions", "1"]);
    std::fs::write(scratch.file("small"), "a\n").unwrap();
    let mut small = 0;
    let load = Load::begin(&scratch, &broker, 20_000, 1_000_000);
    for _ in 0..4 {
        let before = load.acknowledged();
        wait_until("large batches are acknowledged", || load.acknowledged() > before + 100);
        wait_until("a small record overtakes them", || {
            scratch.run(&broker, &["produce", "small", "--file", "small"]);
            small += 1;
            broker.metric("lockgate_journal_express_writes_total") > 0.0
        });
        broker.kill();
        broker = broker.start_again(&scratch);
        // The log has it when the broker is ready, the metric only some time after.
        assert!(!broker.log().contains("partition 1-0 failed"), "{}", broker.log());
    }
    load.end(&scratch, &broker);
    assert_eq!(scratch.run(&broker, &["consume", "small"]).lines().count(), small);
    assert!(std::fs::read_to_string(scratch.file("data/identity")).unwrap().contains("format = 4\n"));
    assert!(!broker.log().contains("is damaged"), "{}", broker.log());
}
