//! Large batches under kills.

use super::load::Load;
use crate::support::{Scratch, wait_until};

const SETTINGS: &[(&str, &str)] = &[("LOCKGATE_SHARDS_COUNT", "1")];

#[test]
fn acknowledged_large_batches_outlive_kills_under_load() {
    let scratch = Scratch::new();
    let mut broker = scratch.broker_with(SETTINGS);
    scratch.run(&broker, &["topic", "create", "t", "--set", "segment_bytes=8MiB"]);
    let load = Load::begin(&scratch, &broker, 20_000, 1_000_000);
    for _ in 0..4 {
        let before = load.acknowledged();
        wait_until("large batches are acknowledged", || load.acknowledged() > before + 100);
        broker.kill();
        broker = broker.start_again(&scratch);
        // The log has it when the broker is ready, the metric only some time after.
        assert!(!broker.log().contains("partition 1-0 failed"), "{}", broker.log());
    }
    load.end(&scratch, &broker);
    assert!(!broker.log().contains("is damaged"), "{}", broker.log());
}
