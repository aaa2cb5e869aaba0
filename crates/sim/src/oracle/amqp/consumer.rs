//! A consumer of all three queues. It continues after the faults until every confirmed message is delivered.

use std::rc::Rc;

use lockgate_amqp::codec::client::Received;
use lockgate_amqp::codec::{BasicAck, BasicQos, BasicReject, Method, QueueDeclare};

use super::peer::Peer;
use super::{QUEUES, RECONNECT_PAUSE, Shared, connect, is_rejected, message_in, record};
use crate::history::{AmqpEvent, AmqpQueue, Observation};
use crate::oracle::program::Host;
use crate::rng::Rng;
use crate::time::{SECOND, Time};

/// How long it waits for a missing message. Longer than a dead connection or gateway keeps its deliveries.
const DRAIN_TIMEOUT: Time = 60 * SECOND;
/// The interval between checks for the end of the workload.
const CHECK_INTERVAL: Time = SECOND;
/// The share of deliveries that it returns to their queue.
const REQUEUE_PER_MILLE: u64 = 30;

pub(super) struct Consumer {
    pub(super) host: Host,
    pub(super) rng: Rng,
    pub(super) shared: Rc<Shared>,
    pub(super) evicts_producers: bool,
}

impl Consumer {
    pub(super) async fn run(mut self) {
        while !self.is_complete() && self.use_connection().await.is_none() {
            self.host.sleep(RECONNECT_PAUSE).await;
        }
        record(&self.host, AmqpEvent::Drained);
    }

    fn is_draining(&self) -> bool {
        self.host.is_settling() && self.shared.running_publishers.get() == 0
    }

    fn is_complete(&self) -> bool {
        self.is_draining() && self.shared.confirmed.borrow().is_subset(&self.shared.delivered.borrow())
    }

    /// `None`: the connection has failed before the queues were drained.
    async fn use_connection(&mut self) -> Option<()> {
        let mut peer = connect(&self.host, &self.shared).await?;
        let prefetch_count = self.rng.within(1..=8) as u16;
        peer.call(BasicQos { prefetch_count, ..Default::default() }).await?;
        for (queue, _) in QUEUES {
            peer.consume(queue).await?;
        }
        peer.is_consuming = true;
        let mut idle_since = self.host.now();
        while !self.is_complete() {
            let received = peer.receive(self.host.now() + CHECK_INTERVAL).await?;
            if received.is_some() || !self.is_draining() {
                idle_since = self.host.now();
            }
            if let Some(received) = received {
                self.settle(&mut peer, &received);
            } else if self.host.now() >= idle_since + DRAIN_TIMEOUT {
                // A queue without a leader has lost nothing yet. The stage's time limit covers that case.
                for (queue, _) in QUEUES {
                    peer.call(QueueDeclare { queue: queue.into(), passive: true, ..Default::default() }).await?;
                }
                break;
            }
        }
        Some(())
    }

    fn settle(&mut self, peer: &mut Peer, received: &Received) {
        let Method::BasicDeliver(delivery) = &received.method else {
            return self.host.record(Observation::Unexpected(format!("an AMQP consumer got {:?}", received.method)));
        };
        let consumed = QUEUES.into_iter().find(|(name, _)| delivery.consumer_tag.text() == *name);
        let (queue, message) = (consumed.expect("a consumer's tag is its queue's name").1, message_in(received));
        let may_repeat = self.evicts_producers || queue == AmqpQueue::Dead;
        record(&self.host, AmqpEvent::Delivered { message, queue, is_redelivered: delivery.redelivered, may_repeat });
        self.shared.delivered.borrow_mut().insert((message, queue));
        let (delivery_tag, requeue) = (delivery.delivery_tag, self.rng.per_mille(REQUEUE_PER_MILLE));
        if requeue || (queue == AmqpQueue::Priority && is_rejected(message)) {
            peer.send(BasicReject { delivery_tag, requeue });
        } else {
            peer.send(BasicAck { delivery_tag, multiple: false });
        }
    }
}
