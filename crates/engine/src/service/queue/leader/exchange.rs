//! Routing dead messages through a dead-letter exchange, to any number of queues.
//!
//! A message stays dead until each of its queues has committed it. Its letter has a deduplication id, so a publish that
//! is repeated after a lost response or by the next leader is stored once.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lockgate_catalog::amqp::{Envelope, Route, route};
use lockgate_catalog::view::ClusterView;
use lockgate_wire::amqp::MAX_NAME_BYTES;
use lockgate_wire::batch::{Record, RecordHeader};
use lockgate_wire::death::{self, History, reason};
use lockgate_wire::queue::header;
use lockgate_wire::{TopicId, amqp_headers};
use roaring::RoaringTreemap;

use super::dead_letters::dead_letter;
use super::message::record_bytes;
use super::records::{Records, Stage};
use super::republish::{Batches, IN_FLIGHT_MESSAGES};
use crate::runtime::Ticket;
use crate::service::leader::Leader;
use crate::service::queue::state::Death;

/// The bytes that one step reads and sends, and the queues that it sends to.
const STEP_BYTES: usize = 8 << 20;
const STEP_QUEUES: usize = 256;
/// The routing keys of one message that are used.
const MAX_ROUTING_KEYS: usize = 256;

/// What a step could not send.
#[derive(Default)]
pub(super) struct Unsent {
    /// The messages that no queue takes.
    pub(super) unroutable: Vec<u64>,
    pub(super) error: Option<String>,
}

#[derive(Default)]
pub(super) struct Exchange {
    /// For each routed message, the queues that have not committed it.
    targets: BTreeMap<u64, BTreeSet<TopicId>>,
    in_flight: BTreeMap<Ticket, (TopicId, Vec<u64>)>,
}

