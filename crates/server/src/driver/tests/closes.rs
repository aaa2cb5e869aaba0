//! Connections that close with data in flight.

use super::*;

pub(super) fn unread_input_does_not_destroy_the_last_response<K: Kernel>(mut world: World<K>) {
    let (id, mut client) = world.connect();
    // Invalid input, longer than the driver reads to detect it. The rest stays in the socket, followed by the EOF.
    client.write_all(&[b'x'; 80_000]).unwrap();
    client.shutdown(std::net::Shutdown::Write).unwrap();
    world.until("the complaint", |recorder| recorder.bad.len() == 1);
    (0..5).for_each(|_| world.round());
    // The kernel accepts the whole response, but the client's socket cannot hold it until the client reads.
    let response = frame(1, 600_000);
    let expected = response.to_bytes();
    world.driver.send(id, response);
    let now = world.now();
    world.driver.close(id, now, now.plus_ms(10_000));
    (0..10).for_each(|_| world.round());
    let reader = std::thread::spawn(move || {
        let mut got = Vec::new();
        client.read_to_end(&mut got).map(|_| got)
    });
    world.until("the close", |recorder| recorder.closed == [id]);
    assert!(reader.join().unwrap().expect("no reset") == expected);
}
