//! Adding, reading, deleting and trimming a stream's entries.

use lockgate_wire::elements::{Unpack, push};
use lockgate_wire::proto::{StreamEntry, StreamFault, StreamId, StreamResult};

use super::records::{self, Decoder, Encoded, HEAD, SCHEMA, Span, key};
use super::{Done, Request, Written};
use crate::collection::Collection;

/// Entries with the same field names share them. Those of further or longer lists are stored with each entry.
const MAX_SCHEMAS: usize = 64;
const MAX_SCHEMA_BYTES: usize = 1024;
/// Approximate trimming removes whole runs of this size, like the nodes of Redis.
const RUN_ENTRIES: usize = 100;
const RUN_BYTES: usize = 4096;

pub(super) struct Head {
    pub(super) last_id: StreamId,
    pub(super) max_deleted_id: StreamId,
    pub(super) added: u64,
}

impl Head {
    pub(super) fn of(stream: &Collection) -> Self {
        let mut value =
            Decoder(stream.entries.range(0..1).find_map(|first| first.strip_prefix(&[HEAD])).unwrap_or_default());
        Self { last_id: value.id(), max_deleted_id: value.id(), added: value.number() }
    }

    /// This record also keeps a stream without entries in existence.
    pub(super) fn store(&self, stream: &mut Collection) {
        records::put(stream, &key(HEAD), &Encoded::new().id(self.last_id).id(self.max_deleted_id).number(self.added).0);
    }
}

/// Decodes entries, and remembers the last schema.
pub(super) struct Reader<'a> {
    stream: &'a Collection,
    schema: (u8, Unpack<'a>),
}

impl<'a> Reader<'a> {
    pub(super) fn new(stream: &'a Collection) -> Self {
        Self { stream, schema: Default::default() }
    }

    pub(super) fn entry(&mut self, mut record: Decoder<'_>) -> StreamEntry {
        let id = record.id();
        self.with_id(id, record)
    }

    pub(super) fn find(&mut self, id: StreamId) -> Option<StreamEntry> {
        records::get(self.stream, &Encoded::new().id(id)).map(|value| self.with_id(id, value))
    }

    fn with_id(&mut self, id: StreamId, mut value: Decoder<'_>) -> StreamEntry {
        let Some(number @ 1..) = value.byte() else {
            return StreamEntry { id: Some(id), fields: value.0.to_vec().into() };
        };
        if self.schema.0 != number {
            self.schema = (number, Unpack(records::get(self.stream, &key(SCHEMA).byte(number)).unwrap_or_default().0));
        }
        let mut fields = Vec::with_capacity(self.schema.1.0.len() + value.0.len() + 4);
        self.schema.1.zip(Unpack(value.0)).flat_map(<[_; 2]>::from).for_each(|part| push(&mut fields, &[part]));
        StreamEntry { id: Some(id), fields: fields.into() }
    }
}

fn schema_for(stream: &mut Collection, fields: Unpack<'_>) -> Option<u8> {
    // The schemas follow the head, so an append needs no search.
    let mut known = 0;
    for record in stream.entries.range(1..1 + MAX_SCHEMAS) {
        let [SCHEMA, number, names @ ..] = record else { break };
        if Unpack(names).eq(fields.step_by(2)) {
            return Some(*number);
        }
        known += 1;
    }
    let names = fields.step_by(2).fold(Encoded::new(), Encoded::name).0;
    let number = (known < MAX_SCHEMAS && names.len() <= MAX_SCHEMA_BYTES).then(|| known as u8 + 1)?;
    records::put(stream, &key(SCHEMA).byte(number), &names);
    Some(number)
}

pub(super) fn add(stream: &mut Collection, request: &Request<'_>) -> Written {
    let head = Head::of(stream);
    let next = head.last_id.successor().ok_or(StreamFault::IdsExhausted)?;
    let id = match request.options.id {
        None => next.max(StreamId { ms: request.op.wall_ms, sequence: 0 }),
        Some(id) if request.options.next_sequence && id.ms == next.ms => next,
        Some(id) if id >= next => id,
        Some(_) => return Err(StreamFault::IdTooLow),
    };
    Head { last_id: id, added: head.added.saturating_add(1), ..head }.store(stream);
    let start = Encoded(Vec::with_capacity(request.rest.0.len() + 24)).id(id);
    let record = match schema_for(stream, request.rest) {
        Some(number) => request.rest.skip(1).step_by(2).fold(start.byte(number), Encoded::name),
        None => request.rest.fold(start.byte(0), Encoded::name),
    };
    stream.insert(stream.len(), &record.0);
    Ok(Done::changed(trim(stream, request), StreamResult { id: Some(id), ..StreamResult::default() }))
}

