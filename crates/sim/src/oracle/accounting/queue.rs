//! What the clients of one queue share.

use std::cell::{Cell, RefCell};

use lockgate_amqp::codec::client::Receiver;

use super::TIMEOUT;
use super::plan::Plan;
use crate::history::{AccountingEvent, MessageStep, Observation, QueueNo};
use crate::oracle::amqp::peer::Peer;
use crate::oracle::full_name;
use crate::oracle::program::{Host, Tap};
use crate::time::Time;

const PREFIX: &str = "accounted-";

pub(super) struct Queue {
    pub(super) host: Host,
    pub(super) number: QueueNo,
    pub(super) name: String,
    pub(super) topic_id: u64,
    pub(super) plan: Plan,
    /// The number of the last message.
    pub(super) published: Cell<u64>,
    /// The connections that broke while they used automatic acknowledgements.
    pub(super) broken: RefCell<Vec<Tap>>,
    used_until: Time,
}

impl Queue {
    pub(super) fn new(host: &Host, number: QueueNo, topic_id: u64, plan: Plan) -> Self {
        record(host, AccountingEvent::Created(number, plan.rules(), format!("topic {topic_id}, {plan:?}")));
        let (host, name, used_until) = (host.clone(), name_of(number), host.now() + plan.duration);
        Self { host, number, name, topic_id, plan, published: Cell::new(0), broken: RefCell::default(), used_until }
    }

    pub(super) fn is_in_use(&self) -> bool {
        self.host.now() < self.used_until && !self.host.is_settling()
    }

    pub(super) fn exists(&self) -> bool {
        topic_id(&self.host, self.number) == Some(self.topic_id)
    }

    pub(super) fn record(&self, message: u64, step: MessageStep) {
        record(&self.host, AccountingEvent::Message(self.number, message, step));
    }

    pub(super) fn cover(&self, variant: &'static str) {
        record(&self.host, AccountingEvent::Covered(variant));
    }

    /// Call it after the drain: a broker writes to a dead connection until it notices.
    pub(super) fn record_in_flight(&self) {
        for tap in self.broken.take() {
            let (mut receiver, mut written) = (Receiver::default(), tap.take());
            while let Some(received) = receiver.receive(&mut written).expect("a broker sends valid frames") {
                if !received.body.is_empty() {
                    self.record(message_in(&received.body), MessageStep::InFlight);
                }
            }
        }
    }

    pub(super) fn body(&self, message: u64) -> Vec<u8> {
        let mut body = message.to_be_bytes().to_vec();
        body.resize(self.plan.body_bytes() as usize, 0);
        body
    }
}

pub(super) fn message_in(body: &[u8]) -> u64 {
    u64::from_be_bytes(*body.first_chunk().expect("a body starts with its message's number"))
}

pub(super) fn name_of(queue: QueueNo) -> String {
    format!("{PREFIX}{queue}")
}

/// The inverse of [`name_of`], also for a full name.
pub(super) fn number_of(name: &[u8]) -> Option<QueueNo> {
    str::from_utf8(name).ok()?.split_once(PREFIX)?.1.parse().ok()
}

/// The queue's id in the newest catalog. No response could tell a deleted queue from a broker that lags.
pub(super) fn topic_id(host: &Host, queue: QueueNo) -> Option<u64> {
    host.catalog().topic_by_name(&full_name(&name_of(queue))).map(|topic| topic.id.0)
}

pub(super) fn record(host: &Host, event: AccountingEvent) {
    host.record(Observation::Accounting(event));
}

pub(super) async fn connect(host: &Host) -> Option<Peer> {
    let mut peer = Peer::open(host, TIMEOUT).await?;
    peer.may_lose_queue = true;
    Some(peer)
}
