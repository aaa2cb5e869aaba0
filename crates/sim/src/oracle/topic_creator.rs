//! Creates the topics that the other oracles use, and repeatedly checks that they and their settings persist.

use std::collections::BTreeMap;

use lockgate_wire::op::Op;
use lockgate_wire::{Error, ErrorKind, Frame, PartitionId, TopicId, proto};

use super::client::{Io, Phase};
use super::{Role, TopicInfo};
use crate::history::{Observation, OperationNo, TopicEvent, TopicFacts, TopicState};
use crate::time::{MS, SECOND, Time};

/// A topic to create.
#[derive(Clone, Debug)]
pub struct TopicPlan {
    /// Its short name.
    pub name: String,
    /// Its properties.
    pub facts: TopicFacts,
    /// Its settings.
    pub settings: BTreeMap<String, String>,
    /// Its batch size limit, which is also in `settings`.
    pub max_batch_bytes: u32,
    /// Whether the broker assigns the record timestamps.
    pub append_time: bool,
}

impl TopicPlan {
    fn state(&self) -> TopicState {
        TopicState::Present { max_batch_bytes: self.max_batch_bytes }
    }
}

pub(super) struct TopicCreator {
    plans: Vec<TopicPlan>,
    made: Vec<TopicInfo>,
    in_flight: Option<(u64, OperationNo, Time)>,
}

impl TopicCreator {
    pub(super) fn new(plans: Vec<TopicPlan>) -> Self {
        Self { plans, made: Vec::new(), in_flight: None }
    }

    fn create(&mut self, io: &mut Io<'_>) {
        let plan = &self.plans[self.made.len()];
        let (operation, name) = (io.board.new_operation(), full_name(&plan.name));
        let replication_factor = io.board.replicas_of(&name);
        io.record(Observation::Topic { name, observation: TopicEvent::Sent { operation, to: plan.state() } });
        let request = io.request(&proto::CreateTopic {
            name: plan.name.clone(),
            kind: proto::TopicKind::Stream as i32,
            partitions: plan.facts.partitions,
            replication_factor,
            settings: plan.settings.clone(),
            ..Default::default()
        });
        self.in_flight = Some((request, operation, io.now));
    }

    fn describe(&mut self, io: &mut Io<'_>, name: String) {
        let request = io.request(&proto::DescribeTopic { name });
        self.in_flight = Some((request, 0, io.now));
    }

    fn described(&mut self, io: &mut Io<'_>, sent_at: Time, response: proto::DescribeTopicOk) {
        record_description(io, sent_at, &response);
        let next = self.plans.get(self.made.len()).filter(|plan| full_name(&plan.name) == response.name);
        let Some(plan) = next else { return };
        let topic = TopicId(response.topic_id);
        io.record(Observation::TopicCreated { topic, facts: plan.facts });
        self.made.push(TopicInfo {
            id: topic,
            name: response.name,
            facts: plan.facts,
            max_batch_bytes: plan.max_batch_bytes,
            partitioning_version: response.partitioning_version,
            fences: Vec::new(),
            append_time: plan.append_time,
        });
        if self.made.len() == self.plans.len() {
            io.board.topics = self.made.clone();
        }
    }

    fn refused(&mut self, io: &mut Io<'_>, operation: OperationNo, error: Error) {
        let is_create = operation > 0;
        let name = self.plans.get(self.made.len()).map(|plan| plan.name.clone());
        if is_create && error.advice() != proto::Advice::Unknown {
            let name = full_name(name.as_deref().unwrap_or_default());
            io.record(Observation::Topic { name, observation: TopicEvent::Refused { operation } });
        }
        match (error.kind, name) {
            (ErrorKind::TopicExists, Some(name)) if is_create => self.describe(io, name),
            // The feature may not be finalized yet.
            (ErrorKind::NotSupported, _) if self.plans.iter().any(|plan| plan.facts.is_tiered) => {}
            _ if is_transient(&error) => {}
            _ => io.unexpected(format!("the topic creator got an error: {error}")),
        }
    }
}

impl Role for TopicCreator {
    fn act(&mut self, io: &mut Io<'_>) {
        io.act_within(20 * MS..=8 * SECOND);
        if self.in_flight.is_some() || io.phase == Phase::Settle {
            return;
        }
        if self.made.len() < self.plans.len() {
            self.create(io);
        } else {
            let name = io.rng.pick(&self.made).name.clone();
            self.describe(io, name);
        }
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        let Some((_, operation, sent_at)) = self.in_flight.take() else { return };
        match response {
            Err(error) => self.refused(io, operation, error),
            Ok(frame) if frame.op() == Some(Op::CreateTopic) => {
                let created = frame.message::<proto::CreateTopicOk>().unwrap_or_default();
                let topic = Some(TopicId(created.topic_id));
                io.record(Observation::Topic {
                    name: created.name.clone(),
                    observation: TopicEvent::Done { operation, topic },
                });
                self.describe(io, created.name);
            }
            Ok(frame) => match frame.message() {
                Ok(described) => self.described(io, sent_at, described),
                Err(error) => io.unexpected(error.to_string()),
            },
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.in_flight = None;
    }

    fn pending_work(&self) -> Option<String> {
        self.in_flight.as_ref().map(|pending| format!("{pending:?}"))
    }
}

/// The full form of a short name.
pub fn full_name(name: &str) -> String {
    format!("default/default/{name}")
}

/// Whether any request may get this error during a fault or a partition expansion. It is either retriable and not
/// applied, or has an unknown outcome.
pub(super) fn is_transient(error: &Error) -> bool {
    matches!(
        error.kind,
        ErrorKind::LeaderUnknown
            | ErrorKind::NotLeader
            | ErrorKind::Recovering
            | ErrorKind::ShuttingDown
            | ErrorKind::StorageFailed
            | ErrorKind::StorageFull
            | ErrorKind::Overloaded
            | ErrorKind::OutcomeUnknown
            | ErrorKind::StalePartitioning
    )
}

/// Records the topic's state and its partitions' offset ranges from a description.
pub(super) fn record_description(io: &mut Io<'_>, sent_at: Time, response: &proto::DescribeTopicOk) {
    let setting = response.settings.iter().find(|setting| setting.name == "max_batch_bytes");
    let Some(max_batch_bytes) = setting.and_then(|setting| size_of(&setting.value)) else {
        return io.unexpected(format!("a description without a readable max_batch_bytes: {setting:?}"));
    };
    let topic = TopicId(response.topic_id);
    let state = TopicState::Present { max_batch_bytes };
    io.record(Observation::Topic {
        name: response.name.clone(),
        observation: TopicEvent::Seen { sent_at, state, topic: Some(topic) },
    });
    for description in response.partitions.iter().filter(|description| description.error.is_none()) {
        io.record(Observation::Bounds {
            partition: PartitionId { topic, partition: description.partition },
            sent_at,
            earliest: description.earliest_offset,
            high_watermark: description.high_watermark,
        });
    }
}

/// Parses a size as settings display it: `2048`, `2KiB`, `1MiB`.
fn size_of(text: &str) -> Option<u32> {
    let (number, factor) = match text.strip_suffix("KiB") {
        Some(number) => (number, 1 << 10),
        None => text.strip_suffix("MiB").map_or((text, 1), |number| (number, 1 << 20)),
    };
    number.trim().parse::<u32>().ok()?.checked_mul(factor)
}
