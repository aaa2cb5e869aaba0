//! One topic's dead letters, in all the topics that hold them.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::ErrorKind;
use lockgate_wire::batch::Record;
use lockgate_wire::death::{History, reason};
use lockgate_wire::partitioner::fingerprint;
use lockgate_wire::queue::{DEFAULT_GROUP, death_id, header};
use tokio::task::JoinSet;

use super::{Peek, Redrive, RedriveReport, WorkGroups, destinations, redrive};
use crate::error::ClientError;
use crate::record::ReceivedRecord;
use crate::shell::Client;

/// The most queues behind an exchange that are searched.
const MAX_QUEUES: usize = 1_024;
/// The queues that are probed at once, and so share one wait if they are unavailable.
const CONCURRENT_PROBES: usize = 32;
/// The most letters that are remembered in the search for copies.
const MAX_COMPARED: usize = 1_000_000;

/// The dead letters of one topic, their source. Created by [`WorkGroups::dead_letters`].
///
/// Errors and cancel safety are those of [`WorkGroups`].
#[derive(Clone)]
pub struct DeadLetters {
    source: WorkGroups,
    topics: BTreeSet<String>,
    /// Those of `topics` that are behind the exchange, with their AMQP names.
    routed: BTreeMap<String, String>,
    unavailable: BTreeSet<String>,
}

impl DeadLetters {
    pub(super) async fn locate(source: &WorkGroups) -> Result<Self, ClientError> {
        let mut this = Self {
            source: source.clone(),
            topics: BTreeSet::new(),
            routed: BTreeMap::new(),
            unavailable: BTreeSet::new(),
        };
        let mut uses_exchange = false;
        for mut group in source.list().await? {
            // A topic's full name has slashes, unlike the value for no topic.
            let topic = group.settings.remove("dead_letter").filter(|name| name.contains('/'));
            uses_exchange |= topic.is_none();
            this.topics.extend(topic);
        }
        if uses_exchange {
            this.add_readable(destinations::find(source).await?).await?;
        }
        Ok(this)
    }

    /// A shared exchange also leads to the queues of other applications, so a refusal counts only if nothing is readable.
    async fn add_readable(&mut self, queues: BTreeMap<String, String>) -> Result<(), ClientError> {
        if queues.len() > MAX_QUEUES {
            return Err(ClientError::InvalidArgument(format!(
                "the dead-letter exchange of {} leads to {} queues, and at most {MAX_QUEUES} are searched; use the queue \
                 that holds the dead letters instead",
                self.source.topic.name,
                queues.len()
            )));
        }
        let mut refusal = None;
        let mut queues = queues.into_iter();
        let mut probes = JoinSet::new();
        loop {
            for (topic, name) in queues.by_ref().take(CONCURRENT_PROBES - probes.len()) {
                let client = self.source.client.clone();
                probes.spawn(async move { (read_first(&client, &topic).await, topic, name) });
            }
            let Some(probed) = probes.join_next().await else { break };
            let (first, topic, name) = probed.map_err(|_| ClientError::Closed)?;
            match first {
                // An unavailable queue may hold letters. It fails only the requests that need it.
                Ok(()) | Err(ClientError::Unavailable { .. }) => {
                    self.unavailable.extend(first.is_err().then(|| topic.clone()));
                    self.topics.insert(topic.clone());
                    self.routed.insert(topic, name);
                }
                Err(error) if is_missing(&error) => {}
                Err(ClientError::Refused(error)) if error.kind == ErrorKind::Forbidden => refusal = Some(error),
                Err(error) => return Err(error),
            }
        }
        refusal.filter(|_| self.topics.is_empty()).map(ClientError::Refused).map_or(Ok(()), Err)
    }

    /// The full names of the topics that may hold them. Of the queues behind an exchange, these are the ones that are
    /// bound now, and that the principal may read.
    pub fn topics(&self) -> &BTreeSet<String> {
        &self.topics
    }

    /// Those of the queues behind the exchange that did not respond when they were located.
    pub fn unavailable_topics(&self) -> &BTreeSet<String> {
        &self.unavailable
    }

