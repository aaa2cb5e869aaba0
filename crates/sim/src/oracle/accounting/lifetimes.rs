//! Alternates a queue's policy between a short and a long time to live, and publishes only under the long one. No
//! confirmed message may expire, whichever of the changes the queue's leaders have seen.

use lockgate_wire::batch::{BatchBuilder, Codec, Record};
use lockgate_wire::proto::change_amqp::Change;
use lockgate_wire::proto::{self, AmqpPolicy, AmqpQueue, ChangeAmqp};

use super::PAUSE;
use super::plan::LONG_MS;
use super::removals::Remover;
use crate::oracle::program::Host;
use crate::rng::Rng;
use crate::time::SECOND;

/// No policy of another workload matches its name.
const QUEUE: &str = "alternating-lifetimes";
/// Each round adds two policies.
const MAX_ROUNDS: usize = 30;

struct Alternator {
    client: Remover,
    /// Each policy outranks the earlier ones, so an attempt that arrives late changes nothing.
    priority: i32,
}

pub(super) async fn run(host: Host, mut rng: Rng) {
    let mut alternator = Alternator { client: Remover::new(host.clone()), priority: 0 };
    let Some(topic_id) = alternator.declare().await else { return };
    let mut confirmed = Vec::new();
    alternator.set_ttl(1).await;
    for _ in (0..MAX_ROUNDS).take_while(|_| !host.is_settling()) {
        if alternator.set_ttl(LONG_MS).await {
            confirmed.extend(alternator.publish(topic_id).await);
        }
        alternator.set_ttl(1 + rng.below(2)).await;
        host.sleep(rng.below(2 * SECOND)).await;
    }
    let mut client = alternator.client;
    client.await_settling().await;
    let describe = proto::DescribeWork { topic_id, ..Default::default() };
    if let (Some(work), _) = client.repeat::<proto::DescribeWorkOk>(&describe).await
        && let Some(first) = confirmed.first()
    {
        // A leader with a stale view delays the messages that seem to have expired.
        let is_right = work.first_unsettled <= *first && work.ready + work.delayed >= confirmed.len() as u64;
        let failure = format!("one of the messages {confirmed:?} has expired under another policy: {work:?}");
        client.check(is_right, "messages between short policies", failure);
    }
}

impl Alternator {
    /// Returns the queue's id. `None`: the faults have ended first.
    async fn declare(&mut self) -> Option<u64> {
        let arguments = [("x-lockgate-max-batch-bytes".to_owned(), "8KiB".into())].into();
        let queue = AmqpQueue { name: QUEUE.into(), durable: true, arguments, ..Default::default() };
        self.change(&Change::DeclareQueue(queue).into()).await.map(|declared| declared.topic_id)
    }

    /// Returns whether the change was confirmed.
    async fn set_ttl(&mut self, ttl_ms: u64) -> bool {
        self.priority += 1;
        let policy = AmqpPolicy {
            name: format!("{QUEUE}-{}", self.priority),
            pattern: QUEUE.into(),
            priority: self.priority,
            definition: [("message-ttl".into(), (ttl_ms as i64).into())].into(),
            ..Default::default()
        };
        self.change(&ChangeAmqp { set_policy: Some(policy.into()), ..Default::default() }).await.is_some()
    }

    /// Repeats a change until it is confirmed or the faults end.
    async fn change(&mut self, change: &ChangeAmqp) -> Option<proto::ChangeAmqpOk> {
        while !self.client.host.is_settling() {
            match self.client.attempt(change).await {
                Ok(response) => return Some(response),
                Err(_) => self.client.host.sleep(PAUSE).await,
            }
        }
        None
    }

    /// Returns the offset of the message, if it was confirmed.
    async fn publish(&mut self, topic_id: u64) -> Option<u64> {
        let mut batch = BatchBuilder::new(Codec::None);
        batch.push(&Record { value: Some("lasting".into()), ..Record::default() }).expect("the batch is small");
        let request =
            proto::Publish { topic_id, partition: 0, ack: proto::Ack::Quorum as i32, partitioning_version: 1 };
        let confirmed = self.client.native.call_with::<proto::PublishOk>(&request, vec![batch.build(None)]).await?;
        Some(confirmed.base_offset)
    }
}
