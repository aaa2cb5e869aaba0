//! The random settings and clients of one queue.

use std::collections::BTreeMap;

use lockgate_amqp::codec::{QueueDeclare, TableBuilder};

use super::{AccountingScope, EXCHANGE};
use crate::history::{LetterRoute, QueueRules};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

/// Longer than any run with its clock jumps. A rule with this time must remove nothing.
pub(super) const LONG_MS: u64 = 30 * 24 * 3_600_000;
pub(super) const MAX_PRIORITY: u64 = 3;
/// Short, so that abandoned leases return while the queue is in use.
pub(super) const LEASE: &str = "3s";
const MAX_BATCH_BYTES: u64 = 64 << 10;
/// The lowest value of `max_bytes`, which only large bodies reach.
const MAX_BYTES: u64 = 1 << 20;
const SMALL_BODY_BYTES: u64 = 8;
const LARGE_BODY_BYTES: u64 = 40 << 10;
/// An upper bound on what the log adds to a body.
const OVERHEAD_BYTES: u64 = 1 << 10;
/// The last one is never reached.
const LENGTHS: [u64; 5] = [0, 1, 5, 20, 10_000];
/// The share of the queues that have any one rule.
const RULE_PER_MILLE: u64 = 250;

#[derive(Clone, Copy, Debug)]
pub(super) struct AmqpMode {
    /// It loops over `basic.get` instead of using `basic.consume`.
    pub(super) polls: bool,
    pub(super) no_ack: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Consumption {
    Amqp(AmqpMode),
    Lease,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DeadLetters {
    Topic,
    DefaultExchange,
    NamedExchange,
    MissingExchange,
    UnboundKey,
}

impl DeadLetters {
    const TO_SINK: [Self; 3] = [Self::Topic, Self::DefaultExchange, Self::NamedExchange];

    /// The exchange and the routing key.
    fn route(self, sink: &str) -> Option<[&str; 2]> {
        match self {
            Self::Topic => None,
            Self::DefaultExchange => Some(["", sink]),
            Self::NamedExchange => Some([EXCHANGE, sink]),
            Self::MissingExchange => Some(["missing", sink]),
            Self::UnboundKey => Some([EXCHANGE, "unbound"]),
        }
    }
}

/// The default is a queue that removes nothing.
#[derive(Clone, Default, Debug)]
pub(super) struct Plan {
    /// By their native names, without those of dead letters.
    settings: BTreeMap<&'static str, String>,
    dead_letters: Option<DeadLetters>,
    /// CreateTopic creates it, and not `queue.declare`.
    pub(super) is_native: bool,
    /// The time to live that some messages have themselves.
    pub(super) own_ttl_ms: Option<u64>,
    pub(super) consumers: Vec<Consumption>,
    pub(super) duration: Time,
}

impl Plan {
    pub(super) fn draw(rng: &mut Rng, scope: AccountingScope) -> Self {
        let mut plan = Self { duration: rng.within(3 * SECOND..=7 * SECOND), ..Self::default() };
        let times_ms = [0, 50, 500, 2_000, LONG_MS];
        plan.own_ttl_ms = rng.per_mille(RULE_PER_MILLE).then(|| *rng.pick(&times_ms));
        plan.maybe_set(rng, "message_ttl_ms", &times_ms);
        plan.maybe_set(rng, "idle_expiry_ms", &[500, 2_000, 5_000, LONG_MS]);
        plan.maybe_set(rng, "auto_delete", &[true]);
        plan.maybe_set(rng, "max_attempts", &[1, 2, 3]);
        plan.maybe_set(rng, "max_priority", &[MAX_PRIORITY]);
        plan.maybe_set(rng, "exclusive", &[true]);
        plan.draw_limits(rng, scope);
        plan.dead_letters = match rng.below(10) {
            0..3 => None,
            3 => Some(DeadLetters::MissingExchange),
            4 => Some(DeadLetters::UnboundKey),
            _ => Some(*rng.pick(&DeadLetters::TO_SINK)),
        };
        if rng.per_mille(120) {
            // A delay queue, which independent draws would seldom produce.
            let ttl_ms = rng.within(300..=1_500);
            plan.set("message_ttl_ms", ttl_ms);
            plan.set("idle_expiry_ms", 2 * ttl_ms);
            plan.dead_letters = Some(*rng.pick(&DeadLetters::TO_SINK));
        } else {
            for _ in 0..*rng.pick(&[0, 1, 1, 1, 2, 2, 3]) {
                let mode = AmqpMode { polls: rng.coin(), no_ack: rng.coin() };
                plan.consumers.push(if rng.per_mille(300) { Consumption::Lease } else { Consumption::Amqp(mode) });
            }
        }
        plan.draw_protocol(rng);
        plan
    }

    /// A delay queue whose messages last long enough for a backup.
    pub(super) fn for_restore(rng: &mut Rng, ttl_ms: u64) -> Self {
        let mut plan = Self { dead_letters: Some(*rng.pick(&DeadLetters::TO_SINK)), ..Self::default() };
        if rng.coin() {
            plan.set("message_ttl_ms", ttl_ms);
        } else {
            plan.own_ttl_ms = Some(ttl_ms);
        }
        plan.maybe_set(rng, "max_priority", &[MAX_PRIORITY]);
        plan.maybe_set(rng, "exclusive", &[true]);
        plan.draw_protocol(rng);
        plan
    }

    fn draw_limits(&mut self, rng: &mut Rng, scope: AccountingScope) {
        if rng.per_mille(40) && !scope.has_slow_paths {
            self.set("max_bytes", MAX_BYTES);
        } else {
            self.maybe_set(rng, "max_messages", &LENGTHS[1..]);
        }
        self.set("overflow", rng.pick(&["reject", "drop_oldest", "drop_oldest"]));
        self.maybe_set(rng, "max_ready_messages", &LENGTHS);
        if rng.coin() {
            self.maybe_set(rng, "max_ready_bytes", &LENGTHS.map(|length| length * self.body_bytes()));
        }
        self.set("ready_overflow", rng.pick(&["drop_head", "drop_head", "reject", "reject_dead_letter"]));
    }

    fn draw_protocol(&mut self, rng: &mut Rng) {
        self.is_native = rng.per_mille(200) || self.dead_letters == Some(DeadLetters::Topic);
        if self.is_native {
            self.maybe_set(rng, "count_requeues", &[true]);
        }
    }

    fn set(&mut self, name: &'static str, value: impl ToString) {
        self.settings.insert(name, value.to_string());
    }

    fn maybe_set(&mut self, rng: &mut Rng, name: &'static str, values: &[impl ToString]) {
        if rng.per_mille(RULE_PER_MILLE) {
            self.set(name, rng.pick(values).to_string());
        }
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.settings.get(name)?.parse().ok()
    }

    fn is(&self, name: &str, value: &str) -> bool {
        self.settings.get(name).is_some_and(|own| own == value)
    }

    pub(super) fn has_large_bodies(&self) -> bool {
        self.settings.contains_key("max_bytes")
    }

    pub(super) fn body_bytes(&self) -> u64 {
        if self.has_large_bodies() { LARGE_BODY_BYTES } else { SMALL_BODY_BYTES }
    }

    /// Whether the queue's own time to live may end during the run.
    pub(super) fn expires_messages(&self) -> bool {
        self.number("message_ttl_ms").is_some_and(|ms| ms < LONG_MS)
    }

    /// A message that is confirmed within this time of a declaration expires before the queue does, even on drifting and
    /// slewing clocks. `None` with consumers, because a leased message does not expire.
    pub(super) fn expiry_lead(&self) -> Option<Time> {
        let (ttl_ms, idle_ms) = (self.number("message_ttl_ms")?, self.number("idle_expiry_ms")?);
        (idle_ms * 9 / 10).checked_sub(ttl_ms * 13 / 10).filter(|_| self.consumers.is_empty()).map(|ms| ms * MS)
    }

    pub(super) fn rules(&self) -> QueueRules {
        let length = |messages: &str, bytes: &str, message_bytes: u64| {
            self.number(messages).into_iter().chain(self.number(bytes).map(|bytes| bytes / message_bytes)).min()
        };
        let subscribes = self.consumers.iter().any(|one| matches!(one, Consumption::Amqp(mode) if !mode.polls));
        QueueRules {
            drop_head_above: length("max_ready_messages", "max_ready_bytes", self.body_bytes())
                .filter(|_| self.is("ready_overflow", "drop_head")),
            reject_due_above: length("max_ready_messages", "max_ready_bytes", self.body_bytes())
                .filter(|_| self.is("ready_overflow", "reject_dead_letter")),
            drop_oldest_above: length("max_messages", "max_bytes", self.body_bytes() + OVERHEAD_BYTES)
                .filter(|_| self.is("overflow", "drop_oldest")),
            limits_attempts: self.settings.contains_key("max_attempts"),
            is_temporary: self.number("idle_expiry_ms").is_some_and(|ms| ms < LONG_MS)
                || (self.is("auto_delete", "true") && subscribes),
            letters: match self.dead_letters {
                None => LetterRoute::Unset,
                Some(route) if DeadLetters::TO_SINK.contains(&route) => LetterRoute::Sink,
                Some(_) => LetterRoute::Unroutable,
            },
        }
    }

    pub(super) fn native_settings(&self, sink: &str) -> BTreeMap<String, String> {
        let batch_bytes = MAX_BATCH_BYTES.to_string();
        let mut all = BTreeMap::from([
            ("max_batch_bytes", batch_bytes.as_str()),
            ("lease_ms", LEASE),
            ("max_attempts", "0"),
            ("retry_backoff_ms", "50ms"),
            ("retry_backoff_max_ms", "1s"),
        ]);
        all.extend(self.settings.iter().map(|(name, value)| (*name, value.as_str())));
        match self.dead_letters.map(|letters| letters.route(sink)) {
            Some(Some([exchange, key])) => {
                let exchange = if exchange.is_empty() { "\"\"" } else { exchange };
                all.extend([("dead_letter_exchange", exchange), ("dead_letter_routing_key", key)]);
            }
            Some(None) => all.extend([("dead_letter", sink)]),
            None => {}
        }
        all.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    pub(super) fn declaration(&self, queue: &str, sink: &str) -> QueueDeclare {
        let mut arguments = TableBuilder::default();
        arguments.integer("x-lockgate-max-batch-bytes", MAX_BATCH_BYTES as i64);
        for (name, value) in &self.settings {
            let number = || value.parse::<i64>().expect("the setting is a number");
            match (*name, value.as_str()) {
                ("auto_delete", _) => continue,
                ("message_ttl_ms", _) => arguments.integer("x-message-ttl", number()),
                ("idle_expiry_ms", _) => arguments.integer("x-expires", number()),
                ("max_attempts", _) => arguments.integer("x-delivery-limit", number() - 1),
                ("max_priority", _) => arguments.integer("x-max-priority", number()),
                ("exclusive", _) => arguments.flag("x-single-active-consumer", true),
                ("max_ready_messages", _) => arguments.integer("x-max-length", number()),
                ("max_ready_bytes", _) => arguments.integer("x-max-length-bytes", number()),
                ("ready_overflow", "drop_head") => arguments.text("x-overflow", "drop-head"),
                ("ready_overflow", "reject") => arguments.text("x-overflow", "reject-publish"),
                ("ready_overflow", _) => arguments.text("x-overflow", "reject-publish-dlx"),
                _ => arguments.text(format!("x-lockgate-{name}"), value),
            };
        }
        if let Some([exchange, key]) = self.dead_letters.and_then(|letters| letters.route(sink)) {
            arguments.text("x-dead-letter-exchange", exchange).text("x-dead-letter-routing-key", key);
        }
        let (auto_delete, arguments) = (self.is("auto_delete", "true"), arguments.build());
        QueueDeclare { queue: queue.into(), durable: true, auto_delete, arguments, ..Default::default() }
    }
}
