//! A channel's consumers, its prefetch limits and its unacknowledged deliveries.
//!
//! Leaders apply a consumer's prefetch per partition. The limits that span partitions or consumers are applied here, by
//! holding leased messages back.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use lockgate_catalog::amqp::{Place, argument_problem};
use lockgate_wire::amqp::{CONSUMER_TIMEOUT, ReplyAddress};
use lockgate_wire::batch::{MAX_DECOMPRESSED_BYTES, decode};
use lockgate_wire::proto::ConsumerDetails;
use lockgate_wire::queue::UNLIMITED_PREFETCH;
use lockgate_wire::{Error, ErrorKind, PartitionId, TopicId};

use super::ack_deadlines::{AckDeadline, AckDeadlines};
use crate::codec::{BasicCancel, BasicConsume, BasicDeliver, BasicGet, BasicGetOk, BasicQos, ShortStr, Value};
use crate::context::{ChannelId, Context};
use crate::definitions::{describe, saturated};
use crate::failure::{Code, Failure};
use crate::gauge::Charge;
use crate::members::{Disposition, Event, Holder, Lease, Leased, Pulled, Subscription, Terms};
use crate::message::{Message, to_arguments};

/// The messages that a consumer with automatic acknowledgements leases ahead of its socket.
const AUTOMATIC_PREFETCH: u32 = 4_096;
/// The unsent bytes at which direct replies are dropped.
const MAX_REPLY_BACKLOG_BYTES: usize = 32 << 20;
/// An estimate of the frames around a message.
const DELIVERY_FRAMING_BYTES: usize = 96;
/// A token's description may be longer than any name.
const MAX_USER_BYTES: usize = 512;

const PRIORITY: &str = "x-priority";

struct Consumer {
    tag: ShortStr,
    queue: ShortStr,
    topic: TopicId,
    /// By partition.
    members: Vec<u64>,
    no_ack: bool,
    is_sole: bool,
    priority: i32,
    /// Its own argument, and the acknowledgement timeout in force.
    own_timeout_ms: Option<u64>,
    timeout_ms: Option<u64>,
    /// 0: no limit.
    prefetch: u16,
    unacknowledged: usize,
    waiting: VecDeque<(Leased, Charge)>,
    /// Whether the client may get deliveries.
    is_announced: bool,
}

impl Consumer {
    fn terms(&self, global_prefetch: u16) -> Terms {
        let limit = [self.prefetch, global_prefetch].into_iter().filter(|limit| *limit > 0).min();
        let prefetch = if self.no_ack { AUTOMATIC_PREFETCH } else { limit.map_or(UNLIMITED_PREFETCH, u32::from) };
        Terms { prefetch, is_sole: self.is_sole, is_cancelled: false, priority: self.priority }
    }

    /// About the size of the frames of the waiting messages that its prefetch allows.
    fn deliverable_bytes(&self) -> usize {
        let is_limited = self.prefetch > 0 && !self.no_ack;
        let credit = if is_limited { usize::from(self.prefetch) - self.unacknowledged } else { usize::MAX };
        let each = self.waiting.front().map_or(0, |(leased, _)| leased.lease.bytes + DELIVERY_FRAMING_BYTES);
        each * credit.min(self.waiting.len())
    }

    fn details(&self, channel: ChannelId, cx: &Context) -> ConsumerDetails {
        ConsumerDetails {
            tag: self.tag.text().into_owned(),
            user: cx.client.user[..cx.client.user.floor_char_boundary(MAX_USER_BYTES)].to_owned(),
            address: cx.broker.client_address.to_string(),
            node_id: cx.broker.address.node_id,
            channel: channel.number.into(),
            prefetch: self.prefetch.into(),
            no_ack: self.no_ack,
            is_exclusive: self.is_sole,
            ack_timeout_ms: self.timeout_ms.unwrap_or(0),
        }
    }

