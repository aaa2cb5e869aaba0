//! A new leader delivers before it has read long runs of delayed messages.

use lockgate_wire::queue::header;

use super::*;

const RUN: usize = 10_000;
const HOUR_MS: u64 = 3_600_000;

fn publish_run(q: &mut Queue, delay_ms: u64) {
    let delayed = vec![with_header(record("later"), header::DELAY, delay_ms); RUN / 10];
    for _ in 0..10 {
        q.publish_records(&delayed).unwrap();
        q.advance(10);
    }
}

#[test]
fn a_new_message_does_not_wait_for_the_delayed_ones_to_be_read() {
    // Each batch extends the logged run.
    let brokers = Brokers::with(Layout::Standalone, |config| config.limits.delayed_run_min = RUN as u64 / 10);
    let mut q = Queue::on(brokers, TopicKind::Queue, &[]);
    publish_run(&mut q, HOUR_MS);
    q.advance(45_000);
    q.brokers.cluster.node(0).hold_reads = true;
    // The group forgets its index, as a new leader has none.
    q.alter(&[("message_ttl_ms", "24h")]).unwrap();
    let mut worker = q.worker(10);
    q.publish(&["now"]);
    assert_eq!(values(&q.drain(&mut worker)), ["now"]);
    let described = q.describe();
    assert_eq!((described.delayed, described.next_due_ms, described.oldest_age_ms), (RUN as u64, None, None));
    assert!(described.waiting.iter().any(|reason| reason.contains("more may be due")), "{described:?}");
    q.brokers.cluster.node(0).release();
    let described = q.until(|described| described.next_due_ms.is_some());
    assert!(described.oldest_age_ms >= Some(40_000), "{described:?}");
}

#[test]
fn messages_without_a_delay_keep_their_order_around_runs() {
    for layout in [Layout::Standalone, Layout::Direct] {
        let mut q = Queue::new(layout, &[]);
        for value in ["a", "b"] {
            publish_run(&mut q, HOUR_MS);
            q.publish(&[value]);
        }
        q.advance(2_000);
        q.brokers.restart_gracefully();
        q.publish(&["c"]);
        let mut worker = q.worker(10);
        assert_eq!((values(&q.drain(&mut worker)), q.counts()), (vec!["a", "b", "c"], [0, 2 * RUN as u64, 0, 0, 0]));
    }
}

#[test]
fn every_message_of_a_run_is_delivered_once_after_a_failover() {
    let mut q = Queue::new(Layout::Direct, &[]);
    publish_run(&mut q, 30_000);
    q.advance(2_000);
    q.discard(&[5], false);
    q.fail_over();
    assert_eq!(q.counts(), [0, RUN as u64 - 1, 0, 0, 0]);
    q.advance(30_000);
    let mut worker = q.worker(2 * RUN as u32);
    let offsets = Vec::from_iter(q.drain(&mut worker).iter().map(|message| message.offset));
    assert_eq!(offsets, Vec::from_iter((0..RUN as u64).filter(|offset| *offset != 5)));
}

#[test]
fn a_purge_includes_due_messages_that_were_not_read_yet() {
    let mut q = Queue::standalone(&[]);
    publish_run(&mut q, 10_000);
    q.advance(2_000);
    q.brokers.crash_all(20_000);
    let purge = proto::Discard { ready: true, ..q.discard_request(&[], false) };
    assert_eq!(q.call::<_, proto::DiscardOk>(&purge).unwrap().discarded, RUN as u64);
}
