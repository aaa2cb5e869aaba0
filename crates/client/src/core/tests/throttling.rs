//! Timeouts and retries under a tenant's rate and a full disk.

use lockgate_wire::op::THROTTLED_PING;

use super::*;

#[test]
fn metered_requests_time_out_only_after_throttling_ends() {
    let mut world = World::connected();
    let config = ProducerConfig { idempotent: false, in_flight: 1, ..Default::default() };
    let (link, timeout) = (world.link(), config.timeout);
    let key = world.with(|core, now| core.open_producer(now, topic(1), config)).unwrap();
    for value in ["sent", "queued"] {
        world.with(|core, now| core.send(now, key, None, &record(value))).unwrap();
    }
    world.with(|core, now| core.call(now, &proto::Fetch::default(), None, timeout, Resend::Safe)).unwrap();
    for (payload, ended) in [(THROTTLED_PING, (0, 0)), (&[][..], (2, 1))] {
        for _ in 0..70 {
            world.push(link, &proto::Ping {}, vec![payload.into()]);
            world.advance(1_000);
        }
        assert_eq!((world.batches.len(), world.calls.len()), ended);
    }
}

#[test]
fn a_producer_retries_a_full_disk_but_not_a_watermark() {
    let full = error(ErrorKind::StorageFull);
    for (error, ended) in [(full.clone(), 0), (full.with_reason(lockgate_wire::Reason::DiskWatermark), 1)] {
        let mut world = World::connected();
        let config = ProducerConfig { idempotent: false, ..Default::default() };
        let key = world.with(|core, now| core.open_producer(now, topic(1), config)).unwrap();
        world.with(|core, now| core.send(now, key, None, &record("a"))).unwrap();
        let publish = world.next_sent(Op::Publish).unwrap();
        world.refuse(world.link(), &publish, &error);
        assert_eq!(world.batches.len(), ended);
    }
}
