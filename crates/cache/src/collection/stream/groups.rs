//! A stream's groups, their consumers and their pending entries.

use lockgate_wire::proto::{StreamFault, StreamId, StreamResult};

use super::entries::Head;
use super::records::{self, CONSUMER, Decoder, Encoded, GROUP, OWNED, PENDING, Span, key};
use super::{Done, Request, Written};
use crate::collection::Collection;

pub(super) struct Group<'a> {
    pub(super) name: &'a [u8],
    pub(super) last_id: StreamId,
    pub(super) entries_read: Option<u64>,
}

/// An entry that a consumer has not acknowledged.
pub(super) struct Pending<'a> {
    pub(super) delivered_ms: u64,
    pub(super) deliveries: u64,
    pub(super) consumer: &'a [u8],
}

impl<'a> Group<'a> {
    pub(super) fn find(stream: &Collection, name: &'a [u8]) -> Result<Self, StreamFault> {
        Ok(Self::decode(name, records::get(stream, &key(GROUP).name(name)).ok_or(StreamFault::NoGroup)?))
    }

    pub(super) fn decode(name: &'a [u8], mut value: Decoder<'_>) -> Self {
        Self { name, last_id: value.id(), entries_read: value.optional() }
    }

    pub(super) fn store(&self, stream: &mut Collection) {
        records::put(stream, &self.key(GROUP), &Encoded::new().id(self.last_id).optional(self.entries_read).0);
    }

    pub(super) fn key(&self, tag: u8) -> Encoded {
        key(tag).name(self.name)
    }

    /// What precedes the ids that are pending for one consumer, or for any.
    pub(super) fn pending_key(&self, consumer: Option<&[u8]>) -> Encoded {
        consumer.map_or_else(|| self.key(PENDING), |name| self.key(OWNED).name(name))
    }

    pub(super) fn unread(&self, stream: &Collection) -> Span {
        Span::after(stream, Encoded::new(), self.last_id)
    }

    pub(super) fn pending<'s>(&self, stream: &'s Collection, id: StreamId) -> Option<Pending<'s>> {
        let mut value = records::get(stream, &self.key(PENDING).id(id))?;
        Some(Pending { delivered_ms: value.number(), deliveries: value.number(), consumer: value.name() })
    }

    /// Returns whether the entry had an owner.
    fn disown(&self, stream: &mut Collection, id: StreamId) -> bool {
        let owned = self.pending(stream, id).map(|pending| self.pending_key(Some(pending.consumer)).id(id));
        owned.is_some_and(|owned| records::remove(stream, &owned))
    }

    pub(super) fn assign(&self, stream: &mut Collection, id: StreamId, to: &Pending<'_>) {
        self.disown(stream, id);
        let value = Encoded::new().number(to.delivered_ms).number(to.deliveries).name(to.consumer);
        records::put(stream, &self.key(PENDING).id(id), &value.0);
        records::put(stream, &self.pending_key(Some(to.consumer)).id(id), &[]);
    }

    /// Returns whether the entry was pending.
    pub(super) fn settle(&self, stream: &mut Collection, id: StreamId) -> bool {
        self.disown(stream, id) && records::remove(stream, &self.key(PENDING).id(id))
    }

    pub(super) fn has_consumer(&self, stream: &Collection, name: &[u8]) -> bool {
        records::get(stream, &self.key(CONSUMER).name(name)).is_some()
    }

    /// Records a request of its consumer. Returns whether that is new.
    pub(super) fn see(&self, stream: &mut Collection, request: &Request<'_>, is_active: bool) -> bool {
        let (key, now) = (self.key(CONSUMER).name(request.options.consumer()), request.op.wall_ms);
        let earlier = records::get(stream, &key).map(|mut value| (value.number(), value.optional()));
        let active_ms = if is_active { Some(now) } else { earlier.and_then(|(_, active_ms)| active_ms) };
        records::put(stream, &key, &Encoded::new().number(now).optional(active_ms).0);
        earlier.is_none()
    }
}

/// Creates a group, or moves an existing one.
pub(super) fn position(stream: &mut Collection, Request { options, .. }: &Request<'_>, creates: bool) -> Written {
    match Group::find(stream, &options.group) {
        Ok(_) if creates => return Err(StreamFault::GroupExists),
        Err(fault) if !creates => return Err(fault),
        _ => {}
    }
    let head = Head::of(stream);
    head.store(stream);
    Group { name: &options.group, last_id: options.id.unwrap_or(head.last_id), entries_read: options.count }
        .store(stream);
    Ok(Done::changed(0, StreamResult::default()))
}

pub(super) fn destroy(stream: &mut Collection, group: &Group<'_>) -> Done {
    for tag in [GROUP, CONSUMER, PENDING, OWNED] {
        stream.remove_ranks(Span::of(stream, group.key(tag)).ranks);
    }
    Done::counted(1)
}

pub(super) fn delete_consumer(stream: &mut Collection, group: &Group<'_>, name: &[u8]) -> Done {
    let owned = Vec::from_iter(Span::of(stream, group.pending_key(Some(name))).ids(stream));
    let count = owned.into_iter().filter(|id| group.settle(stream, *id)).count();
    Done { is_changed: records::remove(stream, &group.key(CONSUMER).name(name)), ..Done::counted(count) }
}

/// How many entries were ever added up to an id. Clients expect Redis's rules, by which deletions can make that unknown.
pub(super) struct Numbering {
    pub(super) head: Head,
    pub(super) length: u64,
    pub(super) first_id: Option<StreamId>,
}

impl Numbering {
    pub(super) fn of(stream: &Collection) -> Self {
        let all = Span::entries(stream);
        Self { head: Head::of(stream), length: all.count() as u64, first_id: all.ids(stream).next() }
    }

    fn has_gap_from(&self, id: StreamId) -> bool {
        self.first_id.is_some_and(|first| first.max(id) <= self.head.max_deleted_id)
    }

    fn up_to(&self, id: StreamId) -> Option<u64> {
        let Head { last_id, added, .. } = self.head;
        if added == 0 || id == last_id || (id < last_id && self.length == 0) {
            return Some(added);
        }
        let first = self.first_id.filter(|first| id <= *first && !self.has_gap_from(*first))?;
        Some(added.saturating_sub(self.length) + u64::from(id == first))
    }

    /// Moves a group past its next entry.
    pub(super) fn advance(&self, group: &mut Group<'_>, id: StreamId) {
        let has_skipped = self.first_id > Some(group.last_id) || self.has_gap_from(group.last_id);
        let counted = group.entries_read.filter(|_| !has_skipped).map(|read| read.saturating_add(1));
        (group.last_id, group.entries_read) = (id, counted.or_else(|| self.up_to(id)));
    }

    pub(super) fn lag(&self, group: &Group<'_>) -> Option<i64> {
        if self.first_id.is_none_or(|first| group.last_id.max(self.head.max_deleted_id) < first) {
            return Some(self.length.cast_signed());
        }
        let counted = group.entries_read.filter(|_| self.head.added > 0 && !self.has_gap_from(group.last_id));
        counted.or_else(|| self.up_to(group.last_id)).map(|read| self.head.added.wrapping_sub(read).cast_signed())
    }
}