    /// Takes the queue's timeout, and subscribes to the partitions that have no member yet.
    fn follow_queue(&mut self, holder: Holder, global_prefetch: u16, cx: &mut Context) {
        self.timeout_ms = self.own_timeout_ms.or_else(|| timeout_ms(self.topic, cx));
        for partition in self.members.len() as u32..cx.native.partition_count(self.topic) {
            let (id, partition) = (cx.random.id(), PartitionId { topic: self.topic, partition });
            let subscription = Subscription::new(self.terms(global_prefetch), self.details(holder.channel, cx));
            cx.members.subscribe(id, holder, partition, subscription);
            self.members.push(id);
        }
    }
}

fn timeout_ms(queue: TopicId, cx: &Context) -> Option<u64> {
    cx.broker.view.topic(queue)?.consumer_timeout_ms()
}

fn is_below(count: usize, limit: u16) -> bool {
    limit == 0 || count < usize::from(limit)
}

/// The consumer of direct replies.
struct ReplyConsumer {
    tag: ShortStr,
    token: [u8; 16],
    address: ShortStr,
}

pub(super) struct Unacknowledged {
    pub(super) lease: Lease,
    /// 0 for `basic.get`.
    consumer: u64,
    deadline: Option<Box<AckDeadline>>,
}

/// The channel number that a direct reply's token starts with.
pub(super) fn channel_of_token(token: &[u8]) -> Option<u16> {
    token.first_chunk().map(|number| u16::from_be_bytes(*number))
}

pub(super) struct Consumers {
    channel: ChannelId,
    by_id: BTreeMap<u64, Consumer>,
    last_id: u64,
    reply: Option<ReplyConsumer>,
    /// The consumers with waiting messages, in round-robin order.
    turns: VecDeque<u64>,
    /// For consumers that start later.
    prefetch: u16,
    global_prefetch: u16,
    /// The unacknowledged deliveries that count towards the global prefetch.
    outstanding: usize,
    last_delivery_tag: u64,
    deadlines: AckDeadlines,
    pub(super) unacknowledged: BTreeMap<u64, Unacknowledged>,
}

impl Consumers {
    pub(super) fn describe(&self, details: &mut super::ChannelDetails) {
        details.consumers = self.by_id.len() as u32;
        details.prefetch = self.prefetch.into();
        details.unacknowledged = self.unacknowledged.len() as u32;
        details.delivered = self.last_delivery_tag;
    }

    pub(super) fn new(channel: ChannelId) -> Self {
        Self {
            channel,
            by_id: BTreeMap::new(),
            last_id: 0,
            reply: None,
            turns: VecDeque::new(),
            prefetch: 0,
            global_prefetch: 0,
            outstanding: 0,
            last_delivery_tag: 0,
            deadlines: AckDeadlines::default(),
            unacknowledged: BTreeMap::new(),
        }
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.turns.is_empty()
    }

    pub(super) fn reply_address(&self) -> Option<&ShortStr> {
        self.reply.as_ref().map(|reply| &reply.address)
    }

    pub(super) fn set_prefetch(&mut self, qos: &BasicQos, cx: &mut Context) -> Result<(), Failure> {
        if qos.prefetch_size != 0 {
            return Err(Code::NotImplemented.because(format!("prefetch_size!=0 ({})", qos.prefetch_size)));
        }
        if qos.global {
            self.global_prefetch = qos.prefetch_count;
        } else {
            self.prefetch = qos.prefetch_count;
        }
        for consumer in self.by_id.values_mut() {
            if !qos.global && cx.client.updates_running_consumers {
                consumer.prefetch = qos.prefetch_count;
            }
            let terms = consumer.terms(self.global_prefetch);
            consumer.members.iter().for_each(|id| cx.members.set_terms(*id, terms));
        }
        Ok(())
    }

    /// Checks what does not depend on the queue.
    pub(super) fn check(&self, method: &BasicConsume) -> Result<(), Failure> {
        let mut tags = self.by_id.values().map(|one| &one.tag).chain(self.reply.iter().map(|reply| &reply.tag));
        if tags.any(|tag| *tag == method.consumer_tag) {
            return Err(Code::NotAllowed.because(format!("attempt to reuse consumer tag '{}'", method.consumer_tag)));
        }
        for (name, value) in &to_arguments(&method.arguments) {
            if let Some(problem) = argument_problem(Place::Consumer, name, value) {
                return Err(Code::PreconditionFailed.because(format!("invalid arg '{name}': its value {problem}")));
            }
        }
        Ok(())
    }

