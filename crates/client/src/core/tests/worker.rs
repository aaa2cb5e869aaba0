//! A worker's subscriptions when its route changes.

use super::nodes::Nodes;
use super::*;
use crate::work::WorkerConfig;

#[test]
fn an_abandoned_subscription_has_a_lower_sequence_and_ends_with_the_worker() {
    let mut nodes = Nodes::new(3, &[1]);
    let timeout = Duration::from_secs(60);
    let key = nodes.world.with(|core, now| core.open_worker(now, topic(1), WorkerConfig::default(), 7, timeout));
    let sequence = |frame: Frame| frame.message::<proto::Subscribe>().unwrap().work.unwrap().sequence;
    let (_, first) = nodes.one_sent(Op::Subscribe);
    nodes.lead(0, 2);
    nodes.push(1);
    let (_, second) = nodes.one_sent(Op::Subscribe);
    assert!((1..sequence(second)).contains(&sequence(first)));
    nodes.world.with(|core, now| core.remove_reader(now, key.unwrap()));
    assert_eq!(nodes.sent(Op::Unsubscribe).into_iter().map(|(node, _)| node).collect::<Vec<_>>(), [2, 1]);
}
