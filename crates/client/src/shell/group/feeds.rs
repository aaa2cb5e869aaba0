//! The subscriptions of a group member: one single-partition reader per partition, so that a rebalance disturbs only
//! the partitions that move.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use lockgate_wire::{ErrorKind, Now, Offset, PartitionId};
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::session::Session;
use crate::config::{ReaderConfig, Start};
use crate::core::group::Membership;
use crate::core::{Chunk, ReaderKey, Take, Taken};
use crate::error::ClientError;
use crate::group::{GroupConfig, GroupItem};
use crate::shell::shared::State;

/// What the partitions have for the application.
pub(super) enum Polled {
    Chunk(PartitionId, Chunk),
    Item(GroupItem),
    /// Nothing for now.
    Empty,
    /// Every partition has been read to its end.
    Drained,
}

struct Feed {
    key: ReaderKey,
    /// Set until the subscription is established.
    opening: Option<oneshot::Receiver<Result<(), ClientError>>>,
    /// A batch behind a fence that the group has not passed. The reader's credit bounds what queues up after it.
    held: Option<Chunk>,
    /// Set once the application was told that the partition could not be opened.
    outage: Option<Outage>,
}

/// Why a partition could not be opened.
#[derive(Clone, Copy, PartialEq)]
enum Outage {
    Timeout,
    /// The session is at a broker's subscription limit.
    Limit,
}

/// See the module.
pub(super) struct Feeds {
    session: Arc<Session>,
    config: GroupConfig,
    feeds: BTreeMap<PartitionId, Feed>,
    /// The partition that was served last; partitions take turns.
    last: PartitionId,
}

impl Feeds {
    pub(super) fn new(session: Arc<Session>, config: GroupConfig) -> Self {
        Self { session, config, feeds: BTreeMap::new(), last: PartitionId::default() }
    }

    pub(super) fn contains(&self, id: PartitionId) -> bool {
        self.feeds.contains_key(&id)
    }

    /// Opens and closes readers to match the partitions that the member reads.
    pub(super) fn reconcile(&mut self, member: &Membership) -> Result<(), ClientError> {
        let reading: BTreeSet<PartitionId> = member.assignment().reading().collect();
        let shared = Arc::clone(&self.session.client.inner.shared);
        shared.with(|state, now| {
            self.feeds.extract_if(.., |id, _| !reading.contains(id)).for_each(|(_, feed)| remove(state, now, &feed));
            for id in &reading {
                if !self.contains(*id) {
                    self.open(state, now, member, *id, reading.len())?;
                }
            }
            Ok(())
        })
    }

    /// Closes all readers.
    pub(super) fn clear(&mut self) {
        let feeds = std::mem::take(&mut self.feeds);
        self.session.client.inner.shared.with(|state, now| feeds.values().for_each(|feed| remove(state, now, feed)));
    }

    /// Subscribes at the partition's position, replacing its previous reader.
    fn open(
        &mut self,
        state: &mut State,
        now: Now,
        member: &Membership,
        id: PartitionId,
        partitions: usize,
    ) -> Result<(), ClientError> {
        let previous = self.feeds.remove(&id).inspect(|feed| remove(state, now, feed));
        let assignment = member.assignment();
        let from = match assignment.position(id) {
            Some(position) => Start::Offset(position),
            None if assignment.was_added(id) => Start::Earliest,
            None => self.config.from.clone(),
        };
        let config = ReaderConfig {
            from,
            partitions: Some(vec![id.partition]),
            credit_bytes: self.config.credit_bytes / partitions as u64,
            stop_at_end: self.config.stop_at_end,
            filter: self.config.filter.clone(),
        };
        let topic = assignment.topic(id.topic).clone();
        let key = state.core.open_reader(now, topic, &config, self.session.call_timeout())?;
        let (opened, opening) = oneshot::channel();
        state.opened.insert(key, opened);
        state.ready.insert(key, Arc::clone(&self.session.ready));
        let outage = previous.and_then(|feed| feed.outage);
        self.feeds.insert(id, Feed { key, opening: Some(opening), held: None, outage });
        Ok(())
    }

    /// Takes the next batch or item of any partition.
    pub(super) fn poll(&mut self, member: &mut Membership) -> Result<Polled, ClientError> {
        let shared = Arc::clone(&self.session.client.inner.shared);
        shared.with(|state, now| {
            let mut is_drained = self.config.stop_at_end;
            for _ in 0..self.feeds.len() {
                let next = self.feeds.range((Excluded(self.last), Unbounded)).next();
                let Some((&id, _)) = next.or_else(|| self.feeds.first_key_value()) else { break };
                self.last = id;
                match self.poll_partition(state, now, member, id)? {
                    Polled::Drained => {}
                    Polled::Empty => is_drained = false,
                    polled => return Ok(polled),
                }
            }
            Ok(if is_drained { Polled::Drained } else { Polled::Empty })
        })
    }