    pub(super) fn consume_replies(&mut self, method: &BasicConsume, cx: &mut Context) -> Result<(), Failure> {
        if !method.no_ack {
            return Err(Code::PreconditionFailed.because("reply consumer cannot acknowledge"));
        }
        if self.reply.is_some() {
            return Err(Code::PreconditionFailed.because("reply consumer already set"));
        }
        let mut token: [u8; 16] = cx.random.bytes();
        token[..2].copy_from_slice(&self.channel.number.to_be_bytes());
        let address = ShortStr::from(ReplyAddress { connection: cx.broker.address, token }.to_string().as_str());
        self.reply = Some(ReplyConsumer { tag: method.consumer_tag.clone(), token, address });
        Ok(())
    }

    /// Returns the consumer's id. It gets no delivery until it is [announced](Self::announce).
    pub(super) fn add(&mut self, method: BasicConsume, topic: TopicId, cx: &mut Context) -> u64 {
        self.last_id += 1;
        let [priority, timeout_ms] =
            [PRIORITY, CONSUMER_TIMEOUT].map(|name| method.arguments.get(name).and_then(Value::as_integer));
        let mut consumer = Consumer {
            priority: priority.unwrap_or(0).clamp(i32::MIN.into(), i32::MAX.into()) as i32,
            own_timeout_ms: timeout_ms.map(i64::cast_unsigned),
            timeout_ms: None,
            tag: method.consumer_tag,
            queue: method.queue,
            topic,
            members: Vec::new(),
            no_ack: method.no_ack,
            is_sole: method.exclusive,
            prefetch: self.prefetch,
            unacknowledged: 0,
            waiting: VecDeque::new(),
            is_announced: false,
        };
        consumer.follow_queue(Holder { channel: self.channel, consumer: self.last_id }, self.global_prefetch, cx);
        self.by_id.insert(self.last_id, consumer);
        self.last_id
    }

    /// Returns whether every partition has accepted the consumer.
    pub(super) fn announce(&mut self, id: u64, cx: &Context) -> bool {
        self.by_id.get_mut(&id).is_some_and(|consumer| {
            consumer.is_announced = consumer.members.iter().all(|member| cx.members.has_started(*member));
            consumer.is_announced
        })
    }

    /// Follows changes of the queues. Fails if an acknowledgement is overdue.
    pub(super) fn refresh(&mut self, cx: &mut Context) -> Result<(), Failure> {
        for (&id, consumer) in &mut self.by_id {
            consumer.follow_queue(Holder { channel: self.channel, consumer: id }, self.global_prefetch, cx);
        }
        self.deadlines.check(self.channel.number, cx.now.mono)
    }

    /// Returns the consumer's members. An unknown tag is no error.
    pub(super) fn cancel(&mut self, tag: &ShortStr, cx: &mut Context) -> Vec<u64> {
        self.reply.take_if(|reply| reply.tag == *tag);
        let id = self.by_id.iter().find(|(_, consumer)| consumer.tag == *tag).map(|(id, _)| *id);
        id.and_then(|id| self.remove(id, cx)).map(|consumer| consumer.members).unwrap_or_default()
    }

    /// Its deliveries can still be acknowledged.
    fn remove(&mut self, id: u64, cx: &mut Context) -> Option<Consumer> {
        let mut consumer = self.by_id.remove(&id)?;
        self.turns.retain(|turn| *turn != id);
        let terms = Terms { is_cancelled: true, ..consumer.terms(self.global_prefetch) };
        consumer.members.iter().for_each(|member| cx.members.set_terms(*member, terms));
        consumer.waiting.drain(..).for_each(|(leased, _)| cx.members.settle(leased.lease, Disposition::Unseen));
        Some(consumer)
    }

    /// Stops all consumers of a closing channel.
    pub(super) fn stop(&mut self, cx: &mut Context) {
        self.reply = None;
        for id in self.by_id.keys().copied().collect::<Vec<_>>() {
            self.remove(id, cx);
        }
    }

