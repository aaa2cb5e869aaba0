//! How the result of an operation on a stream becomes a reply.

use lockgate_wire::cache::split_database;
use lockgate_wire::elements::Unpack;
use lockgate_wire::proto::ElementAction as Action;
use lockgate_wire::proto::{
    CacheOp, CacheResult, PendingEntry, StreamConsumer, StreamEntry, StreamFault, StreamGroup, StreamId, StreamOptions,
    StreamResult,
};

use crate::commands::quoted;
use crate::reply::{Failure, Replies};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Form {
    Number,
    Ok,
    /// Null if nothing was added.
    Id,
    Entries,
    /// For `COUNT 0`.
    NoEntries,
    /// Entries, or their ids.
    Claimed,
    AutoClaimed,
    Pending,
    PendingSummary,
    Info,
    FullInfo,
    Groups,
    Consumers,
}

pub(super) fn decode(result: &CacheResult) -> Result<StreamResult, Failure> {
    Ok(StreamResult::of(result).ok_or("the leader's result is malformed")?)
}

/// The key and the group of an operation, for an error.
fn names(op: &CacheOp) -> [String; 2] {
    let options = StreamOptions::take(&mut Unpack(&op.value)).unwrap_or_default();
    [split_database(&op.key).1, &options.group].map(quoted)
}

pub(super) fn no_key_or_group(op: &CacheOp, context: &str) -> Failure {
    let [key, group] = names(op);
    Failure(format!("NOGROUP No such key '{key}' or consumer group '{group}'{context}"))
}

impl Form {
    fn check(self, op: &CacheOp, result: &CacheResult, fault: StreamFault) -> Result<(), Failure> {
        let action = op.element_op.as_ref().map_or(Action::Count, |op| op.action());
        let is_missing = !result.existed && (op.if_exists == Some(true) || !op.is_write());
        let is_about_pending = matches!(self, Self::Claimed | Self::AutoClaimed | Self::Pending | Self::PendingSummary);
        Err(match (action, fault) {
            _ if is_about_pending && (is_missing || fault == StreamFault::NoGroup) => no_key_or_group(op, ""),
            (Action::StreamSetId | Action::StreamInfo | Action::GroupList | Action::GroupInfo, _) if is_missing => "no such key".into(),
            (Action::GroupCreate | Action::GroupSetId | Action::GroupDestroy | Action::ConsumerCreate | Action::ConsumerDelete, _) if is_missing => {
                "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
                 option to create an empty stream automatically."
                    .into()
            }
            (_, StreamFault::None) | (Action::GroupAck | Action::GroupDestroy, _) => return Ok(()),
            (_, StreamFault::NoGroup) => {
                let [key, group] = names(op);
                Failure(format!("NOGROUP No such consumer group '{group}' for key name '{key}'"))
            }
            (_, StreamFault::GroupExists) => Failure("BUSYGROUP Consumer Group name already exists".into()),
            (_, StreamFault::IdsExhausted) => "The stream has exhausted the last possible ID, unable to add more items".into(),
            (Action::StreamAdd, _) => "The ID specified in XADD is equal or smaller than the target stream top item".into(),
            (_, StreamFault::IdTooLow) => "The ID specified in XSETID is smaller than the target stream top item".into(),
            (_, StreamFault::IdBelowDeleted) => "The ID specified in XSETID is smaller than current max_deleted_entry_id".into(),
            _ => "The entries_added specified in XSETID is smaller than the target stream length".into(),
        })
    }

    pub(crate) fn write(self, op: &CacheOp, result: &CacheResult, out: &mut Replies) -> Result<(), Failure> {
        let found = decode(result)?;
        self.check(op, result, found.fault())?;
        let consumers = found.groups.first().map_or(&[][..], |group| &group.consumers);
        match self {
            Self::Number => out.integer(result.number()),
            Self::Ok => out.status("OK"),
            Self::Id if found.id.is_none() => out.null(),
            Self::Id => id(out, found.id),
            Self::NoEntries if result.existed => out.null_array(),
            Self::Entries | Self::NoEntries => list(out, &found.entries, entry),
            Self::Claimed => list(out, &found.entries, claimed),
            Self::AutoClaimed => {
                out.array(3);
                id(out, found.id);
                list(out, &found.entries, claimed);
                list(out, &found.deleted, |out, one| id(out, Some(*one)));
            }
            Self::Pending => {
                list(out, &found.pending, |out, one| pending(out, one, true, one.delivered.unwrap_or_default().age_ms))
            }
            Self::PendingSummary => pending_summary(out, &found.pending, consumers),
            Self::Info | Self::FullInfo => info(out, &found, self == Self::FullInfo),
            Self::Groups => list(out, &found.groups, group),
            Self::Consumers => list(out, consumers, consumer),
        }
        Ok(())
    }
}

pub(super) fn list<T>(out: &mut Replies, items: &[T], write: impl Fn(&mut Replies, &T)) {
    out.array(items.len());
    items.iter().for_each(|item| write(out, item));
}

