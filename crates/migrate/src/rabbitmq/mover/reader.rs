//! Takes the messages that one queue has now, in order and in bounded batches.

use std::time::{Duration, Instant};

use lockgate_amqp::Moved;
use lockgate_amqp::codec::{
    BasicAck, BasicCancel, BasicConsume, BasicDeliver, BasicGet, BasicGetOk, BasicQos, Method, QueueDeclare,
    QueueDeclareOk,
};

use super::connection::{Connection, Listener};
use crate::fault::{Fault, Result};
use crate::rabbitmq::source::SourceQueue;

/// RabbitMQ sends the next batch while one is stored.
const WINDOW: u16 = 2 * BATCH_MESSAGES as u16;
const BATCH_MESSAGES: usize = 250;
const MIN_BATCH_BYTES: usize = 32 << 10;
const MAX_BATCH_BYTES: usize = 4 << 20;
/// Storing a batch should take about this part of the timeout, so that a slow link does not look like a silent one.
const TIMEOUT_SHARE: u32 = 20;
/// How long a batch waits for more messages, and how often an idle queue is counted.
const LINGER: Duration = Duration::from_millis(50);
const TAG: &str = "lockgate-migrate";

pub(super) struct Delivery {
    pub(super) tag: u64,
    pub(super) is_redelivered: bool,
    pub(super) message: Moved,
}

#[derive(PartialEq)]
enum State {
    Consuming,
    Cancelling,
    /// With the requests in flight. An auto-delete queue would vanish with its messages if a consumer were interrupted.
    Getting(u32),
    Done,
}

pub(super) struct Reader<'a> {
    connection: Connection<'a>,
    queue: &'a SourceQueue,
    /// As of the opening.
    pub(super) counts: QueueDeclareOk,
    /// The messages that are still to be taken.
    wanted: u32,
    batch_bytes: usize,
    last_bytes: usize,
    /// No earlier delivery is unacknowledged.
    acknowledged: u64,
    /// The tags to acknowledge at the close, once it is stopping.
    withheld: Option<Vec<u64>>,
    state: State,
}

fn count(queue: &SourceQueue) -> QueueDeclare {
    QueueDeclare { queue: queue.name.as_str().into(), passive: true, ..Default::default() }
}

impl<'a> Reader<'a> {
    /// Takes no message yet.
    pub(super) async fn open(listener: &'a Listener, queue: &'a SourceQueue) -> Result<Self> {
        let mut connection = Connection::open(listener, &queue.vhost).await?;
        let Method::QueueDeclareOk(counts) = connection.call(count(queue)).await? else {
            return Err(connection.unexpected());
        };
        Ok(Self {
            connection,
            queue,
            wanted: counts.message_count,
            counts,
            batch_bytes: MIN_BATCH_BYTES,
            last_bytes: 0,
            acknowledged: 0,
            withheld: None,
            state: State::Done,
        })
    }

    pub(super) fn start(&mut self) {
        self.state = State::Getting(0);
        if self.queue.auto_delete == Some(false) {
            self.state = State::Consuming;
            let queue = self.queue.name.as_str().into();
            self.connection.send(BasicQos { prefetch_count: WINDOW, ..Default::default() });
            self.connection.send(BasicConsume { queue, consumer_tag: TAG.into(), ..Default::default() });
        }
    }

    /// Takes only the messages in flight. RabbitMQ 3 puts a delivery that crosses a cancellation at the end of its quorum
    /// queue, so the window fills first, and nothing is acknowledged until the close.
    pub(super) fn stop(&mut self) {
        let taken = u64::from(self.counts.message_count - self.wanted);
        let window_end = if self.state == State::Consuming { self.acknowledged + u64::from(WINDOW) } else { 0 };
        if self.withheld.is_none() {
            self.wanted = self.wanted.min(window_end.saturating_sub(taken) as u32);
            self.withheld = Some(Vec::new());
        }
    }