    /// Fails if a consumer ends before it has started, or loses its permission.
    pub(super) fn notify(&mut self, id: u64, event: Event, cx: &mut Context) -> Result<(), Failure> {
        match (event, self.by_id.get_mut(&id)) {
            (Event::Delivered(messages), Some(consumer)) => {
                if consumer.waiting.is_empty() && !messages.is_empty() {
                    self.turns.push_back(id);
                }
                for leased in messages {
                    let charge = cx.memory.deliveries.charge(leased.lease.bytes);
                    consumer.waiting.push_back((leased, charge));
                }
            }
            (Event::Delivered(messages), None) => {
                messages.iter().for_each(|leased| cx.members.settle(leased.lease, Disposition::Unseen));
            }
            (Event::Ended(error), _) => {
                let Some(consumer) = self.remove(id, cx) else { return Ok(()) };
                if !consumer.is_announced || !matches!(error.kind, ErrorKind::TopicNotFound | ErrorKind::GroupNotEmpty)
                {
                    return Err(refusal(error, &consumer.queue, cx));
                }
                if cx.client.accepts_cancel {
                    cx.output.method(self.channel.number, BasicCancel { consumer_tag: consumer.tag, no_wait: true });
                }
            }
        }
        Ok(())
    }

    /// Sends the waiting messages that the limits and the socket allow. Returns whether there were any.
    pub(super) fn deliver(&mut self, cx: &mut Context) -> bool {
        let (tag_before, mut blocked) = (self.last_delivery_tag, 0);
        while blocked < self.turns.len()
            && cx.may_deliver()
            && let Some(id) = self.turns.pop_front()
        {
            let Some(consumer) = self.by_id.get_mut(&id) else { continue };
            let has_credit = is_below(consumer.unacknowledged, consumer.prefetch)
                && is_below(self.outstanding, self.global_prefetch);
            if !consumer.is_announced || !(consumer.no_ack || has_credit) {
                self.turns.push_back(id);
                blocked += 1;
                continue;
            }
            if self.last_delivery_tag == tag_before && self.global_prefetch == 0 {
                cx.reserve_for_deliveries(consumer.deliverable_bytes());
            }
            let Some((leased, _)) = consumer.waiting.pop_front() else { continue };
            blocked = 0;
            if !consumer.waiting.is_empty() {
                self.turns.push_back(id);
            }
            consumer.unacknowledged += usize::from(!consumer.no_ack);
            self.outstanding += usize::from(!consumer.no_ack);
            let message = Message::of(leased.record, &consumer.queue, leased.failures);
            let (consumer_tag, no_ack, timeout_ms) = (consumer.tag.clone(), consumer.no_ack, consumer.timeout_ms);
            self.send(consumer_tag, leased.is_redelivered, message, cx);
            self.track(Unacknowledged { lease: leased.lease, consumer: id, deadline: None }, no_ack, timeout_ms, cx);
        }
        self.last_delivery_tag > tag_before
    }

    fn send(&mut self, consumer_tag: ShortStr, redelivered: bool, message: Message, cx: &mut Context) {
        self.last_delivery_tag += 1;
        let (delivery_tag, Message { exchange, routing_key, properties, body }) = (self.last_delivery_tag, message);
        let method = BasicDeliver { consumer_tag, delivery_tag, redelivered, exchange, routing_key };
        cx.output.method(self.channel.number, method);
        cx.output.content(self.channel.number, &properties, &body);
    }

    /// Records the latest delivery.
    fn track(&mut self, mut delivery: Unacknowledged, no_ack: bool, timeout_ms: Option<u64>, cx: &mut Context) {
        cx.members.shown(delivery.lease);
        if no_ack {
            cx.members.settle(delivery.lease, Disposition::Ack);
        } else {
            delivery.deadline =
                timeout_ms.map(|ms| self.deadlines.start(self.last_delivery_tag, cx.now.mono, ms).into());
            self.unacknowledged.insert(self.last_delivery_tag, delivery);
        }
    }

