//! A reader in the zone of node 2, while node 1 leads.

use super::nodes::Nodes;
use super::*;

const POSITION: u64 = 7;

fn reading() -> Nodes {
    let mut nodes = Nodes::new(3, &[1]);
    nodes.zone_reader = 2;
    nodes.version += 1;
    nodes.push(1);
    let (config, timeout) = (ReaderConfig::default(), Duration::from_secs(3_600));
    nodes.world.with(|core, now| core.open_reader(now, topic(1), &config, timeout)).unwrap();
    nodes
}

/// Waits for the next subscription, which must go to this node, and returns it.
fn subscription_at(nodes: &mut Nodes, node: u32, within_ms: u64) -> Frame {
    for _ in 0..=within_ms / 50 {
        if let Some((at, frame)) = nodes.sent(Op::Subscribe).pop() {
            assert_eq!(at, node);
            return frame;
        }
        nodes.pass(50);
    }
    panic!("no subscription at node {node} within {within_ms} ms");
}

fn accept(nodes: &mut Nodes, node: u32, request: &Frame) {
    let ok = proto::SubscribeOk { next_offset: POSITION, high_watermark: POSITION, ..Default::default() };
    nodes.answer(node, request, &ok);
}

#[test]
fn moves_to_the_leader_after_a_hand_back_and_returns_at_its_position() {
    let mut nodes = reading();
    let request = subscription_at(&mut nodes, 2, 0);
    nodes.world.refuse(nodes.links[&2], &request, &error(ErrorKind::LeaderUnknown));
    let request = subscription_at(&mut nodes, 1, 500);
    accept(&mut nodes, 1, &request);

    nodes.pass(4_000);
    assert!(nodes.sent(Op::Subscribe).is_empty());
    let request: proto::Subscribe = subscription_at(&mut nodes, 2, 7_000).message().unwrap();
    assert_eq!(request.start.unwrap().at, Some(proto::start_position::At::Offset(POSITION)));
}

#[test]
fn continues_at_the_leader_when_the_broker_of_its_zone_dies() {
    let mut nodes = reading();
    let request = subscription_at(&mut nodes, 2, 0);
    accept(&mut nodes, 2, &request);
    nodes.kill(2);
    nodes.pass(500);
    let is_read = |frame: &Frame| matches!(frame.op(), Some(Op::Subscribe | Op::Reconcile));
    let reads: Vec<_> = nodes.world.sent.iter().filter(|(_, frame)| is_read(frame)).collect();
    assert_eq!(reads.iter().map(|(link, _)| nodes.behind[link]).collect::<Vec<_>>(), [1]);
}