    /// Sizes the next batch by the time that the last one took to store.
    pub(super) fn adapt(&mut self, took: Duration) {
        let is_fast = took < self.connection.listener.timeout / TIMEOUT_SHARE;
        let bytes = if is_fast { self.batch_bytes.max(self.last_bytes * 2) } else { self.last_bytes / 2 };
        self.batch_bytes = bytes.clamp(MIN_BATCH_BYTES, MAX_BATCH_BYTES);
    }

    pub(super) fn is_done(&self) -> bool {
        self.state == State::Done
    }

    fn request(&mut self) {
        match &mut self.state {
            State::Consuming if self.wanted == 0 => {
                self.connection.send(BasicCancel { consumer_tag: TAG.into(), no_wait: false });
                self.state = State::Cancelling;
            }
            State::Getting(0) if self.wanted == 0 => self.state = State::Done,
            State::Getting(pending @ 0) => {
                *pending = self.wanted.min(BATCH_MESSAGES as u32);
                for _ in 0..*pending {
                    self.connection.send(BasicGet { queue: self.queue.name.as_str().into(), ..Default::default() });
                }
            }
            _ => {}
        }
    }

    /// Adds the next messages to an empty batch, which keeps them if a later one fails.
    pub(super) async fn read(&mut self, batch: &mut Vec<Delivery>, max_body_bytes: u64) -> Result<()> {
        let started = Instant::now();
        self.last_bytes = 0;
        // While it is stopping, nothing else shows RabbitMQ that it is alive.
        self.connection.send_heartbeat();
        loop {
            self.request();
            if self.is_done()
                || batch.len() >= BATCH_MESSAGES
                || self.last_bytes >= self.batch_bytes
                || (!batch.is_empty() && started.elapsed() >= LINGER)
            {
                return Ok(());
            }
            let method = self.connection.receive_within(LINGER).await?;
            if let (State::Getting(pending), Some(_)) = (&mut self.state, &method) {
                *pending -= 1;
            }
            match method {
                Some(
                    Method::BasicDeliver(BasicDeliver { delivery_tag, redelivered, exchange, routing_key, .. })
                    | Method::BasicGetOk(BasicGetOk { delivery_tag, redelivered, exchange, routing_key, .. }),
                ) => {
                    let (properties, body) = self.connection.content(max_body_bytes).await?;
                    self.last_bytes += properties.len() + body.len();
                    self.wanted = self.wanted.saturating_sub(1);
                    let message = Moved { exchange, routing_key, properties, body };
                    batch.push(Delivery { tag: delivery_tag, is_redelivered: redelivered, message });
                }
                // The other messages have expired, or a client has taken them.
                Some(Method::BasicGetEmpty(_) | Method::QueueDeclareOk(QueueDeclareOk { message_count: 0, .. })) => {
                    self.wanted = 0
                }
                Some(Method::BasicCancelOk(_)) => self.state = State::Done,
                Some(Method::BasicCancel(_)) => {
                    return Err(Fault::lasting("it was deleted or has failed in RabbitMQ", "run the command again"));
                }
                None if batch.is_empty() && started.elapsed() >= self.connection.listener.timeout => {
                    return Err(self.connection.silent());
                }
                None if batch.is_empty() && self.state == State::Consuming => self.connection.send(count(self.queue)),
                _ => {}
            }
        }
    }

    /// Removes messages from RabbitMQ, given in ascending order. A channel holds back acknowledgements for a quorum
    /// queue once a few dozen are pending, and forgets those when it closes, so one covers all up to the first gap.
    pub(super) fn acknowledge(&mut self, tags: &[u64]) {
        if let Some(withheld) = &mut self.withheld {
            return withheld.extend(tags);
        }
        let run = tags.iter().zip(self.acknowledged + 1..).take_while(|(tag, next)| *tag == next).count();
        if run > 0 {
            self.acknowledged += run as u64;
            self.connection.send(BasicAck { delivery_tag: self.acknowledged, multiple: true });
        }
        for &delivery_tag in &tags[run..] {
            self.connection.send(BasicAck { delivery_tag, multiple: false });
        }
    }

    pub(super) async fn close(mut self) -> Result<()> {
        let withheld = self.withheld.take().unwrap_or_default();
        self.acknowledge(&withheld);
        self.connection.close().await
    }
}