/// Writes the name of a map's field.
fn field<'a>(out: &'a mut Replies, name: &str) -> &'a mut Replies {
    out.bulk(name);
    out
}

fn count(out: &mut Replies, name: &str, count: u64) {
    field(out, name).integer(count.cast_signed());
}

fn id(out: &mut Replies, id: Option<StreamId>) {
    let StreamId { ms, sequence } = id.unwrap_or_default();
    out.bulk([itoa::Buffer::new().format(ms), "-", itoa::Buffer::new().format(sequence)].concat());
}

pub(super) fn entry(out: &mut Replies, entry: &StreamEntry) {
    out.array(2);
    id(out, entry.id);
    if entry.fields.is_empty() {
        return out.null_array();
    }
    out.array(Unpack(&entry.fields).count());
    Unpack(&entry.fields).for_each(|part| out.bulk(part));
}

fn claimed(out: &mut Replies, one: &StreamEntry) {
    if one.fields.is_empty() { id(out, one.id) } else { entry(out, one) }
}

fn pending(out: &mut Replies, entry: &PendingEntry, names_consumer: bool, time_ms: u64) {
    out.array(3 + usize::from(names_consumer));
    id(out, entry.id);
    if names_consumer {
        out.bulk(&entry.consumer);
    }
    [time_ms, entry.deliveries].into_iter().for_each(|number| out.integer(number.cast_signed()));
}

fn pending_summary(out: &mut Replies, ends: &[PendingEntry], consumers: &[StreamConsumer]) {
    out.array(4);
    out.integer(consumers.iter().map(|one| one.pending_count.cast_signed()).sum());
    let [first, last] = ends else {
        (0..2).for_each(|_| out.null());
        return out.null_array();
    };
    [first, last].into_iter().for_each(|one| id(out, one.id));
    let owners = Vec::from_iter(consumers.iter().filter(|one| one.pending_count > 0));
    list(out, &owners, |out, one| out.strings(&[&one.name[..], one.pending_count.to_string().as_bytes()]));
}

fn info(out: &mut Replies, found: &StreamResult, is_full: bool) {
    let summary = found.summary.unwrap_or_default();
    out.map(if is_full { 9 } else { 10 });
    count(out, "length", summary.length);
    // Libraries expect these two, which have no counterpart.
    count(out, "radix-tree-keys", 0);
    count(out, "radix-tree-nodes", 0);
    id(field(out, "last-generated-id"), summary.last_id);
    id(field(out, "max-deleted-entry-id"), summary.max_deleted_id);
    count(out, "entries-added", summary.added);
    id(field(out, "recorded-first-entry-id"), summary.first_id);
    if is_full {
        list(field(out, "entries"), &found.entries, entry);
        return list(field(out, "groups"), &found.groups, full_group);
    }
    count(out, "groups", summary.groups);
    for (name, end) in [("first-entry", found.entries.first()), ("last-entry", found.entries.last())] {
        if let Some(end) = end { entry(field(out, name), end) } else { field(out, name).null() }
    }
}

fn progress(out: &mut Replies, group: &StreamGroup) {
    id(field(out, "last-delivered-id"), group.last_id);
    for (name, number) in [("entries-read", group.entries_read), ("lag", group.lag)] {
        if let Some(number) = number { field(out, name).integer(number) } else { field(out, name).null() }
    }
}

fn group(out: &mut Replies, group: &StreamGroup) {
    out.map(6);
    field(out, "name").bulk(&group.name);
    count(out, "consumers", group.consumer_count);
    count(out, "pending", group.pending_count);
    progress(out, group);
}

fn consumer(out: &mut Replies, consumer: &StreamConsumer) {
    out.map(4);
    field(out, "name").bulk(&consumer.name);
    count(out, "pending", consumer.pending_count);
    count(out, "idle", consumer.seen.unwrap_or_default().age_ms);
    field(out, "inactive").integer(consumer.active.map_or(-1, |time| time.age_ms.cast_signed()));
}

fn full_group(out: &mut Replies, group: &StreamGroup) {
    let backlog = |out: &mut Replies, total, first: &[PendingEntry], names_consumer| {
        count(out, "pel-count", total);
        list(field(out, "pending"), first, |out, one| {
            pending(out, one, names_consumer, one.delivered.unwrap_or_default().unix_ms)
        });
    };
    out.map(7);
    field(out, "name").bulk(&group.name);
    progress(out, group);
    backlog(out, group.pending_count, &group.pending, true);
    list(field(out, "consumers"), &group.consumers, |out, consumer| {
        out.map(5);
        field(out, "name").bulk(&consumer.name);
        count(out, "seen-time", consumer.seen.unwrap_or_default().unix_ms);
        field(out, "active-time").integer(consumer.active.map_or(-1, |time| time.unix_ms.cast_signed()));
        backlog(out, consumer.pending_count, &consumer.pending, false);
    });
}
