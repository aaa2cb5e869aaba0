//! The handle of a consumer group member.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_wire::{MonoTime, Offset, PartitionId};
use tokio::task::JoinHandle;

use super::coordinator;
use super::feeds::{Feeds, Polled};
use super::session::Session;
use crate::config::{Start, require};
use crate::core::group::{Identity, Membership, Subscription};
use crate::core::{Topic, Unpacker};
use crate::error::ClientError;
use crate::group::{GroupConfig, GroupItem, TopicPartition, parse_name};
use crate::shell::client::{Client, seed};

/// How much of the client id starts a generated member id.
const MEMBER_PREFIX_CHARS: usize = 64;

/// Reads streams as a member of a consumer group, whose members share the partitions. Created by
/// [`Client::group_reader`].
///
/// Delivery is at least once. A record counts as consumed when the application asks for the next item or calls
/// [`close`](Self::close), and consumed records are committed in the background unless
/// [`auto_commit`](GroupConfig::auto_commit) is off. Heartbeats are sent in the background too, but a partition moves
/// to another member only while the application keeps asking for items.
///
/// The reader has its own connections, so that other traffic cannot delay its heartbeats. Dropping it is like
/// [`abort`](Self::abort) without the wait.
pub struct GroupReader {
    session: Arc<Session>,
    task: JoinHandle<Result<(), ClientError>>,
    member_id: String,
    feeds: Feeds,
    unpacker: Unpacker,
    /// The partition of the batch in the unpacker.
    current: Option<PartitionId>,
    /// The items for the caller; empty between calls.
    items: Vec<GroupItem>,
    has_ended: bool,
}

impl Client {
    /// Joins a consumer group, which is created on first use. The group is named like a topic.
    ///
    /// # Errors
    /// [`ClientError::InvalidArgument`], also for a topic that is not a stream; [`ClientError::NotFound`];
    /// [`ClientError::Refused`] without the `subscribe` permission on every topic; [`ClientError::Unavailable`].
    pub async fn group_reader(&self, group: &str, config: GroupConfig) -> Result<GroupReader, ClientError> {
        let group = parse_name(group)?;
        config.check(&group)?;
        let client = self.beside().await?;
        let mut topics: Vec<Topic> = Vec::new();
        for name in &config.topics {
            let topic = coordinator::stream(&client, name).await?;
            require(topics.iter().all(|other| other.id != topic.id), || format!("topic {name} is listed twice"))?;
            topics.push(topic);
        }
        let coordinator = coordinator::open(&client, &group).await?;
        // The existing offsets show which partitions were added since the group began to read.
        let committed = match config.from {
            Start::Earliest => Vec::new(),
            _ => match coordinator::describe(&client, coordinator, &group).await {
                Err(ClientError::Refused(_)) => Vec::new(),
                described => described?.offsets,
            },
        };
        let topics = config.topics.iter().zip(topics).map(|(name, topic)| Subscription::new(name, topic, &committed));
        let member = config.member_id.clone().unwrap_or_else(|| generate_member_id(&self.inner.config.client_id));
        let identity = Identity { coordinator, group: group.to_string(), member: member.clone() };
        let session = Session::new(client, Membership::new(identity, &config, topics.collect(), seed()));
        let reader = GroupReader::start(Arc::new(session), member, config);
        reader.joined().await.map(|()| reader)
    }
}

fn generate_member_id(client_id: &str) -> String {
    let prefix = client_id.chars().filter(|c| c.is_ascii_alphanumeric() || *c == '-').take(MEMBER_PREFIX_CHARS);
    format!("{}-{:016x}", prefix.collect::<String>(), seed())
}

impl GroupReader {
    fn start(session: Arc<Session>, member_id: String, config: GroupConfig) -> Self {
        let task = session.client.inner.shared.runtime.spawn(Arc::clone(&session).run(config.auto_commit));
        Self {
            feeds: Feeds::new(Arc::clone(&session), config),
            session,
            task,
            member_id,
            unpacker: Unpacker::new(BTreeMap::new()),
            current: None,
            items: Vec::new(),
            has_ended: false,
        }
    }

    async fn joined(&self) -> Result<(), ClientError> {
        let outcome = |member: &Membership| match member.failure() {
            Some(error) => Some(Err(error.clone())),
            None => member.has_joined().then_some(Ok(())),
        };
        let after = self.session.call_timeout();
        tokio::time::timeout(after, self.session.until(outcome)).await.unwrap_or_else(|_| {
            Err(ClientError::Unavailable { after, last: "the group's coordinator did not accept the member".into() })
        })
    }

    /// Returns the member's id in the group.
    pub fn member_id(&self) -> &str {
        &self.member_id
    }

    /// Returns the metadata of a topic, named as in [`GroupConfig::topics`].
    pub fn topic(&self, name: &str) -> Option<Topic> {
        self.session.lock().assignment().topic_named(name).cloned()
    }

    /// Returns, for each partition that is being read, the offset after the last record returned. A partition is
    /// missing until its start position is known.
    pub fn positions(&self) -> BTreeMap<TopicPartition, Offset> {
        let member = self.session.lock();
        let assignment = member.assignment();
        assignment.reading().filter_map(|id| Some((assignment.name_of(id), assignment.position(id)?))).collect()
    }

