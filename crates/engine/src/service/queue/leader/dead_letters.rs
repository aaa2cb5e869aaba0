//! Publishing dead messages to a group's dead-letter topic, at least once, or to its [exchange](super::exchange).
//!
//! A message stays dead, and retained, until the target has committed it. A lost response causes a duplicate.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_catalog::TopicConfig;
use lockgate_catalog::view::TopicView;
use lockgate_wire::MonoTime;
use lockgate_wire::batch::{Record, RecordHeader};
use lockgate_wire::queue::{header, parse_priority};
use roaring::RoaringTreemap;

use super::backlog::Backlog;
use super::changes::{Changes, Decision};
use super::delivery::STEP_MESSAGES;
use super::exchange::{Exchange, Unsent};
use super::hold;
use super::records::{Records, Stage};
use super::republish::Batches;
use crate::api::Outcome;
use crate::api::metrics::DropReason;
use crate::api::output::{About, Level};
use crate::config::limits::REPEAT_WARNING_MS;
use crate::runtime::Ticket;
use crate::service::leader::Leader;
use crate::service::queue::state::Death;

/// The pause after a failure.
const RETRY_MS: u64 = 500;

#[derive(Default)]
pub(super) struct DeadLetters {
    /// One publish per target partition, with its messages.
    in_flight: BTreeMap<Ticket, Vec<u64>>,
    exchange: Exchange,
    retry_at: MonoTime,
    /// Why the last attempt failed.
    pub(super) error: Option<String>,
    /// Since when attempts have been failing, or since the last warning about that.
    failing_since: Option<MonoTime>,
    has_warned: bool,
    /// The messages dropped since the last log line about that, with the first of them.
    dropped: Option<(u64, u64, Death)>,
    next_drop_warning: MonoTime,
    /// Restored messages that have no destination in the view of this version. A hold keeps them.
    parked: (u64, RoaringTreemap),
}

impl DeadLetters {
    /// Drops a dead message for lack of a dead-letter topic.
    pub(super) fn drop_message(&mut self, changes: &mut Changes, offset: u64, death: Death) {
        changes.push(Decision::Dropped, offset);
        // The operator has asked for an overflow to be dropped.
        if death != Death::Overflow {
            self.dropped.get_or_insert((0, offset, death)).0 += 1;
        }
    }

    /// Returns when the next log line is due.
    pub(super) fn log_dropped(&mut self, cx: &mut Leader<'_>, group: &str) -> Option<MonoTime> {
        // Temporary queues are many, and routinely lose their messages.
        self.dropped.take_if(|_| cx.topic.config.is_temporary());
        if let Some((count, offset, death)) = self.dropped.take_if(|_| self.next_drop_warning <= cx.now()) {
            self.next_drop_warning = cx.now().plus_ms(REPEAT_WARNING_MS);
            let (topic, partition, reason) = (&cx.topic.name, cx.id.partition, drop_reason(death).name());
            let remedy = match cx.topic.config.dead_letter_exchange {
                Some(_) => "the dead-letter exchange routes them to no queue, or in a cycle",
                None => "set dead_letter to keep them",
            };
            let message = format!(
                "work group {group} of topic {topic} dropped dead messages: {count}, the first at partition {partition} \
                 offset {offset} ({reason}); {remedy}"
            );
            cx.outbox.log_about(Level::Warn, About::default().of(cx.id), message);
        }
        self.dropped.map(|_| self.next_drop_warning)
    }

    /// Publishes the next dead messages. Returns when to call again.
    pub(super) fn run(
        &mut self,
        cx: &mut Leader<'_>,
        (group, config): ((u64, &str), &TopicConfig),
        (backlog, changes): (&mut Backlog, &mut Changes),
        records: &mut Records,
    ) -> Option<MonoTime> {
        if backlog.dead.is_empty() || !self.in_flight.is_empty() || self.exchange.is_busy() || changes.is_congested() {
            return None;
        }
        if self.retry_at > cx.now() {
            return Some(self.retry_at);
        }
        let (view, mut dropped) = (cx.env.view.clone(), Vec::new());
        if self.parked.0 != view.version {
            self.parked = (view.version, RoaringTreemap::new());
        }
        let dead = if self.parked.1.is_empty() { &backlog.dead } else { &(&backlog.dead - &self.parked.1) };
        if dead.is_empty() {
            return Some(cx.now().plus_ms(hold::RECHECK_MS));
        }
        match config.dead_letter.as_ref().map(|name| (name, view.topic_by_name(name))) {
            Some((_, Some(target))) => self.publish(cx, group, target, backlog, records),
            Some((name, None)) => self.failed(cx, group.1, format!("topic {name} does not exist; create it")),
            // The setting may be newer than this node's view.
            None if !cx.env.may_delete() => self.retry_at = cx.now().plus_ms(RETRY_MS),
            None if config.dead_letter_exchange.is_none() => dropped.extend(dead.iter().take(STEP_MESSAGES)),
            // So may a binding.
            None if cx.env.routing_lease_end() <= cx.now() => self.retry_at = cx.now().plus_ms(RETRY_MS),
            None => {
                let Unsent { unroutable, error } = self.exchange.publish(cx, group, dead, records);
                error.into_iter().for_each(|why| self.failed(cx, group.1, why));
                dropped = unroutable;
            }
        }
        let (held, dropped) = dropped.split_at(dropped.partition_point(|offset| *offset < hold::restored_end(cx)));
        for &offset in dropped {
            let death = cx.state.work.of(group.0).failure(offset).death();
            let reason =
                config.dead_letter_exchange.as_ref().map_or(drop_reason(death), |_| DropReason::UnroutableLetter);
            cx.outbox.metrics.work.count_drops(reason, 1);
            backlog.withdraw(offset);
            self.drop_message(changes, offset, death);
        }
        if !held.is_empty() {
            self.parked.1.extend(held);
            self.error =
                Some("restored dead messages have no destination; `lockgate backup release` drops them".into());
            return Some(cx.now());
        }
        Some(self.retry_at).filter(|at| *at > cx.now())
    }

