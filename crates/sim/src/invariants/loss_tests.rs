//! Tests of the losses that the invariants accept after a disaster recovery.

use lockgate_wire::PartitionId;

use super::Checker;
use crate::history::{Event, Incarnation, Losses, Observation, PlacedBatch, SettingsEvent, TopicEvent};

/// Whether it is acceptable that only the first `left` of three acknowledged records are in partition 0.
fn accepts(losses: &Losses, left: u32) -> bool {
    let (partition, mut checker) = (PartitionId::default(), Checker::default());
    let event = |observation| Event { at: 1, client: 1, incarnation: Incarnation::default(), observation };
    let placed = |batch: u32| PlacedBatch { offset: batch.into(), records: 1, batch };
    for batch in 0..3 {
        let sent = Observation::Sent { batch, partition, chain: 1, version: 0 };
        let acknowledged = Observation::Acknowledged { placed: placed(batch), partition, duplicate: false };
        let events = [sent, acknowledged].map(event);
        events.iter().flat_map(|event| losses.surviving(event)).for_each(|event| checker.observe(&event));
    }
    let batches = (0..left).map(placed).collect();
    checker.observe(&event(Observation::Audited { partition, earliest: 0, high_watermark: left.into(), batches }));
    checker.finish(2);
    checker.violation().is_none()
}

#[test]
fn records_may_be_lost_only_in_a_recovered_partition_and_from_the_reported_offset() {
    let (mut losses, partition) = (Losses::default(), PartitionId::default());
    losses.reported(partition, 2);
    assert!(accepts(&losses, 3) && !accepts(&losses, 2));
    losses.partition_recovered(partition);
    assert!(!accepts(&losses, 2));
    losses.reported(partition, 2);
    assert!(accepts(&losses, 2) && !accepts(&losses, 1));
}

#[test]
fn only_catalog_changes_after_the_recovered_version_may_be_lost() {
    let mut losses = Losses::default();
    losses.catalog_recovered(7, 100);
    let holds = |at, observation| {
        !losses.surviving(&Event { at, client: 1, incarnation: Incarnation::default(), observation }).is_empty()
    };
    let changed = |version| Observation::Settings(SettingsEvent::Changed { from: 0, version, value: 1 });
    assert!(holds(200, changed(7)) && !holds(200, changed(8)));
    let done =
        || Observation::Topic { name: "orders".into(), observation: TopicEvent::Done { operation: 1, topic: None } };
    assert!(holds(99, done()) && !holds(100, done()));
}
