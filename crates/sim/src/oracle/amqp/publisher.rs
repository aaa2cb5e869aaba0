//! A publisher with confirms. It never repeats a message, so any second copy is the broker's.

use std::collections::BTreeMap;
use std::rc::Rc;

use lockgate_amqp::codec::{ConfirmSelect, Method};

use super::peer::Peer;
use super::{
    COMMON_KEY, EXCHANGE, MAX_PRIORITY, METHOD_TIMEOUT, PLAIN, RECONNECT_PAUSE, Shared, connect, is_rejected,
    message_in, record,
};
use crate::history::{AmqpEvent, AmqpQueue, ClientNo, Observation};
use crate::oracle::program::Host;
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

/// Long enough for most leader changes.
const CONFIRM_TIMEOUT: Time = 15 * SECOND;
/// The stride between the message numbers of two publishers.
const MESSAGES_APART: u64 = 1_000_000;

pub(super) struct Publisher {
    host: Host,
    rng: Rng,
    shared: Rc<Shared>,
    /// The last message or routing key.
    serial: u64,
}

impl Publisher {
    pub(super) fn new(host: Host, rng: Rng, shared: Rc<Shared>, client: ClientNo) -> Self {
        Self { host, rng, shared, serial: u64::from(client) * MESSAGES_APART }
    }

    /// One that `binds` uses each routing key only once, right after its `bind-ok` on another connection.
    pub(super) async fn run(mut self, binds: bool) {
        self.shared.running_publishers.set(self.shared.running_publishers.get() + 1);
        while !self.host.is_settling() {
            self.use_connection(binds).await;
            self.host.sleep(RECONNECT_PAUSE).await;
        }
        self.shared.running_publishers.set(self.shared.running_publishers.get() - 1);
    }

    async fn use_connection(&mut self, binds: bool) -> Option<()> {
        let mut peer = connect(&self.host, &self.shared).await?;
        peer.call(ConfirmSelect::default()).await?;
        while !self.host.is_settling() {
            let key = if binds { self.bind().await } else { Some(COMMON_KEY) };
            if let Some(key) = key {
                self.publish(&mut peer, key).await?;
            }
            let pause = if binds { SECOND..=3 * SECOND } else { 100 * MS..=800 * MS };
            self.host.sleep(self.rng.within(pause)).await;
        }
        Some(())
    }

    /// Binds the plain queue with a new key, and returns that.
    async fn bind(&mut self) -> Option<u64> {
        self.serial += 1;
        let (key, mut peer) = (self.serial, Peer::open(&self.host, METHOD_TIMEOUT).await?);
        peer.bind(PLAIN, EXCHANGE, &key.to_string()).await?;
        record(&self.host, AmqpEvent::Bound(key));
        Some(key)
    }

    /// Sends a few messages, and waits for their confirms.
    async fn publish(&mut self, peer: &mut Peer, key: u64) -> Option<()> {
        let mut unconfirmed: BTreeMap<u64, u64> = BTreeMap::new();
        for _ in 0..self.rng.within(1..=3) {
            self.serial += 1;
            let (message, priority) = (self.serial, self.rng.within(0..=u64::from(MAX_PRIORITY)) as u8);
            record(&self.host, AmqpEvent::Published { message, key });
            peer.publish(EXCHANGE, &key.to_string(), message, priority);
            unconfirmed.insert(peer.last_tag, message);
        }
        let deadline = self.host.now() + CONFIRM_TIMEOUT;
        while !unconfirmed.is_empty() {
            let received = peer.receive(deadline).await??;
            match &received.method {
                Method::BasicAck(ack) => unconfirmed.retain(|tag, message| {
                    let is_confirmed = *tag == ack.delivery_tag || (ack.multiple && *tag < ack.delivery_tag);
                    if is_confirmed {
                        self.confirmed(*message, key);
                    }
                    !is_confirmed
                }),
                Method::BasicReturn(_) => record(&self.host, AmqpEvent::Returned(message_in(&received))),
                other => self.host.record(Observation::Unexpected(format!("an AMQP publisher got {other:?}"))),
            }
        }
        Some(())
    }

    fn confirmed(&self, message: u64, key: u64) {
        let mut queues = vec![AmqpQueue::Plain];
        if key == COMMON_KEY {
            queues.push(AmqpQueue::Priority);
            queues.extend(is_rejected(message).then_some(AmqpQueue::Dead));
        }
        for queue in queues {
            self.shared.confirmed.borrow_mut().insert((message, queue));
            record(&self.host, AmqpEvent::Confirmed(message, queue));
        }
    }
}
