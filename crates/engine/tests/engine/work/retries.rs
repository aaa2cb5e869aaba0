//! Attempt counts, backoff and poison messages.

use super::*;

#[test]
fn the_backoff_doubles_up_to_its_maximum() {
    let mut q = Queue::standalone(&[("retry_backoff_ms", "1s"), ("retry_backoff_max_ms", "8s")]);
    let mut worker = q.worker(1);
    q.publish(&["a"]);
    let mut held = q.receive(&mut worker);
    for (attempt, backoff_ms) in (2..).zip([1_000, 2_000, 4_000, 8_000, 8_000, 8_000]) {
        q.settle(&worker, SettleAction::Retry, &held);
        assert_eq!(q.counts(), [0, 1, 0, 0, 0]);
        let (again, waited) = q.await_delivery(&mut worker);
        // The range allows for jitter.
        assert!((backoff_ms..=backoff_ms * 5 / 4 + 100).contains(&waited), "attempt {attempt} after {waited} ms");
        assert_eq!(attempts(&again), [(attempt, true)]);
        held = again;
    }
}

#[test]
fn a_retry_delay_replaces_the_backoff_and_holds_up_no_other_message() {
    let mut q = Queue::standalone(&[]);
    let mut worker = q.worker(1);
    q.publish(&["a", "b"]);
    let held = q.receive(&mut worker);
    q.retry_after(&worker, &held, 7_000);
    assert_eq!(values(&q.drain(&mut worker)), ["b"]);
    let (again, waited) = q.await_delivery(&mut worker);
    assert!(values(&again) == ["a"] && (6_980..7_200).contains(&waited), "{again:?} after {waited} ms");
}

#[test]
fn an_expired_lease_is_followed_by_the_backoff() {
    let mut q = Queue::standalone(&[("lease_ms", "1s"), ("retry_backoff_ms", "10s")]);
    let mut worker = q.worker(1);
    q.publish(&["a"]);
    q.receive(&mut worker);
    let (again, waited) = q.await_delivery(&mut worker);
    assert!(attempts(&again) == [(2, true)] && (10_990..14_000).contains(&waited), "{again:?} after {waited} ms");
}

#[test]
fn attempts_survive_restarts_and_a_failover() {
    type Interrupt = fn(&mut Queue);
    let interruptions: [(Layout, Interrupt); 5] = [
        (Layout::Standalone, |q| q.brokers.crash_all(0)),
        (Layout::Standalone, |q| q.brokers.restart_gracefully()),
        (Layout::Direct, |q| q.brokers.crash_all(0)),
        (Layout::Direct, Queue::fail_over),
        (Layout::Gateway, Queue::fail_over),
    ];
    for (layout, interrupt) in interruptions {
        let mut q = Queue::new(layout, &[("retry_backoff_ms", "0"), ("max_attempts", "3")]);
        let mut worker = q.worker(1);
        q.publish(&["a"]);
        for _ in 0..2 {
            let held = q.receive(&mut worker);
            q.settle(&worker, SettleAction::Retry, &held);
        }
        interrupt(&mut q);
        let mut worker = q.worker(1);
        let (last, _) = q.await_delivery(&mut worker);
        assert_eq!(attempts(&last), [(3, true)]);
        q.settle(&worker, SettleAction::Retry, &last);
        q.until(|work| work.dropped == 1);
        q.assert_drained(0);
    }
}

#[test]
fn max_attempts_of_zero_retries_without_a_limit() {
    let mut q = Queue::standalone(&[("retry_backoff_ms", "0"), ("max_attempts", "0")]);
    let mut worker = q.worker(1);
    q.publish(&["a"]);
    for attempt in 1..=300 {
        let held = q.receive(&mut worker);
        assert_eq!(attempts(&held), [(attempt, attempt > 1)]);
        q.settle(&worker, SettleAction::Retry, &held);
    }
}

#[test]
fn a_message_that_kills_its_workers_dies_without_its_neighbours() {
    for layout in Layout::ALL {
        let mut q = Queue::new(layout, &[("max_attempts", "2")]);
        q.publish(&["a", "b", "poison", "c", "d"]);
        // Each worker dies before it settles anything that was prefetched beside the poison.
        let (mut worker, mut done, mut deaths) = (q.worker(10), Vec::new(), 0);
        while q.counts() != [0; 5] {
            let (held, _) = q.await_delivery(&mut worker);
            if values(&held).contains(&"poison") {
                deaths += 1;
                q.brokers.disconnect(&worker.client);
                q.advance(GRACE_MS + 500);
                worker = q.worker(10);
            } else {
                q.ack(&worker, &held);
                done.extend(held);
            }
        }
        assert_eq!((values(&done), attempts(&done)), (vec!["a", "b", "c", "d"], vec![(1, true); 4]));
        assert_eq!((deaths, q.describe().dropped), (4, 1), "two deaths among its neighbours, and two alone");
    }
}
