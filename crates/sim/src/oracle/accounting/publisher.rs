//! Publishes bursts to one queue, over AMQP with confirms or natively. It never repeats a message.

use std::collections::BTreeMap;

use lockgate_amqp::codec::{BasicPublish, ConfirmSelect, Method, Properties, QueueDeclare};
use lockgate_wire::batch::{BatchBuilder, Codec, Record, RecordHeader};
use lockgate_wire::partitioner::ANY_PARTITIONING;
use lockgate_wire::proto;
use lockgate_wire::queue::header;

use super::native::Native;
use super::plan::{LONG_MS, MAX_PRIORITY};
use super::queue::{Queue, connect, message_in};
use super::{EXCHANGE, TIMEOUT};
use crate::history::{MessageStep, Observation};
use crate::oracle::amqp::peer::Peer;
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time, WALL_START_MS};

/// The messages after which a queue gets no further burst.
const MAX_MESSAGES: u64 = 120;
const MAX_LARGE_MESSAGES: u64 = 32;
const MISADDRESSED_PER_MILLE: u64 = 30;

struct Message {
    number: u64,
    ttl_ms: Option<u64>,
    priority: u64,
}

pub(super) struct Publisher<'a> {
    queue: &'a Queue,
    rng: Rng,
    peer: Option<Peer>,
    native: Native,
}

impl<'a> Publisher<'a> {
    pub(super) fn new(queue: &'a Queue, rng: Rng) -> Self {
        Self { queue, rng, peer: None, native: Native::new(&queue.host) }
    }

    pub(super) async fn run(mut self) {
        let (queue, is_large) = (self.queue, self.queue.plan.has_large_bodies());
        let declares = queue.plan.expiry_lead().is_some() || self.rng.per_mille(200);
        while queue.is_in_use() && queue.published.get() < if is_large { MAX_LARGE_MESSAGES } else { MAX_MESSAGES } {
            if !is_large && self.rng.per_mille(200) {
                self.publish_natively().await;
            } else {
                let count = if is_large { 8 } else { *self.rng.pick(&[1, 2, 5, 10, 50]) };
                self.publish(count, declares).await;
            }
            queue.host.sleep(self.rng.within(20 * MS..=SECOND)).await;
        }
    }

    fn next_message(&mut self) -> Message {
        let (queue, number) = (self.queue, self.queue.published.get() + 1);
        queue.published.set(number);
        queue.record(number, MessageStep::Published);
        let ttl_ms = queue.plan.own_ttl_ms.filter(|_| self.rng.per_mille(700));
        if queue.plan.expires_messages() || ttl_ms.is_some_and(|ms| ms < LONG_MS) {
            queue.record(number, MessageStep::MayExpire);
        }
        Message { number, ttl_ms, priority: self.rng.within(0..=MAX_PRIORITY) }
    }

    /// Sends a burst over AMQP. If it `declares` the queue first, that renews the queue and waits until it is open.
    pub(super) async fn publish(&mut self, count: u64, declares: bool) -> Option<()> {
        let queue = self.queue;
        let mut peer = match self.peer.take() {
            Some(peer) => peer,
            None => {
                let mut peer = connect(&queue.host).await?;
                peer.call(ConfirmSelect::default()).await?;
                peer
            }
        };
        let expires_first_until = queue.plan.expiry_lead().filter(|_| declares).map(|lead| queue.host.now() + lead);
        if declares {
            peer.call(QueueDeclare { queue: queue.name.as_str().into(), passive: true, ..Default::default() }).await?;
        }
        let expires_first_until = expires_first_until.filter(|_| queue.exists());
        let mut unconfirmed = BTreeMap::new();
        for _ in 0..count {
            let message = self.send(&mut peer);
            unconfirmed.insert(peer.last_tag, message);
        }
        self.await_confirms(&mut peer, unconfirmed, expires_first_until).await?;
        self.peer = Some(peer);
        Some(())
    }

    fn send(&mut self, peer: &mut Peer) -> u64 {
        let (queue, Message { number, ttl_ms, priority }) = (self.queue, self.next_message());
        let is_misaddressed = self.rng.per_mille(MISADDRESSED_PER_MILLE);
        if is_misaddressed {
            queue.record(number, MessageStep::Misaddressed);
        }
        let method = BasicPublish {
            exchange: (*self.rng.pick(&["", EXCHANGE, EXCHANGE])).into(),
            routing_key: if is_misaddressed { "unbound" } else { queue.name.as_str() }.into(),
            mandatory: self.rng.coin(),
            ..Default::default()
        };
        let expiration = ttl_ms.map(|ms| ms.to_string().as_str().into());
        let properties = Properties { priority: Some(priority as u8), expiration, ..Default::default() };
        peer.publish_with(method, &properties, &queue.body(number));
        number
    }

    /// `unconfirmed` has the messages by their delivery tags.
    async fn await_confirms(
        &self,
        peer: &mut Peer,
        mut unconfirmed: BTreeMap<u64, u64>,
        expires_first_until: Option<Time>,
    ) -> Option<()> {
        let (queue, deadline) = (self.queue, self.queue.host.now() + TIMEOUT);
        while !unconfirmed.is_empty() {
            let received = peer.receive(deadline).await??;
            match received.method {
                Method::BasicAck(ack) => {
                    let first = if ack.multiple { 0 } else { ack.delivery_tag };
                    for (_, message) in unconfirmed.extract_if(first..=ack.delivery_tag, |_, _| true) {
                        queue.record(message, MessageStep::Confirmed);
                        if expires_first_until.is_some_and(|until| queue.host.now() < until) {
                            queue.record(message, MessageStep::DiesFirst);
                        }
                    }
                }
                Method::BasicNack(nack) => {
                    unconfirmed.remove(&nack.delivery_tag);
                    queue.cover("nacked publishes");
                }
                Method::BasicReturn(_) => queue.record(message_in(&received.body), MessageStep::Returned),
                other => queue.host.record(Observation::Unexpected(format!("an AMQP publisher got {other:?}"))),
            }
        }
        Some(())
    }

    pub(super) async fn publish_natively(&mut self) {
        let (queue, first, mut batch) = (self.queue, self.queue.published.get() + 1, BatchBuilder::new(Codec::None));
        for _ in 0..self.rng.within(1..=5) {
            let Message { number, ttl_ms, priority } = self.next_message();
            let delay_ms = self.rng.per_mille(200).then(|| self.rng.within(1..=2_000));
            if delay_ms.is_some() {
                queue.record(number, MessageStep::Delayed);
            }
            let header = |name: &'static str, value: Option<u64>| {
                value.map(|value| RecordHeader { name: name.into(), value: Some(value.to_string().into()) })
            };
            let headers = [
                header(header::TTL, ttl_ms),
                header(header::PRIORITY, Some(priority)),
                header(header::DELAY, delay_ms),
            ];
            let record = Record {
                key: None,
                value: Some(queue.body(number).into()),
                headers: headers.into_iter().flatten().collect(),
                timestamp_ms: WALL_START_MS + (queue.host.now() / MS) as i64,
            };
            batch.push(&record).expect("the batch is small");
        }
        let (topic_id, ack) = (queue.topic_id, proto::Ack::Quorum as i32);
        let request = proto::Publish { topic_id, partition: 0, ack, partitioning_version: ANY_PARTITIONING };
        if self.native.call_with::<proto::PublishOk>(&request, vec![batch.build(None)]).await.is_some() {
            (first..=queue.published.get()).for_each(|message| queue.record(message, MessageStep::Confirmed));
        }
    }
}
