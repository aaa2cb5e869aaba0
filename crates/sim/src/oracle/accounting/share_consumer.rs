//! A Kafka share consumer in the queue's default work group. Each fetch acknowledges the records of the previous one.

use lockgate_wire::queue::DEFAULT_GROUP;

use super::PAUSE;
use super::queue::{Queue, message_in};
use crate::frontends::kafka;
use crate::frontends::kafka_share::{Ack, ShareMember, acquired};
use crate::history::MessageStep;
use crate::oracle::kafka::connections::{BOOTSTRAP, Connections, Target, node_of};
use crate::rng::Rng;

pub(super) async fn run(queue: &Queue, mut rng: Rng) {
    while queue.is_in_use() && queue.exists() {
        consume(queue, Connections::new(queue.host.clone(), rng.fork()), &mut rng).await;
        queue.host.sleep(PAUSE).await;
    }
}

/// Runs one share session, and abandons its last records.
async fn consume(queue: &Queue, mut connections: Connections, rng: &mut Rng) -> Option<()> {
    let request = kafka::metadata(&queue.name).with_allow_auto_topic_creation(false);
    let mut metadata = connections.call(BOOTSTRAP, request).await?;
    let topic = metadata.topics.pop().filter(|topic| topic.topic_id.as_u64_pair().1 == queue.topic_id)?;
    let leader = topic.partitions.first()?.leader_id;
    let target = Target::Broker(node_of(&metadata.brokers.iter().find(|one| one.node_id == leader)?.host));
    let (mut member, mut held) = (ShareMember::new(DEFAULT_GROUP, "member", topic), Vec::new());
    while queue.is_in_use() {
        let (mut acks, mut rejected, max_records) = (Vec::new(), Vec::new(), rng.within(1..=4) as usize);
        for (offset, message) in held.drain(..) {
            let ack = *rng.pick(&[Ack::Accept, Ack::Accept, Ack::Accept, Ack::Release, Ack::Reject]);
            match ack {
                Ack::Accept => queue.record(message, MessageStep::Consumed),
                Ack::Reject => rejected.push(message),
                Ack::Release => {}
            }
            acks.push((offset, ack));
        }
        rejected.iter().for_each(|message| queue.record(*message, MessageStep::Rejected));
        let response = connections.call(target, member.fetch(max_records as i32, &acks)).await?;
        let partition = response.responses.first()?.partitions.first().filter(|one| one.error_code == 0)?;
        if partition.acknowledge_error_code == 0 {
            rejected.into_iter().for_each(|message| queue.record(message, MessageStep::DiesFirst));
        }
        held.extend(acquired(partition).iter().map(|(offset, _, value)| (*offset, message_in(value))));
        assert!(held.len() <= max_records, "a share fetch exceeds its limit");
        if !held.is_empty() {
            queue.cover("share fetches");
        }
    }
    Some(())
}
