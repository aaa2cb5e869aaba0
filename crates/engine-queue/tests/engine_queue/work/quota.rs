//! Dead data does not keep a tenant at its quota of stored bytes.

use lockgate_wire::ErrorKind;

use super::*;

const LAYOUTS: [Layout; 2] = [Layout::Standalone, Layout::Gateway];

fn limit(q: &mut Queue, bytes: u64) {
    let tenant = proto::ChangeTenant { name: "default".into(), create: true, ..Default::default() };
    let _: proto::ChangeTenantOk = q.brokers.manage(&tenant).unwrap();
    let set = [("stored_bytes".into(), bytes)].into();
    let _: proto::ChangeQuotaOk = q
        .brokers
        .manage(&proto::ChangeQuota { tenant: "default".into(), set, remove: vec![], ..Default::default() })
        .unwrap();
}

/// Sets a quota that the topic's live data exceeds.
fn lock_out(q: &mut Queue) {
    limit(q, 1_500_000);
    q.advance(15_000);
    assert_eq!(q.publish_records(&[keyed("k")]).unwrap_err().kind, ErrorKind::QuotaExceeded);
}

fn assert_recovers(q: &mut Queue) {
    q.advance(15_000);
    q.publish_keyed(&["k"]);
}

#[test]
fn lowered_retention_bytes_free_part_of_a_segment() {
    for layout in LAYOUTS {
        let mut q = Queue::on(Brokers::new(layout), TopicKind::Stream, &[]);
        q.publish_numbers(200, 10_000);
        lock_out(&mut q);
        q.alter(&[("retention_bytes", "1MiB")]).unwrap();
        assert_recovers(&mut q);
        assert!(q.earliest() <= 95, "the last MiB stays");
    }
}

#[test]
fn tombstones_free_their_values() {
    for layout in LAYOUTS {
        let mut q = Queue::on(Brokers::new(layout), TopicKind::Stream, &[("cleanup", "compact")]);
        ["a", "b", "c", "d"].iter().for_each(|key| q.publish_keyed(&[&key.repeat(400_000)]));
        lock_out(&mut q);
        q.publish_records(&[Record { value: None, ..keyed("b") }]).unwrap();
        assert_recovers(&mut q);
    }
}

#[test]
fn settled_jobs_between_delayed_ones_are_freed() {
    for layout in LAYOUTS {
        let mut q = Queue::new(layout, &[]);
        let delayed = vec![with_header(record("later"), "lockgate-delay-ms", 45_000); 30];
        q.publish_records(&delayed).unwrap();
        q.publish_numbers(28, 60_000);
        q.publish_records(&delayed).unwrap();
        lock_out(&mut q);
        let mut worker = q.worker(100);
        assert_eq!(q.drain(&mut worker).len(), 28);
        assert_recovers(&mut q);
        q.advance(15_000);
        assert_eq!(q.drain(&mut worker).len(), 61);
    }
}

#[test]
fn a_stream_whose_retention_fits_the_quota_is_never_refused() {
    let mut q = Queue::on(Brokers::new(Layout::Standalone), TopicKind::Stream, &[("retention_ms", "2s")]);
    limit(&mut q, 4 << 20);
    for _ in 0..20 {
        q.advance(1_000);
        q.publish_numbers(30, 10_000);
    }
}

fn compactions(q: &mut Queue) -> u64 {
    q.brokers.cluster.node(0).shards.iter_mut().map(|shard| shard.metrics().logs.compactions).sum()
}

#[test]
fn a_nearly_full_tenants_queue_gets_gaps_only_on_request() {
    let mut q = Queue::standalone(&[]);
    q.publish_records(&[with_header(record("later"), "lockgate-delay-ms", 600_000)]).unwrap();
    q.publish_numbers(28, 60_000);
    limit(&mut q, 2_000_000);
    let mut worker = q.worker(100);
    assert_eq!(q.drain(&mut worker).len(), 28);
    q.advance(40_000);
    assert_eq!(compactions(&mut q), 0);
    q.alter(&[("segment_ms", "1h")]).unwrap();
    q.advance(20_000);
    assert!(compactions(&mut q) > 0);
}

#[test]
fn compaction_that_frees_little_backs_off() {
    let brokers = Brokers::with(Layout::Standalone, |config| config.limits.compaction_bytes_per_second = 100_000);
    let mut q = Queue::on(brokers, TopicKind::Stream, &[("cleanup", "compact")]);
    ["a", "b", "c", "d"].iter().for_each(|key| q.publish_keyed(&[&key.repeat(400_000)]));
    lock_out(&mut q);
    let seconds_per_pass = [(); 4].map(|()| {
        let before = compactions(&mut q);
        (1..200).find(|_| {
            q.publish_records(&[Record { value: None, ..keyed("z") }]).unwrap();
            q.advance(1_000);
            compactions(&mut q) > before
        })
    });
    // Reading the log once takes 16 s.
    assert!(seconds_per_pass[3] >= Some(58), "{seconds_per_pass:?}");
}

fn full_table(settings: &[(&str, &str)]) -> Queue {
    let mut q = Queue::on(Brokers::new(Layout::Standalone), TopicKind::Stream, settings);
    ["a", "b", "c", "d"].iter().for_each(|key| q.publish_keyed(&[&key.repeat(400_000)]));
    lock_out(&mut q);
    q
}

#[test]
fn tombstones_that_arrive_during_every_flush_free_their_values() {
    let mut q = full_table(&[("cleanup", "compact")]);
    q.brokers.cluster.node(0).hold_upkeep = true;
    for _ in 0..300 {
        q.publish_records(&[Record { value: None, ..keyed("b") }]).unwrap();
        q.brokers.cluster.node(0).release_upkeep();
        q.advance(100);
    }
    q.publish_keyed(&["k"]);
}

#[test]
fn records_too_young_to_compact_get_few_segments() {
    let mut q = full_table(&[("cleanup", "compact"), ("min_compaction_lag_ms", "1d")]);
    let segments = |q: &mut Queue| q.brokers.cluster.node(0).disk.files(".log").len();
    let before = segments(&mut q);
    for _ in 0..60 {
        q.publish_records(&[Record { value: None, ..keyed("z") }]).unwrap();
        q.advance(1_000);
    }
    assert!(segments(&mut q) <= before + 1);
}
