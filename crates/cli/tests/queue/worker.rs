//! The client's worker against one broker.

use std::time::Duration;

use lockgate_client::{ClientError, SettleError, WorkerConfig};

use super::{Fixture, close, connect, next, numbers};
use crate::failover::links::{Condition, Link};
use crate::support::wait_until;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn held_and_buffered_leases_survive_a_resumed_session() {
    let fixture = Fixture::new("--set lease_ms=1h");
    fixture.pipe("queue put q", &numbers(5));
    let link = Link::new(&fixture.scratch.host, fixture.broker.client.parse().unwrap()).await;
    let client = connect(&link.address.to_string()).await;
    let mut worker = client.worker("q", WorkerConfig::default()).await.unwrap();
    let held = next(&mut worker).await;

    link.set(Condition::Cut);
    wait_until("the worker notices the cut", || worker.unavailable().is_some());
    link.set(Condition::Open);
    wait_until("the worker is subscribed again", || worker.unavailable().is_none());

    assert_eq!(held.ack().await, Ok(()));
    for offset in 1..5 {
        let message = next(&mut worker).await;
        assert_eq!((message.offset().0, message.redelivered()), (offset, false));
        assert_eq!(message.ack().await, Ok(()));
    }
    assert_eq!(close(worker).await, 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn after_a_broker_restart_held_leases_survive_and_the_buffer_is_redelivered() {
    let mut fixture = Fixture::new("--set lease_ms=1h");
    fixture.pipe("queue put q", &numbers(3));
    let mut worker = connect(&fixture.broker.client).await.worker("q", WorkerConfig::default()).await.unwrap();
    let (first, second) = (next(&mut worker).await, next(&mut worker).await);
    fixture.broker.kill();
    wait_until("the worker notices the crash", || worker.unavailable().is_some());
    fixture.broker = fixture.broker.start_again(&fixture.scratch);

    // A worker's first delivery has no reservation yet, so its leases were committed.
    assert_eq!(first.extend(Duration::from_secs(60)).await, Ok(()));
    assert_eq!(first.ack().await, Ok(()));
    assert_eq!(second.ack().await, Ok(()));
    let last = next(&mut worker).await;
    assert_eq!((last.offset().0, last.redelivered()), (2, true));
    assert_eq!(last.ack().await, Ok(()));
    assert_eq!(fixture.count("q", "acked"), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_buffered_redelivery_is_acknowledged_in_place_of_a_lost_lease() {
    let fixture = Fixture::new("--set lease_ms=1h --set retry_backoff_ms=0");
    fixture.pipe("queue put q", "first\n");
    let mut worker = connect(&fixture.broker.client).await.worker("q", WorkerConfig::default()).await.unwrap();
    let message = next(&mut worker).await;
    message.extend(Duration::from_millis(1)).await.unwrap();
    wait_until("the message is leased again", || {
        let message = &fixture.json("queue peek q")[0];
        message["failures"] == 1 && message["state"] == "leased"
    });
    assert_eq!(message.extend(Duration::from_secs(1)).await, Err(SettleError::LeaseLost));
    assert_eq!(message.ack().await, Ok(()));
    assert_eq!(fixture.count("q", "acked"), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_redelivery_that_crosses_with_its_ack_is_not_handed_out() {
    let fixture = Fixture::new("--set lease_ms=1h --set retry_backoff_ms=0");
    fixture.pipe("queue put q", "first\n");
    let link = Link::new(&fixture.scratch.host, fixture.broker.client.parse().unwrap()).await;
    let client = connect(&link.address.to_string()).await;
    let mut worker = client.worker("q", WorkerConfig::default().with_prefetch(1)).await.unwrap();
    let message = next(&mut worker).await;
    message.extend(Duration::from_secs(1)).await.unwrap();

    link.set(Condition::Silent);
    wait_until("the message is leased again", || {
        let message = &fixture.json("queue peek q")[0];
        message["failures"] == 1 && message["state"] == "leased"
    });
    fixture.pipe("queue put q", "second\n");
    let ack = message.ack();
    link.set(Condition::Open);
    assert_eq!(next(&mut worker).await.offset().0, 1);
    assert_eq!(ack.await, Ok(()));
    assert_eq!(fixture.count("q", "acked"), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_late_settle_reports_the_lost_lease_and_changes_nothing() {
    let fixture = Fixture::new("--set lease_ms=1s --set retry_backoff_ms=1h --set retry_backoff_max_ms=1h");
    fixture.pipe("queue put q", "job\n");
    let mut worker = connect(&fixture.broker.client).await.worker("q", WorkerConfig::default()).await.unwrap();
    let message = next(&mut worker).await;
    let invalid = message.extend(Duration::ZERO).await;
    assert!(matches!(invalid, Err(SettleError::Client(ClientError::InvalidArgument(_)))), "{invalid:?}");
    fixture.wait_for("q", "delayed", 1);
    assert_eq!(message.ack().await, Err(SettleError::LeaseLost));
    assert_eq!((worker.report().lease_lost, fixture.count("q", "delayed")), (1, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn automatic_extension_ends_at_its_limit_so_a_hung_handler_loses_its_message() {
    let fixture = Fixture::new("--set lease_ms=1s --set retry_backoff_ms=0");
    fixture.pipe("queue put q", "job\n");
    let config = WorkerConfig::default().with_auto_extend(Duration::from_secs(1));
    let mut worker = connect(&fixture.broker.client).await.worker("q", config).await.unwrap();
    let hung = next(&mut worker).await;
    let again = next(&mut worker).await;
    assert_eq!((again.offset(), again.attempt()), (hung.offset(), 2));
    assert_eq!(hung.fail().await, Err(SettleError::LeaseLost));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn waiting_in_the_buffer_of_a_slow_worker_costs_no_attempt() {
    let fixture = Fixture::new("--set lease_ms=3s --set retry_backoff_ms=0");
    fixture.pipe("queue put q", &numbers(3));
    let client = connect(&fixture.broker.client).await;
    let mut worker = client.worker("q", WorkerConfig::default()).await.unwrap();
    let first = next(&mut worker).await;
    first.extend(Duration::from_secs(600)).await.unwrap();
    // Three more deliveries of the buffer take longer than a lease.
    for _ in 0..3 {
        let delivered = client.stats().bytes_delivered;
        wait_until("the buffer is requeued and delivered again", || client.stats().bytes_delivered > delivered);
    }
    assert_eq!(first.ack().await, Ok(()));
    for offset in 1..3 {
        let message = next(&mut worker).await;
        assert_eq!((message.offset().0, message.attempt()), (offset, 1));
        assert_eq!(message.ack().await, Ok(()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_dropped_message_is_requeued_and_a_panic_counts_as_a_failure() {
    let fixture = Fixture::new("--set lease_ms=1h --set retry_backoff_ms=0");
    fixture.pipe("queue put q", "job\n");
    let mut worker = connect(&fixture.broker.client).await.worker("q", WorkerConfig::default()).await.unwrap();
    drop(next(&mut worker).await);
    let message = next(&mut worker).await;
    assert_eq!((message.attempt(), message.redelivered()), (1, true));
    assert!(tokio::spawn(async move { panic!("cannot handle {message:?}") }).await.is_err());
    assert_eq!(next(&mut worker).await.attempt(), 2);
}

#[tokio::test]
async fn acks_that_are_issued_together_share_requests() {
    let fixture = Fixture::new("");
    fixture.pipe("queue put q", &numbers(20_000));
    let client = connect(&fixture.broker.client).await;
    let mut worker = client.worker("q", WorkerConfig::default().with_prefetch(1_000)).await.unwrap();
    for _ in 0..20_000 {
        drop(next(&mut worker).await.ack());
    }
    assert_eq!(close(worker).await, 20_000);
    assert!(client.stats().requests < 2_000, "{:?}", client.stats());
    assert_eq!(fixture.count("q", "acked"), 20_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn close_waits_for_handlers_and_returns_ten_thousand_prefetched_messages() {
    let fixture = Fixture::new("--set lease_ms=1h");
    fixture.pipe("queue put q", &numbers(10_000));
    let client = connect(&fixture.broker.client).await;
    let mut worker = client.worker("q", WorkerConfig::default().with_prefetch(10_000)).await.unwrap();
    let held = next(&mut worker).await;
    fixture.wait_for("q", "leased", 10_000);
    let closing = tokio::spawn(worker.close(Duration::from_secs(600)));
    fixture.wait_for("q", "leased", 1);
    assert!(!closing.is_finished());
    drop(held.ack());
    assert_eq!(closing.await.unwrap().settled, 1);
    fixture.wait_for("q", "workers", 0);
    let rest = fixture.json("queue peek q --max 10000");
    assert_eq!(rest.iter().filter(|message| message["failures"] == 0).count(), 9_999);
}
