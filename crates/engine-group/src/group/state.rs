//! The replicated state of the consumer groups that one partition coordinates: members, ownership and offsets.
//!
//! A commit is checked against the ownership at its place in the log, so the check and the write are atomic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockgate_backup::format::SavedOffsets;
use lockgate_engine_base::api::Response;
use lockgate_engine_service::{Applying, Command, Items, Machine, PER_ITEM, PagedMap, Verdict, encode_command};
use lockgate_wire::display::count;
use lockgate_wire::proto::{self, GroupOffset};
use lockgate_wire::{Error, ErrorKind, PartitionId, ProducerId, TopicId};
use prost::Message;

use super::emptied::{self, Emptied};
use super::items::{GroupItem, group_items};
use super::limits::REMEDY;
use super::pending::{Pending, PendingOffsets};
use super::removals::{Removal, Removals};
use super::rewind::Rewind;
use super::share::state::Shares;
use super::usage::Usage;

/// Groups per coordinator. Replicas have to agree on it, so it is no setting.
pub(crate) const MAX_GROUPS: usize = 25_000;
/// The memory of one coordinator's committed offsets: some three million without metadata.
pub(super) const MAX_OFFSET_BYTES: usize = 256 << 20;

/// A member of a group. This is also its stored form.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Member {
    #[prost(fixed64, tag = "1")]
    pub instance: u64,
    /// Sorted.
    #[prost(uint64, repeated, tag = "2")]
    pub topics: Vec<u64>,
    #[prost(uint32, tag = "3")]
    pub session_timeout_ms: u32,
    #[prost(uint32, tag = "4")]
    pub release_timeout_ms: u32,
    /// The generation in which its assignment last changed.
    #[prost(uint64, tag = "5")]
    pub epoch: u64,
    /// Sorted by partition.
    #[prost(message, repeated, tag = "6")]
    pub owned: Vec<Ownership>,
    /// Set in a classic group, where `instance` is 0, `epoch` is the generation, and `owned` only describes.
    #[prost(message, optional, tag = "7")]
    pub classic: Option<proto::ClassicMember>,
    /// Set under Kafka's consumer protocol, where `instance` is 0 and `topics` are those that its subscription selects.
    /// A classic member of such a group has both parts, which needs the feature "share groups".
    #[prost(message, optional, tag = "8")]
    pub consumer: Option<proto::ConsumerMember>,
}

/// A partition that no other member may get until its owner has released it or left.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Ownership {
    #[prost(uint64, tag = "1")]
    pub topic: u64,
    #[prost(uint32, tag = "2")]
    pub partition: u32,
    /// The generation in which it was assigned.
    #[prost(uint64, tag = "3")]
    pub since: u64,
    #[prost(bool, tag = "4")]
    pub is_revoked: bool,
}

impl Ownership {
    pub(crate) fn id(&self) -> PartitionId {
        PartitionId { topic: TopicId(self.topic), partition: self.partition }
    }
}

/// A log entry that changes one group.
#[derive(Clone, PartialEq, Message)]
pub struct GroupChange {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(oneof = "Action", tags = "2, 3, 4, 5, 6, 7")]
    pub action: Option<Action>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Action {
    #[prost(message, tag = "2")]
    Membership(Membership),
    #[prost(message, tag = "3")]
    Commit(Commit),
    #[prost(message, tag = "4")]
    Delete(()),
    #[prost(message, tag = "5")]
    DeleteOffsets(Partitions),
    /// Needs the feature "share groups".
    #[prost(message, tag = "6")]
    Share(Box<proto::ShareGroup>),
    /// It concerns all groups, so the change has no name. Needs the feature "level 1".
    #[prost(message, tag = "7")]
    Rewind(Rewind),
}