/// The oldest entries that the options allow to remove.
pub(super) fn excess(stream: &Collection, request: &Request<'_>) -> usize {
    let count = match (request.options.max_length, request.options.min_id.and_then(StreamId::predecessor)) {
        (Some(max), _) => (Span::entries(stream).count() as u64).saturating_sub(max) as usize,
        (None, Some(last)) => Span::between(stream, Encoded::new(), None, Some(last)).count(),
        (None, None) => 0,
    };
    count.min(request.limit())
}

/// Returns the number of removed entries.
pub(super) fn trim(stream: &mut Collection, request: &Request<'_>) -> usize {
    let mut count @ 1.. = excess(stream, request) else { return 0 };
    let all = Span::entries(stream);
    if request.options.is_approximate && count < all.count() {
        count = whole_runs(stream, &all.first(count), request.op.counts_names);
    }
    stream.remove_ranks(all.first(count).ranks);
    release_schemas(stream);
    count
}

/// How many of these entries are in complete runs. Redis stores the field names that differ from those of a node's first entry.
fn whole_runs(stream: &Collection, entries: &Span, counts_names: bool) -> usize {
    let mut names_bytes = [0; 1 << u8::BITS];
    for record in stream.entries.range(1..1 + if counts_names { MAX_SCHEMAS } else { 0 }) {
        let [SCHEMA, number, names @ ..] = record else { break };
        names_bytes[usize::from(*number)] = names.len();
    }
    let mut whole = 0;
    let mut bytes = 0;
    let mut first_schema = None;
    for (seen, mut record) in (1..).zip(entries.records(stream)) {
        bytes += record.0.len();
        record.id();
        let schema = record.byte().unwrap_or(0);
        if *first_schema.get_or_insert(schema) != schema {
            bytes += names_bytes[usize::from(schema)];
        }
        if seen - whole == RUN_ENTRIES || bytes >= RUN_BYTES {
            (whole, bytes, first_schema) = (seen, 0, None);
        }
    }
    whole
}

fn release_schemas(stream: &mut Collection) {
    if Span::entries(stream).count() == 0 {
        stream.remove_ranks(Span::of(stream, key(SCHEMA)).ranks);
    }
}

pub(super) fn delete(stream: &mut Collection, request: &Request<'_>) -> usize {
    let (mut head, mut count) = (Head::of(stream), 0);
    for id in request.ids().filter(|id| records::remove(stream, &Encoded::new().id(*id))) {
        (head.max_deleted_id, count) = (head.max_deleted_id.max(id), count + 1);
    }
    if count > 0 {
        head.store(stream);
        release_schemas(stream);
    }
    count
}

pub(super) fn set_id(stream: &mut Collection, Request { options, .. }: &Request<'_>) -> Written {
    let (head, all, last_id) = (Head::of(stream), Span::entries(stream), options.id.unwrap_or_default());
    if last_id < head.max_deleted_id {
        return Err(StreamFault::IdBelowDeleted);
    }
    if all.last(1).ids(stream).any(|newest| last_id < newest) {
        return Err(StreamFault::IdTooLow);
    }
    if options.count.is_some_and(|added| added < all.count() as u64) {
        return Err(StreamFault::CountTooLow);
    }
    let max_deleted_id = options.end.filter(|id| *id != StreamId::default()).unwrap_or(head.max_deleted_id);
    Head { last_id, max_deleted_id, added: options.count.unwrap_or(head.added) }.store(stream);
    Ok(Done::changed(0, StreamResult::default()))
}

/// The entries that a range selects.
pub(super) fn selected(stream: &Collection, request: &Request<'_>) -> Span {
    let span = Span::between(stream, Encoded::new(), request.options.id, request.options.end);
    let rest = (span.count() as u64).saturating_sub(request.op.offset) as usize;
    if request.op.reverse { span.first(rest).last(request.limit()) } else { span.last(rest).first(request.limit()) }
}