    /// Sends the message that `basic.get` has leased. A leader of 0.4.0 may lease more than one, and gets the others back.
    pub(super) fn got(&mut self, method: &BasicGet, pulled: &Pulled, cx: &mut Context) -> Result<(), Failure> {
        for (position, leased) in cx.members.adopt(self.channel, pulled, cx.now.mono)?.into_iter().enumerate() {
            if cx.is_closing || position > 0 {
                cx.members.settle(leased.lease, Disposition::Unseen);
                continue;
            }
            self.last_delivery_tag += 1;
            let Message { exchange, routing_key, properties, body } =
                Message::of(leased.record, &method.queue, leased.failures);
            let reply = BasicGetOk {
                delivery_tag: self.last_delivery_tag,
                redelivered: leased.is_redelivered,
                exchange,
                routing_key,
                message_count: saturated(pulled.ready),
            };
            cx.output.method(self.channel.number, reply);
            cx.output.content(self.channel.number, &properties, &body);
            let delivery = Unacknowledged { lease: leased.lease, consumer: 0, deadline: None };
            self.track(delivery, method.no_ack, timeout_ms(pulled.partition.topic, cx), cx);
        }
        Ok(())
    }

    /// Delivers a direct reply, which is a batch of one record, if its token is this channel's.
    pub(super) fn replied(&mut self, token: &[u8], payload: Bytes, cx: &mut Context) {
        let Some(reply) = self.reply.as_ref().filter(|reply| reply.token[..] == *token) else { return };
        if cx.is_closing || cx.output.backlog_bytes() >= MAX_REPLY_BACKLOG_BYTES {
            return;
        }
        let batch = decode(payload, MAX_DECOMPRESSED_BYTES).ok();
        if let Some((_, record)) = batch.and_then(|mut batch| batch.records.pop()) {
            let (tag, message) = (reply.tag.clone(), Message::of(record, &reply.address, 0));
            self.send(tag, false, message, cx);
        }
    }

    /// Passes the deliveries that an acknowledgement names to `take`. With `multiple`, tag 0 names all.
    pub(super) fn select(
        &mut self,
        tag: u64,
        multiple: bool,
        mut take: impl FnMut(&mut Self, u64, Unacknowledged),
    ) -> Result<(), Failure> {
        let is_all = multiple && tag == 0;
        let last = self.unacknowledged.remove(&tag);
        if last.is_none() && !is_all {
            return Err(Code::PreconditionFailed.because(format!("unknown delivery tag {tag}")));
        }
        while multiple
            && self.unacknowledged.first_key_value().is_some_and(|(first, _)| is_all || *first < tag)
            && let Some((earlier, delivery)) = self.unacknowledged.pop_first()
        {
            take(self, earlier, delivery);
        }
        if let Some(delivery) = last {
            take(self, tag, delivery);
        }
        Ok(())
    }

    pub(super) fn settle(&mut self, delivery: &Unacknowledged, disposition: Disposition, cx: &mut Context) {
        delivery.deadline.iter().for_each(|deadline| self.deadlines.end(deadline));
        self.outstanding -= usize::from(delivery.consumer != 0);
        if let Some(consumer) = self.by_id.get_mut(&delivery.consumer) {
            consumer.unacknowledged -= 1;
        }
        // Only a delayed retry tells a failure from a requeue.
        let has_retry = || cx.members.queue_of(delivery.lease).and_then(|id| cx.broker.view.topic(id)?.delayed_retry());
        let is_requeue = disposition == Disposition::Retry && has_retry().is_none();
        cx.members.settle(delivery.lease, if is_requeue { Disposition::Requeue } else { disposition });
    }
}

fn refusal(error: Error, queue: &ShortStr, cx: &Context) -> Failure {
    let queue = describe(queue, &cx.client.namespace);
    match error.kind {
        ErrorKind::GroupNotEmpty => Code::AccessRefused.because(format!("{queue} in exclusive use")),
        ErrorKind::TopicNotFound => Code::NotFound.because(format!("no {queue}")),
        _ => error.into(),
    }
}