    fn poll_partition(
        &mut self,
        state: &mut State,
        now: Now,
        member: &mut Membership,
        id: PartitionId,
    ) -> Result<Polled, ClientError> {
        let partitions = self.feeds.len();
        let Some(feed) = self.feeds.get_mut(&id) else { return Ok(Polled::Empty) };
        let polled = match feed.poll(state, now, member, id) {
            // The topic was expanded after the partition's end was fixed, and the group waits for the rest.
            Ok(Polled::Drained) if member.assignment().is_before_fence(id) => Polled::Empty,
            Err(ClientError::Unavailable { last, .. }) => feed.unavailable(member, id, Outage::Timeout, last),
            // The member stays, because its share shrinks when others join.
            Err(ClientError::Refused(error)) if error.kind == ErrorKind::LimitReached => {
                feed.unavailable(member, id, Outage::Limit, error.to_string())
            }
            Err(ClientError::OffsetOutOfRange { earliest, .. })
                if self.config.skip_deleted && member.assignment().position(id) < Some(earliest) =>
            {
                member.passed(id, earliest);
                Polled::Item(GroupItem::Skipped { partition: member.assignment().name_of(id), resumed_at: earliest })
            }
            // The partition has lost records that this member has read, and the broker rewinds the group.
            Err(error @ ClientError::OffsetOutOfRange { high_watermark, .. })
                if feed.opening.is_none() && member.assignment().position(id) > Some(high_watermark) =>
            {
                member.rejoin(error);
                return Ok(Polled::Empty);
            }
            result => return result,
        };
        self.open(state, now, member, id, partitions).map(|()| polled)
    }
}

impl Feed {
    fn poll(
        &mut self,
        state: &mut State,
        now: Now,
        member: &mut Membership,
        id: PartitionId,
    ) -> Result<Polled, ClientError> {
        if let Some(opening) = &mut self.opening {
            match opening.try_recv() {
                Ok(result) => result?,
                Err(TryRecvError::Empty) => return Ok(Polled::Empty),
                Err(TryRecvError::Closed) => return Err(ClientError::Closed),
            }
            self.opening = None;
            state.core.start_positions(self.key).into_values().for_each(|start| member.started(id, start));
            if self.outage.take().is_some() {
                return Ok(Polled::Item(GroupItem::Recovered(member.assignment().name_of(id))));
            }
        }
        // A reader returns a batch only once it knows the fences before that batch.
        if let Some(topic) = state.core.reader_topic(self.key) {
            member.learn(topic);
        }
        let taken = match self.held.take() {
            Some(chunk) => Take::Item(Taken::Chunk(chunk)),
            None => state.core.take(now, self.key),
        };
        let name = |member: &Membership| member.assignment().name_of(id);
        Ok(match taken {
            Take::Item(Taken::Chunk(chunk)) => self.admit(member, id, chunk),
            Take::Item(Taken::EndOfPartition { .. }) => Polled::Item(GroupItem::EndOfPartition(name(member))),
            Take::Item(Taken::Lost { reason, .. }) => {
                Polled::Item(GroupItem::Unavailable { partition: name(member), error: reason })
            }
            Take::Item(Taken::Recovered { .. }) => Polled::Item(GroupItem::Recovered(name(member))),
            Take::Item(Taken::Failed { error, .. }) => return Err(error),
            Take::Empty | Take::Finished => {
                let passed: Option<(u32, Offset)> = state.core.passed(self.key).next();
                passed.into_iter().for_each(|(_, next)| member.passed(id, next));
                if taken == Take::Empty { Polled::Empty } else { Polled::Drained }
            }
        })
    }

    /// Reports an outage, unless the application knows of it already.
    fn unavailable(&mut self, member: &Membership, id: PartitionId, outage: Outage, error: String) -> Polled {
        if self.outage.replace(outage) == Some(outage) {
            return Polled::Empty;
        }
        Polled::Item(GroupItem::Unavailable { partition: member.assignment().name_of(id), error })
    }

    fn admit(&mut self, member: &mut Membership, id: PartitionId, chunk: Chunk) -> Polled {
        // A filter may have skipped the last records before a fence.
        member.passed(id, chunk.from);
        if member.assignment().is_open(id, chunk.from) {
            return Polled::Chunk(id, chunk);
        }
        self.held = Some(chunk);
        Polled::Empty
    }
}

fn remove(state: &mut State, now: Now, feed: &Feed) {
    state.opened.remove(&feed.key);
    state.ready.remove(&feed.key);
    state.core.remove_reader(now, feed.key);
}