impl Exchange {
    pub(super) fn is_busy(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Sends the first dead messages to their queues, in order for each queue.
    pub(super) fn publish(
        &mut self,
        cx: &mut Leader<'_>,
        group: (u64, &str),
        dead: &RoaringTreemap,
        records: &mut Records,
    ) -> Unsent {
        self.targets.retain(|offset, _| dead.contains(*offset));
        let view = cx.env.view.clone();
        let (mut batches, mut full) = (BTreeMap::<TopicId, Batches<'_>>::new(), BTreeSet::new());
        let (mut unsent, mut bytes) = (Unsent::default(), 0);
        'messages: for offset in dead.iter().take(IN_FLIGHT_MESSAGES) {
            if self.targets.get(&offset).is_some_and(|targets| targets.is_subset(&full)) {
                continue;
            }
            let Some(batch) = records.batch(cx, (group.0, Stage::DeadLetters), offset) else { break };
            let original = batch.record(offset).cloned().unwrap_or_default();
            let letter = Letter::new(cx, group, offset, original, batch.append_time);
            let targets = self.targets.entry(offset).or_insert_with(|| letter.targets(cx, &view));
            let delayed = amqp_headers::delayed(&letter.record).map(|record| (record, letter.route(cx, &view).delayed));
            targets.retain(|id| view.topic(*id).is_some());
            if targets.is_empty() {
                self.targets.remove(&offset);
                unsent.unroutable.push(offset);
            }
            for target in self.targets.get(&offset).into_iter().flatten().filter_map(|id| view.topic(*id)) {
                if full.contains(&target.id) {
                    continue;
                }
                if bytes >= STEP_BYTES || (batches.len() >= STEP_QUEUES && !batches.contains_key(&target.id)) {
                    break 'messages;
                }
                let batch = batches.entry(target.id).or_insert_with(|| Batches::new(target));
                let delayed = delayed.as_ref().filter(|(_, queues)| queues.binary_search(&target.id).is_ok());
                match batch.push(cx, offset, delayed.map_or(&letter.record, |(record, _)| record)) {
                    Ok(true) => bytes += record_bytes(&letter.record),
                    Ok(false) => _ = full.insert(target.id),
                    Err(error) => unsent.error = Some(format!("message {offset} cannot be encoded: {error}")),
                }
            }
            bytes += record_bytes(&letter.record);
            if bytes >= STEP_BYTES {
                break;
            }
        }
        for (id, batch) in batches {
            self.in_flight.extend(batch.send(cx).into_iter().map(|(ticket, offsets)| (ticket, (id, offsets))));
        }
        unsent
    }

    /// Returns the messages that all their queues have now committed. `None`: the request is not one of these.
    pub(super) fn rpc_done(&mut self, ticket: Ticket, is_committed: bool) -> Option<Vec<u64>> {
        let (target, mut offsets) = self.in_flight.remove(&ticket)?;
        offsets.retain(|offset| {
            let is_done = is_committed
                && self.targets.get_mut(offset).is_some_and(|targets| targets.remove(&target) && targets.is_empty());
            is_done && self.targets.remove(offset).is_some()
        });
        Some(offsets)
    }
}

/// A dead message as it is published to the exchange.
struct Letter {
    record: Record,
    history: History,
    exchange: String,
    routing_keys: Vec<String>,
}

impl Letter {
    fn new(cx: &Leader<'_>, group: (u64, &str), offset: u64, original: Record, append_time: i64) -> Self {
        let (config, queue) = (&cx.topic.config, cx.topic.amqp_name());
        let mut original_keys: Vec<String> = texts(&original, header::ROUTING_KEY).take(MAX_ROUTING_KEYS).collect();
        // A message of another protocol is treated as if it had come through the default exchange.
        if original_keys.is_empty() {
            original_keys.push(queue.to_owned());
        }
        let routing_keys =
            config.dead_letter_routing_key.clone().map_or_else(|| original_keys.clone(), |key| vec![key]);
        let exchange = config.dead_letter_exchange.clone().unwrap_or_default();
        let mut history = History::of(&original);
        history.record(death::Death {
            queue: queue.to_owned(),
            reason: amqp_reason(cx.state.work.of(group.0).failure(offset).death()).to_owned(),
            count: 1,
            time_ms: cx.env.now.wall.0,
            exchange: texts(&original, header::EXCHANGE).next().unwrap_or_default(),
            routing_keys: original_keys,
            original_expiration: texts(&original, header::EXPIRATION).next(),
        });
        let mut record = dead_letter(original, cx, group, offset);
        let replaced = [header::EXCHANGE, header::ROUTING_KEY, header::DEATHS];
        record.headers.retain(|one| !replaced.iter().any(|name| one.name == name.as_bytes()));
        let mut add = |name: &'static str, value: Vec<u8>| {
            record.headers.push(RecordHeader { name: Bytes::from_static(name.as_bytes()), value: Some(value.into()) });
        };
        add(header::EXCHANGE, exchange.clone().into_bytes());
        routing_keys.iter().for_each(|key| add(header::ROUTING_KEY, key.clone().into_bytes()));
        add(header::DEATHS, history.to_header());
        add(header::DEDUP_ID, format!("dead-{}-{}-{offset}-{append_time}", cx.id, group.0).into_bytes());
        Self { record, history, exchange, routing_keys }
    }

    /// A missing exchange has no queues.
    fn route<'v>(&self, cx: &Leader<'_>, view: &'v ClusterView) -> Route<'v> {
        let routing_keys: Vec<&str> = self.routing_keys.iter().map(String::as_str).collect();
        let properties = self.record.header(header::PROPERTIES).map_or(&[][..], |encoded| encoded);
        let envelope = Envelope {
            namespace: cx.topic.namespace(),
            exchange: &self.exchange,
            routing_keys: &routing_keys,
            properties,
        };
        route(view, envelope, || amqp_headers::of(&self.record)).unwrap_or_default()
    }

    /// Its queues, without those that would close a cycle.
    fn targets(&self, cx: &Leader<'_>, view: &ClusterView) -> BTreeSet<TopicId> {
        let queues = self.route(cx, view).queues;
        queues.into_iter().filter(|queue| !self.history.is_cycle(queue.amqp_name())).map(|queue| queue.id).collect()
    }
}

/// The values of a header, as far as they fit AMQP's short strings.
fn texts<'a>(record: &'a Record, name: &'a str) -> impl Iterator<Item = String> + 'a {
    let values = record.headers.iter().filter(move |one| one.name == name).filter_map(|one| one.value.as_deref());
    values
        .filter(|value| value.len() <= MAX_NAME_BYTES)
        .filter_map(|value| str::from_utf8(value).ok())
        .map(str::to_owned)
}

fn amqp_reason(death: Death) -> &'static str {
    match death {
        Death::Rejected | Death::Malformed => reason::REJECTED,
        Death::MaxAttempts => reason::DELIVERY_LIMIT,
        Death::Expired => reason::EXPIRED,
        Death::Overflow => reason::MAXLEN,
    }
}
