//! Publishing dead messages to a group's dead-letter topic, at least once.
//!
//! A message stays dead, and retained, until the target has committed it. A lost response causes a duplicate.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_catalog::TopicConfig;
use lockgate_catalog::view::TopicView;
use lockgate_wire::batch::{BatchBuilder, Record, RecordHeader};
use lockgate_wire::partitioner::partition_of_key;
use lockgate_wire::queue::header;
use lockgate_wire::{MonoTime, PartitionId, proto};

use super::backlog::Backlog;
use super::changes::{Changes, Decision};
use super::delivery::STEP_MESSAGES;
use super::message::{builder_for, record_bytes};
use super::records::{Records, Stage};
use crate::api::output::{About, Level};
use crate::api::{Outcome, Request};
use crate::config::limits::REPEAT_WARNING_MS;
use crate::runtime::Ticket;
use crate::service::leader::Leader;
use crate::service::queue::state::{Death, Failure};

/// The most messages and bytes in flight per group and partition.
const IN_FLIGHT_MESSAGES: usize = 1_000;
const IN_FLIGHT_BYTES: u64 = 1 << 20;
/// The pause after a failure.
const RETRY_MS: u64 = 500;

#[derive(Default)]
pub(super) struct DeadLetters {
    /// One publish per target partition, with its messages.
    in_flight: BTreeMap<Ticket, Vec<u64>>,
    retry_at: MonoTime,
    /// Why the last attempt failed.
    pub(super) error: Option<String>,
    /// Since when attempts have been failing, or since the last warning about that.
    failing_since: Option<MonoTime>,
    has_warned: bool,
}

impl DeadLetters {
    /// Publishes the next dead messages. Returns when to call again.
    pub(super) fn run(
        &mut self,
        cx: &mut Leader<'_>,
        (group, config): ((u64, &str), &TopicConfig),
        (backlog, changes): (&mut Backlog, &mut Changes),
        records: &mut Records,
    ) -> Option<MonoTime> {
        if backlog.dead.is_empty() || !self.in_flight.is_empty() || changes.is_congested() {
            return None;
        }
        if self.retry_at > cx.now() {
            return Some(self.retry_at);
        }
        let view = cx.env.view.clone();
        match config.dead_letter.as_ref().map(|name| (name, view.topic_by_name(name))) {
            Some((_, Some(target))) => self.publish(cx, group, target, backlog, records),
            Some((name, None)) => self.failed(cx, group.1, format!("topic {name} does not exist; create it")),
            // The setting may be newer than this node's view.
            None if cx.env.is_behind => self.retry_at = cx.now().plus_ms(RETRY_MS),
            None => {
                for offset in backlog.dead.iter().take(STEP_MESSAGES).collect::<Vec<_>>() {
                    backlog.withdraw(offset);
                    changes.push(Decision::Dropped, offset);
                }
            }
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
        let partitions = target.open_partitions().len() as u32;
        let max_messages = Some(target.max_batch_records() as usize).filter(|max| *max > 0).unwrap_or(usize::MAX);
        let max_bytes = target.config.max_batch_bytes.min(IN_FLIGHT_BYTES) as usize;
        let (mut batches, mut bytes) = (BTreeMap::<u32, (BatchBuilder, Vec<u64>)>::new(), 0);
        for offset in backlog.dead.iter().take(max_messages.min(IN_FLIGHT_MESSAGES)) {
            let Some(batch) = records.batch(cx, (group.0, Stage::DeadLetters), offset) else { break };
            let failure = cx.state.work.of(group.0).failure(offset);
            let letter = dead_letter(batch.record(offset).cloned().unwrap_or_default(), cx, (group.1, offset), failure);
            if bytes > 0 && bytes + record_bytes(&letter) > max_bytes {
                break;
            }
            bytes += record_bytes(&letter);
            let partition =
                letter.key.as_ref().map_or(cx.id.partition % partitions, |key| partition_of_key(key, partitions));
            let (builder, offsets) =
                batches.entry(partition).or_insert_with(|| (builder_for(&letter, max_bytes as u64), Vec::new()));
            match builder.push(&letter) {
                Ok(()) => offsets.push(offset),
                Err(error) => self.failed(cx, group.1, format!("message {offset} cannot be encoded: {error}")),
            }
        }
        for (partition, (builder, offsets)) in batches.into_iter().filter(|(_, (builder, _))| !builder.is_empty()) {
            let (topic_id, partitioning_version) = (target.id.0, target.partitioning_version);
            let body = proto::Publish { topic_id, partition, ack: proto::Ack::Quorum as i32, partitioning_version };
            let route = (cx.id, PartitionId { topic: target.id, partition });
            let ticket = cx.outbox.leader_rpc.send(cx.env.now.mono, route, Request::Publish(body, builder.build(None)));
            self.in_flight.insert(ticket, offsets);
        }
    }

    /// Returns the messages that the target has committed.
    pub(super) fn rpc_done(&mut self, cx: &mut Leader<'_>, group: &str, ticket: Ticket, outcome: &Outcome) -> Vec<u64> {
        let Some(offsets) = self.in_flight.remove(&ticket) else { return Vec::new() };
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

fn dead_letter(mut record: Record, cx: &Leader<'_>, (group, offset): (&str, u64), failure: Failure) -> Record {
    let reason = match failure.death() {
        Death::Rejected => "rejected",
        Death::MaxAttempts => "max_attempts",
        Death::Expired => "expired",
        Death::Malformed => "malformed",
    };
    let added = [
        (header::DEAD_REASON, reason.to_owned()),
        (header::DEAD_TOPIC, cx.topic.name.clone()),
        (header::DEAD_PARTITION, cx.id.partition.to_string()),
        (header::DEAD_OFFSET, offset.to_string()),
        (header::DEAD_GROUP, group.to_owned()),
        (header::DEAD_ATTEMPTS, failure.count.to_string()),
    ];
    record.headers.retain(|one| !header::is_reserved(&one.name));
    let header = |(name, value): (&'static str, String)| RecordHeader {
        name: Bytes::from_static(name.as_bytes()),
        value: Some(value.into()),
    };
    record.headers.extend(added.map(header));
    record
}
