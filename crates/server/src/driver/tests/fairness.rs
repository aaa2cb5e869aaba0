//! Fairness among many connections, and between them and the shard's other work.

use super::*;
use crate::driver::connections::MAX_ROUND;

pub(super) fn many_that_send_much_at_once_are_all_read<K: Kernel>(mut world: World<K>) {
    const CLIENTS: usize = 200;
    const FRAMES: usize = 3;
    let mut clients: Vec<TcpStream> = (0..CLIENTS).map(|_| world.connect().1).collect();
    for client in &mut clients {
        (0..FRAMES as u64).for_each(|n| client.write_all(&frame(n, 30_000).to_bytes()).unwrap());
    }
    world.until("all frames", |recorder| recorder.frames.len() == CLIENTS * FRAMES);
    for id in 1..=CLIENTS as u64 {
        let of_one = world.recorder.frames.iter().filter(|(from, _)| from.0 == id).map(|(_, frame)| frame.request_id);
        assert!(of_one.eq(0..FRAMES as u64), "in order, and nothing of others");
    }
}

pub(super) fn expensive_frames_are_spread_over_rounds<K: Kernel>(mut world: World<K>) {
    world.recorder.busy = MAX_ROUND;
    let mut clients: Vec<TcpStream> = (0..3).map(|_| world.connect().1).collect();
    clients.iter_mut().for_each(|client| client.write_all(&frame(1, 10).to_bytes()).unwrap());
    for taken in 1..=3 {
        world.until("one more frame", |recorder| recorder.frames.len() >= taken);
        assert_eq!(world.recorder.frames.len(), taken, "others have their turn after each");
    }
}

pub(super) fn peers_are_read_before_clients<K: Kernel>(mut world: World<K>) {
    let mut others: Vec<(ConnectionId, TcpStream)> = (0..3).map(|_| world.connect()).collect();
    others.push(world.connect_by(Arc::new(Listener { is_peer: true, ..Listener::default() })));
    send_at_once(&mut world, &mut others);
    world.until("all frames", |recorder| recorder.frames.len() == others.len());
    assert_eq!(world.recorder.frames[0].0, others[3].0, "though it came last");
}

pub(super) fn a_deferred_client_counts_as_alive<K: Kernel>(mut world: World<K>) {
    let mut clients: Vec<(ConnectionId, TcpStream)> = (0..3).map(|_| world.connect()).collect();
    send_at_once(&mut world, &mut clients);
    // A preempted earlier round may have reported skipped clients, which suppresses the next report for a while.
    world.ahead_ms += 1_000;
    world.recorder.progressed = 0;
    world.recorder.busy = MAX_ROUND;
    world.until("all frames", |recorder| recorder.frames.len() == clients.len());
    assert!(world.recorder.progressed >= 2, "two wait for the second round");
}

pub(super) fn reported_writes_cause_no_extra_round<K: Kernel>(mut world: World<K>) {
    let (id, _client) = world.connect();
    world.round();
    let response = frame(1, 10);
    world.driver.send(id, response.clone());
    let now = world.now();
    world.driver.flush(now);
    // With `io_uring`, the completion arrives later as an event.
    let mut written = Vec::new();
    world.driver.take_written(&mut written);
    let told: usize = written.iter().map(|(_, bytes)| *bytes).sum();
    assert!(!world.driver.has_work(), "a round would be for that alone");
    world.until("all of it is told once", |recorder| told + recorder.written.get(&id).unwrap_or(&0) == response.size());
}

/// Ensures that every connection has sent a frame before the first is read.
fn send_at_once<K: Kernel>(world: &mut World<K>, others: &mut [(ConnectionId, TcpStream)]) {
    world.recorder.paused = others.iter().map(|(id, _)| *id).collect();
    others.iter_mut().for_each(|(_, other)| other.write_all(&frame(1, 10).to_bytes()).unwrap());
    world.until("something of each", |recorder| recorder.asked == recorder.paused);
    world.recorder.paused.clear();
    others.iter().for_each(|(id, _)| world.driver.resume(*id));
}

/// The pool's limit is 0, so one frame at a time gets memory.
pub(super) fn large_frames_take_turns_for_memory<K: Kernel>(mut world: World<K>) {
    world.recorder.memory = Some(Default::default());
    let [(first, mut slow), (second, mut waiting), (third, mut small)] = [(); 3].map(|()| world.connect());
    let large = frame(1, 1_500_000).to_bytes();
    slow.write_all(&large[..500]).unwrap();
    world.until("the first frame is announced", |recorder| recorder.progressed > 0);
    slow.write_all(&large[500..1_000]).unwrap();
    world.until("the first frame has its memory", |recorder| {
        recorder.memory.iter().flat_map(|pools| pools.describe()).any(|pool| pool.used_bytes > 0)
    });
    let whole = large.clone();
    let writer = std::thread::spawn(move || waiting.write_all(&whole).map(|()| waiting));
    let reports = world.recorder.progressed;
    world.until("the second frame waits", |recorder| recorder.progressed > reports + 10);
    small.write_all(&frame(1, 100).to_bytes()).unwrap();
    world.until("the small frame arrives", |recorder| !recorder.frames.is_empty());
    let finisher = std::thread::spawn(move || slow.write_all(&large[1_000..]).map(|()| slow));
    world.until("all frames arrive", |recorder| recorder.frames.len() == 3);
    assert_eq!(Vec::from_iter(world.recorder.frames.iter().map(|(id, _)| *id)), [third, first, second]);
    [writer, finisher].into_iter().for_each(|thread| _ = thread.join().unwrap().unwrap());
}

pub(super) fn a_short_response_goes_before_bulky_ones<K: Kernel>(mut world: World<K>) {
    let clients = [(); 4].map(|()| world.connect());
    (0..5).for_each(|_| world.round());
    clients
        .iter()
        .zip([40_000, 40_000, 40_000, 10])
        .for_each(|((id, _), bytes)| world.driver.send(*id, frame(1, bytes)));
    world.until("all are written", |recorder| recorder.written.len() == clients.len());
    assert_eq!(world.recorder.first_written, Some(clients[3].0));
}
