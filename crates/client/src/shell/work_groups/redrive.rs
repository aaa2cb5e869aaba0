//! Selects dead letters, and has their partitions' leaders move them back to their sources.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::batch::{BatchBuilder, Codec, Record};
use lockgate_wire::filter::Filter;
use lockgate_wire::partitioner::partition_of_key;
use lockgate_wire::proto::{self, MessageState};
use lockgate_wire::queue::{DEFAULT_GROUP, header, revive};
use lockgate_wire::{ErrorKind, Offset, TopicName};

use super::{DeadLetters, Peek, WorkGroups};
use crate::config::Ack;
use crate::core::{Resend, Topic};
use crate::error::ClientError;
use crate::record::ReceivedRecord;

/// Selects the dead letters for [`WorkGroups::redrive`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Redrive {
    /// The work group of the dead-letter topic to take messages from. Default: `default`.
    pub group: String,
    /// Patterns by header name, as in [`ReaderConfig::filter`](crate::ReaderConfig::filter); for example
    /// `lockgate-dead-reason` = `expired`. Default: none.
    pub filter: BTreeMap<String, String>,
    /// The most messages to move. Default: no limit.
    pub max: Option<u64>,
    /// Only the messages at these partitions and offsets of the dead-letter topic. Those that are not moved count as
    /// skipped. Default: all.
    pub messages: Option<BTreeSet<(u32, Offset)>>,
}

impl Default for Redrive {
    fn default() -> Self {
        Self { group: DEFAULT_GROUP.into(), filter: BTreeMap::new(), max: None, messages: None }
    }
}

impl Redrive {
    /// Adds a pattern to [`filter`](Self::filter).
    pub fn with_filter(mut self, header: impl Into<String>, pattern: impl Into<String>) -> Self {
        self.filter.insert(header.into(), pattern.into());
        self
    }
}

/// The result of [`WorkGroups::redrive`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct RedriveReport {
    /// Messages that were moved.
    pub redriven: u64,
    /// Matching messages that were left in place: they are leased, are not dead letters, no longer fit their source
    /// topic, or their source topic or group no longer exists.
    pub skipped: u64,
}

/// The most dead letters in one request.
const REQUEST_MESSAGES: usize = 1_000;
/// The most source topics that are remembered.
const MAX_SOURCES: usize = 1_024;

struct Mover<'a> {
    dead_letters: &'a WorkGroups,
    group: &'a str,
    /// By name; `None` if the topic does not exist.
    sources: BTreeMap<String, Option<Topic>>,
    /// The partition of the messages in `selected`.
    partition: u32,
    /// Offsets, by the name of their source.
    selected: BTreeMap<String, Vec<u64>>,
    pending: usize,
    report: RedriveReport,
}

/// Moves the selected letters that `peek` finds. With an `owner`, moves only its letters.
pub(super) async fn run(
    dead_letters: &WorkGroups,
    mut peek: Peek,
    redrive: &Redrive,
    owner: Option<&DeadLetters>,
) -> Result<RedriveReport, ClientError> {
    let filter = Filter::new(redrive.filter.clone()).map_err(|error| ClientError::InvalidArgument(error.message))?;
    let (sources, selected, report) = Default::default();
    let mut mover = Mover { dead_letters, group: &redrive.group, sources, partition: 0, selected, pending: 0, report };
    let (holder, max) = (dead_letters.topic.name.as_str(), redrive.max.unwrap_or(u64::MAX));
    while mover.report.redriven < max
        && let Some(message) = peek.next().await?
    {
        if owner.is_some_and(|owner| !owner.contains(holder, &message.record)) {
            continue;
        }
        let (partition, offset, letter) = (message.record.partition, message.record.offset, stored(message.record));
        if filter.as_ref().is_some_and(|filter| !filter.fits(&letter)) {
            continue;
        }
        if message.state == MessageState::Leased {
            mover.report.skipped += 1;
            continue;
        }
        if partition != mover.partition {
            mover.flush().await?;
            mover.partition = partition;
        }
        let source = String::from_utf8_lossy(letter.header(header::DEAD_TOPIC).map_or(&[], |name| name)).into_owned();
        mover.selected.entry(source).or_default().push(offset.0);
        mover.pending += 1;
        if mover.pending == REQUEST_MESSAGES || mover.report.redriven + mover.pending as u64 == max {
            mover.flush().await?;
        }
    }
    mover.flush().await?;
    if let Some(chosen) = &redrive.messages {
        mover.report.skipped = chosen.len() as u64 - mover.report.redriven;
    }
    Ok(mover.report)
}

impl Mover<'_> {
    async fn flush(&mut self) -> Result<(), ClientError> {
        let WorkGroups { client, topic } = self.dead_letters;
        self.pending = 0;
        for (name, offsets) in std::mem::take(&mut self.selected) {
            let (count, mut redriven) = (offsets.len() as u64, 0);
            if let Some(source) = self.source(name).await? {
                let (topic_id, partition, group) = (client.id_of(topic)?, self.partition, self.group.to_owned());
                let request = proto::Redrive { topic_id, partition, group, offsets, source_topic_id: source.id.0 };
                redriven = match client.call(&request, Resend::Never).await {
                    Err(ClientError::Refused(error))
                        if matches!(error.kind, ErrorKind::NotSupported | ErrorKind::UnknownOp) =>
                    {
                        self.republish(source, &request.offsets).await?
                    }
                    result => result.map(|ok: proto::RedriveOk| ok.redriven.min(count))?,
                };
            }
            self.report.redriven += redriven;
            self.report.skipped += count - redriven;
        }
        Ok(())
    }

    async fn source(&mut self, name: String) -> Result<Option<Topic>, ClientError> {
        if let Some(known) = self.sources.get(&name) {
            return Ok(known.clone());
        }
        if TopicName::parse(&name).is_err() {
            return Ok(None);
        }
        let topic = match self.dead_letters.client.topology(&name).await {
            Err(ClientError::NotFound(_)) => None,
            result => Some(result?),
        };
        if self.sources.len() < MAX_SOURCES {
            self.sources.insert(name, topic.clone());
        }
        Ok(topic)
    }

    /// Moves the letters one by one, for a cluster whose brokers cannot do that yet.
    async fn republish(&self, source: Topic, offsets: &[u64]) -> Result<u64, ClientError> {
        let client = &self.dead_letters.client;
        let groups = WorkGroups::new(client.clone(), source.clone()).list().await?;
        let groups: Vec<&str> = groups.iter().map(|group| group.name.as_str()).collect();
        let chosen = offsets.iter().map(|offset| (self.partition, Offset(*offset))).collect();
        let mut peek = Peek::of_chosen(self.dead_letters.clone(), self.group, chosen).await?;
        let mut moved = 0;
        while let Some(letter) = peek.next().await? {
            let (offset, mut batch) = (letter.record.offset.0, BatchBuilder::new(Codec::None));
            let message = revive(&stored(letter.record), &groups, source.max_batch_bytes as usize, None);
            let Some(message) = message.filter(|one| letter.state != MessageState::Leased && batch.push(one).is_ok())
            else {
                continue;
            };
            let partition =
                message.key.map_or(offset as u32 % source.partitions, |key| partition_of_key(&key, source.partitions));
            client.publish_batch(&source, partition, batch.build(None), Ack::Quorum).await?;
            self.dead_letters.discard(self.group, self.partition, Some(vec![offset])).await?;
            moved += 1;
        }
        Ok(moved)
    }
}

fn stored(ReceivedRecord { timestamp_ms, key, value, headers, .. }: ReceivedRecord) -> Record {
    Record { key, value, headers, timestamp_ms }
}