    fn publish(
        &mut self,
        cx: &mut Leader<'_>,
        group: (u64, &str),
        target: &TopicView,
        backlog: &Backlog,
        records: &mut Records,
    ) {
        let mut batches = Batches::new(target);
        for offset in backlog.dead.iter().take(batches.max_messages()) {
            let Some(batch) = records.batch(cx, (group.0, Stage::DeadLetters), offset) else { break };
            let letter = dead_letter(batch.record(offset).cloned().unwrap_or_default(), cx, group, offset);
            match batches.push(cx, offset, &letter) {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => self.failed(cx, group.1, format!("message {offset} cannot be encoded: {error}")),
            }
        }
        self.in_flight = batches.send(cx);
    }

    /// Returns the messages that all their targets have committed.
    pub(super) fn rpc_done(&mut self, cx: &mut Leader<'_>, group: &str, ticket: Ticket, outcome: &Outcome) -> Vec<u64> {
        let own = self.in_flight.remove(&ticket).or_else(|| self.exchange.rpc_done(ticket, outcome.is_ok()));
        let Some(offsets) = own else { return Vec::new() };
        if let Err(error) = outcome {
            self.failed(cx, group, error.message.clone());
            return Vec::new();
        }
        if self.retry_at <= cx.now() {
            (self.error, self.failing_since, self.has_warned) = (None, None, false);
        }
        offsets
    }

    /// A leader change of the target is routine, so only a failure that lasts is logged.
    fn failed(&mut self, cx: &mut Leader<'_>, group: &str, why: String) {
        self.retry_at = cx.now().plus_ms(RETRY_MS);
        let pause_ms = if self.has_warned { REPEAT_WARNING_MS } else { 10 * RETRY_MS };
        if cx.now().ms_since(*self.failing_since.get_or_insert(cx.now())) >= pause_ms {
            (self.failing_since, self.has_warned) = (Some(cx.now()), true);
            let message =
                format!("work group {group} of topic {} cannot publish its dead letters: {why}", cx.topic.name);
            cx.outbox.log_about(Level::Warn, About::default().of(cx.id), message);
        }
        self.error = Some(why);
    }
}

pub(super) fn drop_reason(death: Death) -> DropReason {
    match death {
        Death::Rejected => DropReason::Rejected,
        Death::MaxAttempts => DropReason::MaxAttempts,
        Death::Expired => DropReason::Expired,
        Death::Malformed => DropReason::Malformed,
        Death::Overflow => DropReason::Overflow,
    }
}

pub(super) fn dead_letter(mut record: Record, cx: &Leader<'_>, (id, group): (u64, &str), offset: u64) -> Record {
    let ledger = cx.state.work.of(id);
    let failure = ledger.failure(offset);
    let error = ledger.errors.get(&offset).map(|text| (header::DEAD_ERROR, text.to_string()));
    let added = [
        (header::DEAD_REASON, drop_reason(failure.death()).name().to_owned()),
        (header::DEAD_TOPIC, cx.topic.name.clone()),
        (header::DEAD_PARTITION, cx.id.partition.to_string()),
        (header::DEAD_OFFSET, offset.to_string()),
        (header::DEAD_GROUP, group.to_owned()),
        (header::DEAD_ATTEMPTS, failure.count.to_string()),
    ];
    record.headers.retain(|one| !header::is_reserved(&one.name));
    // A target with priorities would reject the letter for ever.
    record
        .headers
        .retain(|one| one.name != header::PRIORITY.as_bytes() || parse_priority(one.value.as_deref()).is_ok());
    let header = |(name, value): (&'static str, String)| RecordHeader {
        name: Bytes::from_static(name.as_bytes()),
        value: Some(value.into()),
    };
    record.headers.extend(added.into_iter().chain(error).map(header));
    record
}
