//! No other worker gets a message before its holder can know that the lease is lost.

use lockgate_engine::Input;

use super::*;

/// The port that the fixture's brokers see.
const DIRECT: u32 = 1;
const PROXIED: u32 = 2;

/// A worker that reports its port and its state, as the client library does.
fn library_worker(q: &mut Queue, source_port: u32) -> Worker {
    q.describe();
    let mut worker = q.member(1);
    let node = q.brokers.cluster.node(worker.client.node);
    worker.client.connection = node.connect_raw(0);
    node.lives(worker.client.connection);
    let hello = proto::Hello { source_port: Some(source_port), ..Default::default() };
    let _: proto::HelloOk = node.ask(worker.client.connection, &hello);
    worker.work.state = Some(proto::WorkerState::default());
    q.subscribe(&mut worker, None).unwrap();
    worker
}

#[test]
fn only_a_close_by_the_worker_itself_shortens_the_grace() {
    for layout in Layout::ALL {
        for (port, is_reset, grace_ms) in
            [(DIRECT, false, GRACE_MS), (DIRECT, true, SILENCE_GRACE_MS), (PROXIED, false, SILENCE_GRACE_MS)]
        {
            let mut q = Queue::new(layout, &[]);
            let mut worker = library_worker(&mut q, port);
            q.advance(10_000);
            q.publish(&["a"]);
            q.await_delivery(&mut worker);
            let (mut other, connection) = (q.worker(1), worker.client.connection);
            let end = if is_reset { Input::ConnectionClosed { connection } } else { Input::PeerEnded { connection } };
            q.brokers.cluster.node(worker.client.node).input(0, end);
            let waited = q.await_delivery(&mut other).1;
            assert!(waited.abs_diff(grace_ms) < 500, "{port} {is_reset}: {waited}");
        }
    }
}

/// The leader has crashed right after it delivered "held".
fn with_unlogged_lease(layout: Layout) -> (Queue, Worker, Vec<Message>) {
    let mut q = Queue::new(layout, &[]);
    q.publish(&["first", "held"]);
    let mut worker = library_worker(&mut q, DIRECT);
    let (first, _) = q.await_delivery(&mut worker);
    q.ack(&worker, &first);
    let held = q.receive(&mut worker);
    assert_eq!(values(&held), ["held"]);
    q.fail_over();
    (q, worker, held)
}

#[test]
fn a_new_leader_withholds_only_what_an_absent_worker_may_hold() {
    for layout in Layout::ALL {
        let (mut q, ..) = with_unlogged_lease(layout);
        q.publish(&["later"]);
        let mut other = q.worker(10);
        assert_eq!(values(&q.await_delivery(&mut other).0), ["later"]);
        let (again, waited) = q.await_delivery(&mut other);
        assert_eq!(values(&again), ["held"]);
        assert!((SILENCE_GRACE_MS - 3_000..=SILENCE_GRACE_MS).contains(&waited), "{waited}");
    }
}

#[test]
fn a_returning_worker_releases_the_withheld_messages_in_order() {
    for layout in Layout::ALL {
        let (mut q, mut worker, held) = with_unlogged_lease(layout);
        q.publish(&["later"]);
        worker.client = q.brokers.connect(("jobs", 0));
        q.subscribe(&mut worker, Some(held[0].tag + 1)).unwrap();
        assert_eq!(q.extend(&worker, &held, 0), tags(&held));
        assert_eq!(values(&q.receive(&mut worker)), NONE);
        let state = Some(proto::WorkerState { clock_ms: 0, unconfirmed_from: worker.next_tag });
        let checked = proto::Extend { state, ..q.extend_request(&worker, Vec::new(), 0) };
        let _: proto::ExtendOk = q.brokers.ask(&worker.client, &checked).unwrap();
        assert_eq!(values(&q.await_delivery(&mut worker).0), ["held"]);
    }
}

#[test]
fn a_closed_worker_leaves_no_reservation() {
    let mut q = Queue::standalone(&[]);
    q.publish(&["a", "b"]);
    let mut worker = library_worker(&mut q, DIRECT);
    q.await_delivery(&mut worker);
    let _: proto::CloseOk = q.brokers.ask(&worker.client, &proto::Close {}).unwrap();
    q.advance(100);
    q.fail_over();
    let mut other = q.worker(10);
    assert_eq!(values(&q.receive(&mut other)), ["a", "b"]);
}