#[derive(Clone, PartialEq, Message)]
pub struct Partitions {
    #[prost(message, repeated, tag = "1")]
    pub(crate) topics: Vec<proto::TopicPartitions>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Membership {
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    #[prost(btree_map = "string, message", tag = "2")]
    pub changed: BTreeMap<String, Member>,
    #[prost(string, repeated, tag = "3")]
    pub removed: Vec<String>,
    /// Their offsets are removed.
    #[prost(uint64, repeated, tag = "4")]
    pub deleted_topics: Vec<u64>,
    /// The group uses Kafka's consumer protocol. Needs the feature "share groups".
    #[prost(bool, tag = "5")]
    pub is_consumer: bool,
    /// If this change ends the group, it is reported as empty until then. Needs the feature "empty groups".
    #[prost(int64, optional, tag = "6")]
    pub empty_until_ms: Option<i64>,
    /// The partition time, or 0. Needs the feature "level 1".
    #[prost(int64, tag = "7")]
    pub time_ms: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct Commit {
    /// Empty: an administrator's commit, which needs an empty group.
    #[prost(string, tag = "1")]
    pub member: String,
    #[prost(fixed64, tag = "2")]
    pub instance: u64,
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
    #[prost(message, repeated, tag = "4")]
    pub offsets: Vec<GroupOffset>,
    /// The offsets are pending until this producer's transaction ends. Needs the feature
    /// [`TRANSACTIONS`](lockgate_catalog::features::TRANSACTIONS).
    #[prost(message, optional, tag = "9")]
    pub producer: Option<proto::TransactionalProducer>,
    /// A group that it creates is a Kafka group. Needs the feature "level 1".
    #[prost(bool, tag = "10")]
    pub is_kafka: bool,
}

impl GroupChange {
    /// Checks that a transaction's offsets lie between its marks.
    pub fn check_transaction(
        &self,
        check_open: impl FnOnce(ProducerId, i32) -> Result<(), Error>,
    ) -> Result<(), Error> {
        match self.action {
            Some(Action::Commit(Commit { producer: Some(producer), .. })) => {
                // In a commit, `version_mismatch` already reports a rebalance.
                check_open(ProducerId(producer.id), producer.epoch).map_err(|error| match error.kind {
                    ErrorKind::VersionMismatch => Error::new(ErrorKind::ProducerUnknown, error.message),
                    _ => error,
                })
            }
            _ => Ok(()),
        }
    }
}

#[derive(Clone, Default)]
pub struct Group {
    pub generation: u64,
    pub members: BTreeMap<String, Arc<Member>>,
    pub offsets: PagedMap<PartitionId, GroupOffset>,
    /// Its members last changed under Kafka's consumer protocol. An empty group keeps that type.
    pub(crate) was_consumer: bool,
    pub(crate) usage: Usage,
}

/// The memory that an offset is charged. Replicas have to agree on it.
fn charge(offset: &GroupOffset) -> usize {
    80 + offset.metadata.len()
}

pub(crate) fn partition_of(offset: &GroupOffset) -> PartitionId {
    PartitionId { topic: TopicId(offset.topic_id), partition: offset.partition }
}

/// Checks that a request comes from the current instance of a member.
pub(crate) fn check_instance(group: &str, id: &str, member: Option<&Member>, instance: u64) -> Result<(), Error> {
    match member {
        Some(member) if member.instance == instance => Ok(()),
        Some(_) => {
            let message = format!("another instance of member {id} has joined group {group}; use a unique member id");
            Err(Error::new(ErrorKind::MemberFenced, message))
        }
        None => Err(unknown_member(group, id)),
    }
}

pub(crate) fn unknown_member(group: &str, id: &str) -> Error {
    Error::new(ErrorKind::MemberUnknown, format!("member {id} has left group {group} or timed out; join again"))
}

pub(crate) fn not_found(group: &str) -> Error {
    Error::new(ErrorKind::GroupNotFound, format!("consumer group {group} does not exist"))
}

pub(crate) fn too_many_groups() -> Error {
    let message = format!("the group's coordinator is at its limit of {MAX_GROUPS} groups; {REMEDY}");
    Error::new(ErrorKind::InvalidRequest, message).with_limit(MAX_GROUPS as u64)
}

impl Group {
    pub(crate) fn is_classic(&self) -> bool {
        !self.members.is_empty() && self.members.values().all(|member| member.classic.is_some())
    }

    pub(crate) fn is_consumer(&self) -> bool {
        self.members.values().find(|member| member.classic.is_none()).is_some_and(|member| member.consumer.is_some())
    }

    /// The next offset to read, unless none or a negative one was committed.
    pub(crate) fn position(&self, partition: PartitionId) -> Option<u64> {
        self.offsets.get(&partition).filter(|at| at.negative == 0).map(|at| at.offset)
    }

    /// The topics that have a committed offset.
    pub(crate) fn committed_topics(&self) -> impl Iterator<Item = u64> {
        let next = |topic: &TopicId| self.offsets.after(&PartitionId { topic: *topic, partition: u32::MAX }).next();
        let first = self.offsets.first_key().map(|partition| partition.topic);
        std::iter::successors(first, move |topic| Some(next(topic)?.0.topic)).map(|topic| topic.0)
    }

    /// The topics that its members read or that have a committed offset.
    pub(super) fn topics(&self) -> BTreeSet<u64> {
        self.members.values().flat_map(|member| member.topics.iter().copied()).chain(self.committed_topics()).collect()
    }

    pub(super) fn check_empty(&self, name: &str) -> Result<(), Error> {
        if self.members.is_empty() {
            return Ok(());
        }
        let message =
            format!("group {name} has {}; stop its consumers first", count(self.members.len() as u64, "member"));
        Err(Error::new(ErrorKind::GroupNotEmpty, message))
    }

    /// An offset from a mirror's source replaces only the copy before it, and never a commit in this cluster.
    fn check_copy(&self, name: &str, offset: &GroupOffset) -> Result<(), Error> {
        let (id, Some(previous)) = (partition_of(offset), offset.copy_number.checked_sub(1)) else { return Ok(()) };
        if self.offsets.get(&id).map_or(previous == 0, |stored| previous > 0 && stored.copy_number == previous) {
            return Ok(());
        }
        let message = format!("group {name} has a newer offset in partition {id}; nothing was committed");
        Err(Error::new(ErrorKind::VersionMismatch, message))
    }

    fn check_commit(&self, name: &str, commit: &Commit) -> Result<(), Error> {
        commit.offsets.iter().try_for_each(|offset| self.check_copy(name, offset))?;
        if commit.member.is_empty() {
            // Producers from before KIP-447 do not know their consumer's membership.
            return if commit.producer.is_some() { Ok(()) } else { self.check_empty(name) };
        }
        let member = self.members.get(&commit.member).map(Arc::as_ref);
        check_instance(name, &commit.member, member, commit.instance)?;
        if let Some(member) = member.filter(|member| member.classic.is_some()) {
            let id = &commit.member;
            let generation = commit.epoch;
            let message =
                format!("member {id} of group {name} is not in generation {generation}; nothing was committed");
            return if member.epoch == generation {
                Ok(())
            } else {
                Err(Error::new(ErrorKind::PartitionNotOwned, message))
            };
        }
        let owned = member.map_or(&[][..], |member| &member.owned);
        // A commit from an earlier ownership of the same partition must not overwrite a later member's.
        let owns = |id: &PartitionId| {
            owned.binary_search_by_key(id, Ownership::id).is_ok_and(|at| owned[at].since <= commit.epoch)
        };
        if let Some(member) = member.filter(|member| member.consumer.is_some()) {
            // As in Kafka, the current epoch may commit any partition. Releasing a partition ends that epoch.
            let id = &commit.member;
            let epoch = commit.epoch;
            let current = member.epoch;
            if epoch == current || (epoch < current && commit.offsets.iter().all(|one| owns(&partition_of(one)))) {
                return Ok(());
            }
            let message =
                format!("member {id} of group {name} has epoch {current}, not {epoch}; nothing was committed");
            return Err(Error::new(ErrorKind::PartitionNotOwned, message).with_limit(current));
        }
        commit.offsets.iter().map(partition_of).find(|id| !owns(id)).map_or(Ok(()), |id| {
            let member = &commit.member;
let epoch = commit.epoch;
            let message = format!(
                "member {member} of group {name} has not owned partition {id} since epoch {epoch}; nothing was committed"
            );
            Err(Error::new(ErrorKind::PartitionNotOwned, message))
        })
    }

    /// Returns the offsets that it removes.
    fn change_members(&mut self, change: &Membership) -> Vec<GroupOffset> {
        let mut removed = Vec::new();
        self.generation = change.generation;
        if !change.changed.is_empty() || !change.removed.is_empty() {
            self.was_consumer = change.is_consumer;
        }
        let members = change.changed.values().chain(self.members.values().map(Arc::as_ref));
        self.usage = self.usage.after(change.time_ms, members);
        self.members.retain(|id, _| !change.removed.contains(id));
        self.members.extend(change.changed.iter().map(|(id, member)| (id.clone(), Arc::new(member.clone()))));
        if !change.deleted_topics.is_empty() {
            for (id, _) in self.offsets.frozen().filter(|(id, _)| change.deleted_topics.contains(&id.topic.0)) {
                removed.extend(self.offsets.remove(&id));
            }
        }
        removed
    }
}

/// A coordinator's groups by full name. A group exists while it has a member or an offset.
#[derive(Default)]
pub struct Groups {
    pub by_name: PagedMap<String, Arc<Group>>,
    /// None of these is in `by_name`.
    pub(super) emptied: PagedMap<String, Emptied>,
    pub offset_bytes: usize,
    pub(super) pending: PendingOffsets,
    pub shares: Shares,
    pub(super) removals: Removals,
}

impl Groups {
    pub fn get(&self, name: &str) -> Option<&Group> {
        self.by_name.get(name).map(Arc::as_ref)
    }

    fn entry(&mut self, name: &str) -> &mut Group {
        let create = || {
            self.emptied.remove(name);
            Arc::default()
        };
        Arc::make_mut(self.by_name.get_or_insert_with(name.to_owned(), create))
    }

    fn change_members(&mut self, name: &str, change: &Membership) {
        let group = self.entry(name);
        let leavers: Vec<_> = change.removed.iter().filter_map(|id| group.members.get(id).cloned()).collect();
        let removed = group.change_members(change);
        if group.members.is_empty() && group.offsets.is_empty() {
            let was_consumer = group.was_consumer;
            self.by_name.remove(name);
            if let Some(until_ms) = change.empty_until_ms.filter(|_| !leavers.is_empty()) {
                let topics: BTreeSet<u64> = leavers.iter().flat_map(|member| &member.topics).copied().collect();
                let topics = topics.into_iter().take(PER_ITEM).collect();
                let record = Emptied { until_ms, generation: change.generation, was_consumer, topics };
                emptied::insert(&mut self.emptied, name, record);
            }
        }
        self.release(name, &leavers, &removed);
    }

    /// Accounts for the members and offsets that a command has just removed, perhaps with their group.
    fn release(&mut self, name: &str, leavers: &[Arc<Member>], offsets: &[GroupOffset]) {
        self.offset_bytes -= offsets.iter().map(charge).sum::<usize>();
        let group = self.get(name);
        if !offsets.is_empty() || (group.is_none() && !leavers.is_empty()) {
            let mut topics = group.map(Group::topics).unwrap_or_default();
            topics.extend(leavers.iter().flat_map(|member| &member.topics));
            let removal = Removal::new(name, topics, offsets.iter().map(partition_of).collect(), group.is_none());
            self.removals.push(removal);
        }
    }

    fn put_offset(&mut self, name: &str, offset: GroupOffset) {
        let id = partition_of(&offset);
        let added = charge(&offset);
        let offsets = &mut self.entry(name).offsets;
        let replaced = offsets.get(&id).map_or(0, charge);
        offsets.insert(id, offset);
        self.offset_bytes = self.offset_bytes + added - replaced;
    }

    /// Sets offsets from a backup, whichever members their groups have.
    pub fn load(&mut self, saved: &SavedOffsets) -> Result<(), Error> {
        for group in &saved.groups {
            match &group.share {
                Some(share) => self.shares.load(&group.name, share),
                None => self.put_offsets(&group.name, &group.offsets)?,
            }
        }
        Ok(())
    }

    fn put_offsets(&mut self, name: &str, offsets: &[GroupOffset]) -> Result<(), Error> {
        self.check_growth(name, offsets)?;
        for offset in offsets {
            self.pending.supersede(name, partition_of(offset), u64::MAX);
            self.put_offset(name, offset.clone());
        }
        Ok(())
    }

    /// The limits are checked now, since a commit cannot fail.
    fn put_pending(&mut self, producer: ProducerId, name: &str, offsets: &[GroupOffset]) -> Result<(), Error> {
        self.check_growth(name, offsets)?;
        self.pending.check_capacity(name, offsets)?;
        offsets.iter().for_each(|offset| self.pending.add(producer, name, offset.clone()));
        Ok(())
    }

    /// Applies or drops a transaction's offsets.
    pub fn end_transaction(&mut self, producer: ProducerId, is_committed: bool) {
        for (name, Pending { offset, rank }) in self.pending.take(producer).into_iter().filter(|_| is_committed) {
            self.pending.supersede(&name, partition_of(&offset), rank);
            self.put_offset(&name, offset);
        }
    }

    /// At the limit, groups can still commit what they have committed before.
    fn check_growth(&self, name: &str, offsets: &[GroupOffset]) -> Result<(), Error> {
        if self.get(name).is_none() && self.by_name.len() >= MAX_GROUPS {
            return Err(too_many_groups());
        }
        let previous = |offset| self.get(name)?.offsets.get(&partition_of(offset));
        let growth: usize = offsets.iter().map(|new| charge(new).saturating_sub(previous(new).map_or(0, charge))).sum();
        if self.offset_bytes + growth <= MAX_OFFSET_BYTES {
            return Ok(());
        }
        let message =
            format!("the group's coordinator is at its limit of {MAX_OFFSET_BYTES} bytes of offsets; {REMEDY}");
        Err(Error::new(ErrorKind::InvalidRequest, message).with_limit(MAX_OFFSET_BYTES as u64))
    }

    fn delete_offsets(&mut self, name: &str, topics: &[proto::TopicPartitions]) -> Result<Response, Error> {
        let members = &self.get(name).ok_or_else(|| not_found(name))?.members;
        let is_read = |topic: &&proto::TopicPartitions| {
            members.values().any(|one| one.topics.binary_search(&topic.topic_id).is_ok())
        };
        if let Some(topic) = topics.iter().find(is_read) {
            let message =
                format!("a member of group {name} still reads the topic (id {}); stop it first", topic.topic_id);
            return Err(Error::new(ErrorKind::GroupNotEmpty, message));
        }
        let group = self.entry(name);
        let mut removed = Vec::new();
        for proto::TopicPartitions { topic_id, partitions } in topics {
            for &partition in partitions {
                removed.extend(group.offsets.remove(&PartitionId { topic: TopicId(*topic_id), partition }));
            }
        }
        if group.members.is_empty() && group.offsets.is_empty() {
            self.by_name.remove(name);
        }
        self.release(name, &[], &removed);
        Ok(proto::DeleteOffsetsOk {}.into())
    }
}

impl Command for GroupChange {
    fn entry_data(&self) -> Vec<u8> {
        encode_command(9, self)
    }
}

impl Machine for Groups {
    type Change = GroupChange;
    type Effects = Verdict;
    type Item = GroupItem;

    fn apply(&mut self, GroupChange { name, action }: &GroupChange, _: Applying) -> Verdict {
        match action {
            Some(Action::Membership(change)) => {
                self.change_members(name, change);
                Ok(None)
            }
            Some(Action::Commit(commit)) => {
                self.get(name).unwrap_or(&Group::default()).check_commit(name, commit)?;
                let is_new = self.get(name).is_none();
                match commit.producer {
                    Some(producer) => self.put_pending(ProducerId(producer.id), name, &commit.offsets)?,
                    None => self.put_offsets(name, &commit.offsets)?,
                }
                if is_new && commit.is_kafka && self.get(name).is_some() {
                    self.entry(name).usage.is_kafka = true;
                }
                Ok(Some(proto::CommitOffsetsOk {}.into()))
            }
            Some(Action::Delete(())) => {
                if self.emptied.remove(name).is_some() {
                    return Ok(Some(proto::DeleteGroupOk {}.into()));
                }
                let group = self.get(name).ok_or_else(|| not_found(name))?;
                group.check_empty(name)?;
                let offsets = group.offsets.iter().map(|(id, _)| *id).collect();
                self.offset_bytes -= group.offsets.iter().map(|(_, offset)| charge(offset)).sum::<usize>();
                self.removals.push(Removal::new(name, BTreeSet::new(), offsets, true));
                self.by_name.remove(name);
                Ok(Some(proto::DeleteGroupOk {}.into()))
            }
            Some(Action::DeleteOffsets(partitions)) => self.delete_offsets(name, &partitions.topics).map(Some),
            Some(Action::Share(request)) => self.shares.apply(name, request).map(|response| Some(response.into())),
            Some(Action::Rewind(rewind)) => {
                Vec::from_iter(rewind.committed(self)).into_iter().for_each(|(name, to)| self.put_offset(&name, to));
                self.pending.replace(|offset| rewind.of(offset));
                Vec::from_iter(rewind.evictions(self)).iter().for_each(|(name, all)| self.change_members(name, all));
                Ok(Some(proto::RewindOffsetsOk {}.into()))
            }
            None => Ok(None),
        }
    }

    fn snapshot(&self) -> Items<GroupItem> {
        let pending = self.pending.frozen().map(|((name, _, producer), Pending { offset, rank })| GroupItem {
            name,
            generation: rank,
            offsets: vec![offset],
            producer: Some(producer.0),
            ..GroupItem::default()
        });
        let shares =
            self.shares.items().map(|(name, share)| GroupItem { name, share: Some(share), ..GroupItem::default() });
        let emptied = self.emptied.frozen().map(|(name, record)| GroupItem {
            name,
            emptied: Some(record),
            ..GroupItem::default()
        });
        let groups = self.by_name.frozen().flat_map(|(name, group)| group_items(name, &group));
        Box::new(groups.chain(pending).chain(shares).chain(emptied))
    }

    fn restore(&mut self, item: GroupItem) -> Option<()> {
        if let Some(record) = item.emptied {
            self.emptied.insert(item.name, record);
            return Some(());
        }
        if let Some(share) = item.share {
            return self.shares.restore(&item.name, share);
        }
        if let Some(producer) = item.producer {
            let pending = item.offsets.into_iter().map(|offset| Pending { offset, rank: item.generation });
            pending.for_each(|pending| self.pending.insert(ProducerId(producer), &item.name, pending));
            return Some(());
        }
        let group = self.entry(&item.name);
        (group.generation, group.was_consumer) = (item.generation, item.was_consumer);
        group.usage = item.usage.unwrap_or_default();
        for (id, member) in item.members {
            match group.members.get_mut(&id) {
                Some(known) => Arc::make_mut(known).owned.extend(member.owned),
                None => drop(group.members.insert(id, Arc::new(member))),
            }
        }
        item.offsets.into_iter().for_each(|offset| self.put_offset(&item.name, offset));
        Some(())
    }
}
