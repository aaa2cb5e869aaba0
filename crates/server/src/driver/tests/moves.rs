//! Connections that leave a driver with data in flight.

use super::*;

pub(super) fn a_moved_connection_loses_no_byte<K: Kernel>(mut world: World<K>) {
    const FRAMES: u64 = 100;
    let (mut id, mut client) = world.connect();
    let mut expected = Vec::new();
    for number in 1..=FRAMES {
        // The client reads nothing yet, so a write is soon blocked.
        expected.extend_from_slice(&frame(number, 200_000).to_bytes());
        world.driver.send(id, frame(number, 200_000));
        world.round();
        if number % 2 == 0 {
            client.write_all(&frame(number, 1_000).to_bytes()).unwrap();
        }
        assert!(world.driver.can_release(id));
        let socket = world.driver.release(id);
        // Under a new id, no earlier operation reaches it, as on another shard.
        id.0 += 1;
        world.driver.adopt(id, socket);
    }
    let bytes = expected.len();
    let reader = std::thread::spawn(move || {
        let mut got = vec![0; bytes];
        client.read_exact(&mut got).map(|()| (got, client))
    });
    world.until("both directions", |recorder| {
        recorder.frames.len() as u64 == FRAMES / 2 && recorder.written.values().sum::<usize>() == bytes
    });
    assert!(world.recorder.frames.iter().map(|(_, frame)| frame.request_id).eq((2..=FRAMES).step_by(2)));
    assert!(reader.join().unwrap().unwrap().0 == expected);
}
