//! Subscriptions to a compacted log by clients that do not announce that they accept gaps.

use lockgate_wire::batch::{BatchBuilder, BatchHeader, Codec, Record, RecordHeader, split};
use lockgate_wire::op::ACCEPTS_GAPS;
use lockgate_wire::proto::start_position::At;
use lockgate_wire::{ErrorKind, proto};

use crate::support::*;

/// A node whose topic has had one batch for each list of keys.
fn compacted(batches: &[&[u32]]) -> (Node, u64) {
    let mut node = Node::new(2);
    let c = node.connect(0);
    let topic = node.create_topic(c, "table", 1, &[("cleanup", "compact"), ("segment_ms", "1s")]);
    for keys in batches {
        let mut builder = BatchBuilder::new(Codec::Lz4);
        for key in *keys {
            let headers = vec![RecordHeader { name: "kind".into(), value: Some("row".into()) }];
            let (key, value) = (Some(key.to_string().into()), Some("value".into()));
            builder.push(&Record { key, value, headers, timestamp_ms: 1 }).unwrap();
        }
        node.publish(c, topic, 0, builder.build(None)).unwrap();
    }
    node.advance(30_000);
    (node, topic)
}

#[test]
fn a_gap_is_reported_as_out_of_range_with_the_next_record() {
    let (mut node, topic) = compacted(&[&[1], &[0], &[2, 0, 3, 4, 0], &[0]]);
    let c = node.connect(0);
    for (from, offsets, next) in
        [(0, &[0][..], Some(2)), (2, &[2], Some(4)), (3, &[], Some(4)), (4, &[4, 5], Some(7)), (7, &[7], None)]
    {
        node.subscribe(c, from + 1, (topic, 0), At::Offset(from), 1 << 20).unwrap();
        assert_eq!(node.delivered(c).iter().map(|one| one.1).collect::<Vec<_>>(), offsets);
        let ended = node.ended(c).map(|(_, _, error)| (error.kind, error.details.earliest_offset));
        assert_eq!(ended, next.map(|_| (ErrorKind::OffsetOutOfRange, next)));
    }
    let c = node.connect_raw(0);
    let hello: proto::HelloOk = node.ask(c, &proto::Hello { features: ACCEPTS_GAPS, ..Default::default() });
    node.subscribe(c, 1, (topic, 0), At::Offset(0), 1 << 20).unwrap();
    assert_eq!((hello.features, node.delivered(c).len(), node.ended(c).is_none()), (ACCEPTS_GAPS, 5, true));
}

#[test]
fn a_filtered_reader_gets_every_record_in_dense_batches() {
    let keys: Vec<u32> = (1..=600).flat_map(|key| [key, 0]).collect();
    let (mut node, topic) = compacted(&[&keys]);
    let (c, mut offsets, mut next) = (node.connect(0), Vec::new(), 0);
    for id in 1..=3 {
        let filter = [("kind".into(), "*".into())].into();
        let _: proto::SubscribeOk =
            node.ask(c, &proto::Subscribe { filter, ..subscribe(id, (topic, 0), At::Offset(next), 1 << 20) });
        let frame = node.push_of::<proto::Deliver>(c).unwrap();
        next = frame.message::<proto::Deliver>().unwrap().next_offset;
        assert!(split(frame.payload.clone()).all(|one| !BatchHeader::parse(&one.unwrap()).unwrap().is_sparse()));
        offsets.extend(records(frame.payload).into_iter().map(|(offset, _)| offset));
        assert_eq!(node.ended(c).unwrap().2.kind, ErrorKind::Overloaded);
    }
    assert_eq!(offsets, (0..1200).step_by(2).chain([1199]).collect::<Vec<_>>());
}
