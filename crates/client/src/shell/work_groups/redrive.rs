//! Moves dead letters back to their source: republishes them in batches, then discards the ones that were acknowledged.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::filter::Filter;
use lockgate_wire::proto::MessageState;
use lockgate_wire::queue::{DEFAULT_GROUP, MAX_TAGS, header};
use lockgate_wire::{ErrorKind, batch};

use super::WorkGroups;
use crate::config::ProducerConfig;
use crate::error::ClientError;
use crate::record::{ReceivedRecord, Record};
use crate::shell::{Client, Delivery, Producer};

/// The most source topics whose producers are open at once.
const MAX_SOURCES: usize = 64;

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
}

impl Default for Redrive {
    fn default() -> Self {
        Self { group: DEFAULT_GROUP.into(), filter: BTreeMap::new(), max: None }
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

/// A topic that dead letters return to.
struct Source {
    producer: Producer,
    groups: BTreeSet<String>,
}

struct Mover<'a> {
    dead_letters: &'a WorkGroups,
    group: &'a str,
    /// By name; `None` if the topic does not exist.
    sources: BTreeMap<String, Option<Source>>,
    /// The partition of the messages in `sent`.
    partition: u32,
    sent: Vec<(u64, Delivery)>,
    report: RedriveReport,
}

pub(super) async fn run(dead_letters: &WorkGroups, redrive: &Redrive) -> Result<RedriveReport, ClientError> {
    let filter = Filter::new(redrive.filter.clone()).map_err(|error| ClientError::InvalidArgument(error.message))?;
    let dead_letters = &WorkGroups::new(dead_letters.client.with_connection().await?, dead_letters.topic.clone());
    let (sources, sent, report) = Default::default();
    let mut mover = Mover { dead_letters, group: &redrive.group, sources, partition: 0, sent, report };
    let sent = mover.send_all(filter.as_ref(), redrive.max.unwrap_or(u64::MAX)).await;
    // Also after an error, so that a second redrive does not duplicate what the first one republished.
    let discarded = mover.discard_sent().await;
    sent.and(discarded).map(|()| mover.report)
}

impl Mover<'_> {
    async fn send_all(&mut self, filter: Option<&Filter>, max: u64) -> Result<(), ClientError> {
        let mut peek = self.dead_letters.peek(self.group).await?;
        while self.report.redriven + (self.sent.len() as u64) < max {
            let Some(message) = peek.next().await? else { break };
            let ReceivedRecord { partition, offset, timestamp_ms, key, value, headers, .. } = message.record;
            let record = batch::Record { key, value, headers, timestamp_ms };
            if filter.is_some_and(|filter| !filter.fits(&record)) {
                continue;
            }
            if partition != self.partition || self.sent.len() == MAX_TAGS {
                self.discard_sent().await?;
                self.partition = partition;
            }
            let delivery = if message.state == MessageState::Leased { None } else { self.send(record).await? };
            match delivery {
                Some(delivery) => self.sent.push((offset.0, delivery)),
                None => self.report.skipped += 1,
            }
        }
        Ok(())
    }

    /// Republishes a dead letter, unless it has nowhere to go.
    async fn send(&mut self, record: batch::Record) -> Result<Option<Delivery>, ClientError> {
        let (Some(topic), Some(group)) = (text(&record, header::DEAD_TOPIC), text(&record, header::DEAD_GROUP)) else {
            return Ok(None);
        };
        if self.sources.len() == MAX_SOURCES && !self.sources.contains_key(&topic) {
            // Waiting first keeps the order of a source whose producer is reopened.
            self.discard_sent().await?;
            self.sources.clear();
        }
        let source = match self.sources.entry(topic) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let source = Source::open(&self.dead_letters.client, entry.key()).await?;
                entry.insert(source)
            }
        };
        let Some(source) = source.as_ref().filter(|source| source.groups.contains(&group)) else { return Ok(None) };
        let batch::Record { key, value, mut headers, timestamp_ms } = record;
        headers.retain(|kept| !header::is_reserved(&kept.name));
        let record = Record { key, value, headers, timestamp_ms: Some(timestamp_ms) };
        let mut sent = source.producer.send(record.clone().with_header(header::GROUP, group)).await;
        // A message of the maximum size has no space for the header, which a source with one group does not need.
        if matches!(sent, Err(ClientError::RecordTooLarge { .. })) && source.groups.len() == 1 {
            sent = source.producer.send(record).await;
        }
        match sent {
            Err(ClientError::RecordTooLarge { .. }) => Ok(None),
            result => result.map(Some),
        }
    }

    async fn discard_sent(&mut self) -> Result<(), ClientError> {
        let (mut offsets, mut result) = (Vec::new(), Ok(()));
        for (offset, delivery) in std::mem::take(&mut self.sent) {
            result = result.and(delivery.await.map(|_| offsets.push(offset)));
        }
        if !offsets.is_empty() {
            self.report.redriven += offsets.len() as u64;
            self.dead_letters.discard(self.group, self.partition, Some(offsets)).await?;
        }
        result
    }
}

impl Source {
    async fn open(client: &Client, name: &str) -> Result<Option<Self>, ClientError> {
        let topic = match client.topology(name).await {
            Err(ClientError::NotFound(_)) => return Ok(None),
            Err(ClientError::Refused(error)) if error.kind == ErrorKind::InvalidName => return Ok(None),
            result => result?,
        };
        let groups = WorkGroups::new(client.clone(), topic.clone()).list().await?;
        let producer = Producer::open(client.clone(), topic, ProducerConfig::default())?;
        Ok(Some(Self { producer, groups: groups.into_iter().map(|group| group.name).collect() }))
    }
}

fn text(record: &batch::Record, name: &str) -> Option<String> {
    let header = record.headers.iter().find(|header| header.name == name)?;
    String::from_utf8(header.value.as_ref()?.to_vec()).ok()
}
