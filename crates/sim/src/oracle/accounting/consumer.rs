//! An AMQP consumer, with `basic.consume` or a loop of `basic.get`, and with automatic or manual acknowledgements.

use lockgate_amqp::codec::client::Received;
use lockgate_amqp::codec::{
    BasicAck, BasicCancel, BasicConsume, BasicGet, BasicNack, BasicQos, BasicRecoverAsync, BasicReject,
    ConnectionClose, Method,
};

use super::plan::AmqpMode;
use super::queue::{Queue, connect, message_in};
use super::{PAUSE, TIMEOUT};
use crate::history::{MessageStep, Observation};
use crate::oracle::amqp::peer::Peer;
use crate::rng::Rng;
use crate::time::Time;

const CONSUMER_TAG: &str = "consumer";
/// The share of the consumers that end without a cancel or a close.
const CRASH_PER_MILLE: u64 = 150;

pub(super) async fn run(queue: &Queue, mode: AmqpMode, mut rng: Rng) {
    while queue.is_in_use() && queue.exists() {
        if let Some(peer) = connect(&queue.host).await {
            let tap = mode.no_ack.then(|| peer.tap());
            let consumer = Consumer { queue, mode, rng: rng.fork(), peer, held: Vec::new() };
            if consumer.run().await.is_some() {
                return;
            }
            queue.broken.borrow_mut().extend(tap);
        }
        queue.host.sleep(PAUSE).await;
    }
}

/// It lasts as long as its connection.
struct Consumer<'a> {
    queue: &'a Queue,
    mode: AmqpMode,
    rng: Rng,
    peer: Peer,
    /// The messages that it has not settled.
    held: Vec<u64>,
}

impl Consumer<'_> {
    /// `None`: the connection broke while messages may have been in flight.
    async fn run(mut self) -> Option<()> {
        let crashes = self.rng.per_mille(CRASH_PER_MILLE);
        if self.mode.polls {
            self.poll().await?;
        } else {
            self.subscribe().await?;
            if crashes {
                return None;
            }
            self.cancel().await?;
        }
        if !crashes {
            self.peer.call(ConnectionClose::default()).await;
        }
        Some(())
    }

    async fn poll(&mut self) -> Option<()> {
        while self.queue.is_in_use() {
            self.peer.send(BasicGet { ticket: 0, queue: self.queue.name.as_str().into(), no_ack: self.mode.no_ack });
            let received = self.peer.receive(self.queue.host.now() + TIMEOUT).await??;
            if matches!(received.method, Method::BasicGetEmpty(_)) {
                self.ignore_for(PAUSE).await?;
            } else {
                self.settle(&received);
                self.ignore_for(0).await?;
            }
        }
        Some(())
    }

    /// Like pika, it discards a `get-ok` that arrives while no `basic.get` is outstanding.
    async fn ignore_for(&mut self, pause: Time) -> Option<()> {
        let deadline = self.queue.host.now() + pause;
        while let Some(received) = self.peer.receive(deadline).await? {
            if matches!(received.method, Method::BasicGetOk(_)) {
                self.queue.record(message_in(&received.body), MessageStep::Unrequested);
            }
        }
        Some(())
    }

    async fn subscribe(&mut self) -> Option<()> {
        let prefetch_count = *self.rng.pick(&[0, 2, 10]);
        self.peer.call(BasicQos { prefetch_size: 0, prefetch_count, global: self.rng.coin() }).await?;
        let (queue, consumer_tag) = (self.queue.name.as_str().into(), CONSUMER_TAG.into());
        self.peer.call(BasicConsume { queue, consumer_tag, no_ack: self.mode.no_ack, ..Default::default() }).await?;
        // It may leave early, so that an auto-delete queue goes while its publisher is active.
        let leaves_at = self.queue.host.now() + self.rng.below(2 * self.queue.plan.duration);
        while self.queue.is_in_use() && self.queue.host.now() < leaves_at {
            if let Some(received) = self.peer.receive(self.queue.host.now() + PAUSE).await? {
                self.settle(&received);
            }
        }
        Some(())
    }

    async fn cancel(&mut self) -> Option<()> {
        self.peer.send(BasicCancel { consumer_tag: CONSUMER_TAG.into(), no_wait: false });
        loop {
            let received = self.peer.receive(self.queue.host.now() + TIMEOUT).await??;
            if matches!(received.method, Method::BasicCancelOk(_)) {
                return Some(());
            }
            self.settle(&received);
        }
    }

    fn settle(&mut self, received: &Received) {
        let (queue, no_ack) = (self.queue, self.mode.no_ack);
        let (delivery_tag, variant) = match &received.method {
            Method::BasicGetOk(it) => (it.delivery_tag, if no_ack { "auto-ack gets" } else { "manual-ack gets" }),
            Method::BasicDeliver(it) if no_ack => (it.delivery_tag, "auto-ack deliveries"),
            Method::BasicDeliver(it) => (it.delivery_tag, "manual-ack deliveries"),
            other => return queue.host.record(Observation::Unexpected(format!("an AMQP consumer got {other:?}"))),
        };
        queue.cover(variant);
        let message = message_in(&received.body);
        if no_ack {
            return queue.record(message, MessageStep::Consumed);
        }
        self.held.push(message);
        let multiple = self.rng.per_mille(300);
        let refusal = |requeue| match multiple {
            true => Method::from(BasicNack { delivery_tag, multiple, requeue }),
            false => BasicReject { delivery_tag, requeue }.into(),
        };
        let (method, step) = match self.rng.below(20) {
            0..2 => return,
            // A subscriber would not know which of the deliveries in flight this has requeued.
            2 if multiple && self.mode.polls => (BasicRecoverAsync { requeue: true }.into(), None),
            2..6 => (refusal(true), None),
            6..9 => (refusal(false), Some(MessageStep::Rejected)),
            _ => (BasicAck { delivery_tag, multiple }.into(), Some(MessageStep::Consumed)),
        };
        for message in self.held.split_off(if multiple { 0 } else { self.held.len() - 1 }) {
            step.into_iter().for_each(|step| queue.record(message, step));
        }
        self.peer.send(method);
    }
}