    /// Whether a record in one of the [`topics`](Self::topics) is among them: it died last in the source. A message that
    /// has expired there and so returned to an earlier queue is a retry, not a dead letter.
    pub fn contains(&self, topic: &str, record: &ReceivedRecord) -> bool {
        let letter = Record { headers: record.headers.clone(), ..Record::default() };
        let is_retry = |queue: &String| {
            let History { deaths, .. } = History::of(&letter);
            deaths.first().is_some_and(|last| last.reason == reason::EXPIRED)
                && deaths.iter().any(|death| death.queue == *queue)
        };
        letter.header(header::DEAD_TOPIC).is_some_and(|name| *name == self.source.topic.name)
            && !self.routed.get(topic).is_some_and(is_retry)
    }

    /// Moves them back to the source, like [`WorkGroups::redrive`].
    ///
    /// With several topics, [`Redrive::messages`] is an [invalid argument](ClientError::InvalidArgument), and so is a
    /// letter that an exchange has copied to several queues; use [`redrive_from`](Self::redrive_from).
    pub async fn redrive(&self, selection: &Redrive) -> Result<RedriveReport, ClientError> {
        if selection.messages.is_some() && self.topics.len() > 1 {
            let (source, count) = (&self.source.topic.name, self.topics.len());
            let problem =
                format!("offsets are ambiguous, because {source} has {count} dead-letter topics; use redrive_from");
            return Err(ClientError::InvalidArgument(problem));
        }
        if self.routed.len() > 1 {
            self.check_unambiguous(selection).await?;
        }
        // All ends are fixed first, so that a message that dies again at once is not moved twice.
        let (mut opened, mut missing) = (Vec::new(), None);
        for topic in &self.topics {
            match self.open(topic, selection).await {
                Err(error) if is_missing(&error) => missing = Some(error),
                result => opened.push(result?),
            }
        }
        if let Some(error) = missing.filter(|_| opened.is_empty()) {
            return Err(error);
        }
        let (mut rest, mut sum) = (selection.clone(), RedriveReport::default());
        for (holder, peek) in opened {
            rest.max = selection.max.map(|max| max - sum.redriven);
            let report = redrive::run(&holder, peek, &rest, Some(self)).await?;
            sum.redriven += report.redriven;
            sum.skipped += report.skipped;
        }
        Ok(sum)
    }

    /// Like [`redrive`](Self::redrive), for the letters in one of the [`topics`](Self::topics).
    pub async fn redrive_from(&self, topic: &str, selection: &Redrive) -> Result<RedriveReport, ClientError> {
        let (holder, peek) = self.open(topic, selection).await?;
        redrive::run(&holder, peek, selection, Some(self)).await
    }

    /// A second queue with the same letter may be an audit trail, which must keep it.
    async fn check_unambiguous(&self, selection: &Redrive) -> Result<(), ClientError> {
        let mut holders = BTreeMap::new();
        for (topic, name) in &self.routed {
            let (_, mut peek) = match self.open(topic, selection).await {
                Err(error) if is_missing(&error) => continue,
                result => result?,
            };
            while let Some(message) = peek.next().await? {
                let id = death_id(&message.record.headers).filter(|_| self.contains(topic, &message.record));
                let other = id.and_then(|id| holders.insert(fingerprint(id.as_bytes()), name));
                if let Some(other) = other.filter(|other| *other != name) {
                    return Err(ClientError::InvalidArgument(format!(
                        "{other:?} and {name:?} hold the same dead letters; choose one with `lockgate queue redrive NAME`"
                    )));
                }
                // The lowest fingerprints are the same sample in every queue.
                if holders.len() > MAX_COMPARED {
                    holders.pop_last();
                }
            }
        }
        Ok(())
    }

    async fn open(&self, topic: &str, selection: &Redrive) -> Result<(WorkGroups, Peek), ClientError> {
        let holder = self.source.client.work_groups(topic).await?;
        let peek = holder.candidates(selection).await?;
        Ok((holder, peek))
    }
}

/// Fails unless the principal may read the queue's messages.
async fn read_first(client: &Client, topic: &str) -> Result<(), ClientError> {
    client.work_groups(topic).await?.peek_available(DEFAULT_GROUP).await?.next().await.map(drop)
}

fn is_missing(error: &ClientError) -> bool {
    match error {
        ClientError::Refused(error) => error.kind == ErrorKind::GroupNotFound,
        error => matches!(error, ClientError::NotFound(_)),
    }
}