    /// Marks the previous item as consumed and waits for the next. Returns `None` after an error, or at the end with
    /// [`stop_at_end`](GroupConfig::stop_at_end). Cancel-safe: dropping the future loses nothing.
    ///
    /// # Errors
    /// An error ends the membership: [`ClientError::Refused`] with the kind `member_fenced` if another reader has
    /// joined with the same static id, or `forbidden`; [`ClientError::OffsetOutOfRange`], [`ClientError::NotFound`],
    /// [`ClientError::Corrupt`], [`ClientError::Closed`].
    pub async fn next(&mut self) -> Option<Result<GroupItem, ClientError>> {
        self.fill(1).await.map(|()| self.items.pop()).transpose()
    }

    /// Returns up to `max_records` (at least one) consecutive records of one partition, or one other item. Otherwise
    /// like [`next`](Self::next); calls to both can be mixed.
    ///
    /// # Errors
    /// As [`next`](Self::next).
    pub async fn next_batch(&mut self, max_records: usize) -> Option<Result<Vec<GroupItem>, ClientError>> {
        let items = self.fill(max_records.max(1)).await.map(|()| std::mem::take(&mut self.items));
        items.map(|items| Some(items).filter(|items| !items.is_empty())).transpose()
    }

    /// Commits every record returned so far. The commit is durable once this returns. If the future is dropped or times
    /// out, the commit continues in the background.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the kind `member_unknown` if the partitions were lost, in which case
    /// [`GroupItem::Lost`] follows; [`ClientError::OutcomeUnknown`] after the client's `call_timeout`; or the error
    /// that ended the membership.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        self.session.with(|member, _| member.store_positions())?;
        self.session.committed().await
    }

    /// Commits the given offsets, each the next one to read, for applications that process records after asking for
    /// further ones. Use it without [`auto_commit`](GroupConfig::auto_commit).
    ///
    /// # Errors
    /// As [`commit`](Self::commit); [`ClientError::Refused`] with the kind `partition_not_owned`;
    /// [`ClientError::InvalidArgument`] for an offset that has not been read yet.
    pub async fn commit_offsets(&mut self, offsets: &[(TopicPartition, Offset)]) -> Result<(), ClientError> {
        self.session.with(|member, _| member.store_offsets(offsets))?;
        self.session.committed().await
    }

    /// Marks the last item as consumed, finishes the pending commits and leaves the group. A static member keeps its
    /// partitions until its session timeout.
    ///
    /// # Errors
    /// If consumed records could not be committed: as [`commit`](Self::commit).
    pub async fn close(self) -> Result<(), ClientError> {
        self.session.with(|member, _| member.processed());
        self.abort().await
    }

    /// Like [`close`](Self::close), but the last item or batch does not count as consumed and is delivered again. Use
    /// it when processing has failed.
    ///
    /// # Errors
    /// As [`close`](Self::close).
    pub async fn abort(mut self) -> Result<(), ClientError> {
        self.stop();
        (&mut self.task).await.unwrap_or(Err(ClientError::Closed))
    }

    fn stop(&mut self) {
        self.feeds.clear();
        self.session.with(|member, _| member.close());
    }

    /// Waits for items. None are added once the reader has ended.
    async fn fill(&mut self, max_records: usize) -> Result<(), ClientError> {
        tokio::task::consume_budget().await;
        let session = Arc::clone(&self.session);
        while !self.has_ended {
            session.with(|member, now| {
                self.poll(member, now, max_records).inspect_err(|error| {
                    self.has_ended = true;
                    self.feeds.clear();
                    member.fail(error.clone());
                })
            })?;
            if self.has_ended || !self.items.is_empty() {
                break;
            }
            session.ready.notified().await;
        }
        Ok(())
    }

    fn poll(&mut self, member: &mut Membership, now: MonoTime, max_records: usize) -> Result<(), ClientError> {
        member.processed();
        if let Some(error) = member.failure() {
            return Err(error.clone());
        }
        if member.is_finished() {
            self.has_ended = true;
            return Ok(());
        }
        loop {
            if let Some(event) = member.next_event(now) {
                if matches!(event, GroupItem::Assigned(_) | GroupItem::Revoked(_) | GroupItem::Lost(_)) {
                    self.feeds.reconcile(member)?;
                    self.current = self.current.filter(|id| self.feeds.contains(*id));
                }
                self.items.push(event);
                return Ok(());
            }
            if !member.may_read(now) || self.unpack(member, max_records) {
                return Ok(());
            }
            match self.feeds.poll(member)? {
                Polled::Chunk(id, chunk) => {
                    self.unpacker.load(chunk)?;
                    self.current = Some(id);
                    continue;
                }
                Polled::Item(item) => self.items.push(item),
                // Polling may have reached a fence or learned of new partitions.
                Polled::Empty | Polled::Drained if member.has_pending_event() => continue,
                Polled::Empty => {}
                Polled::Drained => member.drained(),
            }
            return Ok(());
        }
    }

    /// Moves records of the current batch to the items. Returns whether there were any.
    fn unpack(&mut self, member: &mut Membership, max_records: usize) -> bool {
        let Some(id) = self.current else { return false };
        let TopicPartition { topic, .. } = member.assignment().name_of(id);
        for record in self.unpacker.by_ref().take(max_records) {
            self.items.push(GroupItem::Record { topic: Arc::clone(&topic), record });
        }
        match self.items.last() {
            Some(GroupItem::Record { record, .. }) => member.returned(id, record.offset.plus(1)),
            _ => self.current = None,
        }
        self.current.is_some()
    }
}

impl Drop for GroupReader {
    fn drop(&mut self) {
        self.stop();
    }
}
