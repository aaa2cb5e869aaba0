//! Reads a key of the source in bounded parts, and describes the reads of the cache that must return the same.

use std::time::Duration;

use bytes::Bytes;
use lockgate_wire::elements::{Unpack, encode_score, pack};
use lockgate_wire::proto::{
    CacheAction, CacheOp, CacheResult, CacheStatus, ElementAction, ElementOp, StreamId, StreamOptions, StreamResult,
    ValueType,
};

use crate::redis::client::{Command, Reply, field, scanned, word};
use crate::redis::import::copy::commands_of;
use crate::redis::import::stream::{MAX_CLAIM_DELAY, id};

const PAGE_ROWS: usize = 500;
const IDLE_TOLERANCE: Duration = MAX_CLAIM_DELAY.saturating_mul(2);

/// A value, an element, an entry, a group, a consumer or a pending entry, in a form that is the same on both sides.
pub(super) type Row = Vec<Bytes>;

/// A part of a key.
#[derive(Clone)]
pub(super) enum Part {
    Value,
    Length(ValueType),
    /// Of a hash, a set or a sorted set, from a cursor.
    Members(ValueType, Bytes),
    /// Of a list, from a rank.
    Elements(usize),
    /// This and the rest are of a stream.
    Entries(StreamId),
    LastId,
    Groups,
    Consumers(Bytes),
    Pending(Bytes, StreamId),
}

pub(super) struct Page {
    pub(super) rows: Vec<Row>,
    /// The parts to read after this one.
    pub(super) next: Vec<Part>,
}

fn id_word(id: Option<StreamId>) -> Bytes {
    word(id.unwrap_or_default())
}

/// A string or a number.
fn scalar(reply: &Reply) -> Option<Bytes> {
    reply.text().or_else(|| reply.number().map(word))
}

/// The fields that only Redis 7 and later have. An unknown value is empty.
fn newer_fields(map: &Reply, names: &[&str]) -> Row {
    names.iter().map_while(|name| field(map.list(), name, |value| Some(scalar(value).unwrap_or_default()))).collect()
}

pub(super) fn row_bytes(row: &Row) -> usize {
    row.iter().map(Bytes::len).sum()
}

impl Part {
    /// The first part of a key's contents.
    pub(super) fn contents(value_type: ValueType) -> Self {
        match value_type {
            ValueType::String => Self::Value,
            ValueType::List => Self::Elements(0),
            ValueType::Stream => Self::Entries(StreamId::default()),
            _ => Self::Members(value_type, "0".into()),
        }
    }

    /// Whether it can change without an invalidation.
    pub(super) fn is_untracked(&self) -> bool {
        matches!(self, Self::LastId | Self::Groups | Self::Consumers(_) | Self::Pending(..))
    }

    pub(super) fn command(&self, name: &Bytes) -> Command {
        let (name, count) = (name.clone(), word(PAGE_ROWS));
        match self {
            Self::Value => vec!["GET".into(), name],
            Self::Length(of) => vec![commands_of(*of).0.into(), name],
            Self::Members(of, cursor) => vec![commands_of(*of).1.into(), name, cursor.clone(), "COUNT".into(), count],
            Self::Elements(rank) => vec!["LRANGE".into(), name, word(rank), word(rank + PAGE_ROWS - 1)],
            Self::Entries(first) => vec!["XRANGE".into(), name, word(first), "+".into(), "COUNT".into(), count],
            Self::LastId => vec!["XINFO".into(), "STREAM".into(), name],
            Self::Groups => vec!["XINFO".into(), "GROUPS".into(), name],
            Self::Consumers(group) => vec!["XINFO".into(), "CONSUMERS".into(), name, group.clone()],
            Self::Pending(group, first) => vec!["XPENDING".into(), name, group.clone(), word(first), "+".into(), count],
        }
    }

    /// Parses the reply to [`Self::command`]. `None`: the key is gone, or a string is too large to read.
    pub(super) fn parse(&self, reply: Reply) -> Option<Page> {
        let rows = match self {
            Self::Value | Self::Length(_) => vec![vec![scalar(&reply)?]],
            Self::Members(of, _) => {
                let (cursor, items) = scanned(reply).ok()?;
                let rows = items.chunks(if of.has_values() { 2 } else { 1 }).map(|entry| member(*of, entry));
                let next = Vec::from_iter(cursor.map(|cursor| Self::Members(*of, cursor)));
                return Some(Page { rows: rows.collect::<Option<_>>()?, next });
            }
            Self::LastId => {
                let last_id = word(field(reply.list(), "last-generated-id", id)?);
                vec![[vec![last_id], newer_fields(&reply, &["max-deleted-entry-id", "entries-added"])].concat()]
            }
            _ => reply.list().iter().map(|item| self.row(item)).collect::<Option<_>>()?,
        };
        Some(Page { next: self.successors(&rows), rows })
    }

    fn row(&self, item: &Reply) -> Option<Row> {
        let fields =
            |names: &[&str]| names.iter().map(|name| field(item.list(), name, scalar)).collect::<Option<Row>>();
        match (self, item.list()) {
            (Self::Entries(_), [id, pairs]) => [id].into_iter().chain(pairs.list()).map(scalar).collect(),
            (Self::Groups, _) => Some(
                [fields(&["name", "last-delivered-id", "pending"])?, newer_fields(item, &["entries-read"])].concat(),
            ),
            (Self::Consumers(_), _) => fields(&["name"]),
            (Self::Pending(..), [id, consumer, idle_ms, deliveries]) => {
                [id, consumer, deliveries, idle_ms].into_iter().map(scalar).collect()
            }
            _ => Some(vec![item.text()?]),
        }
    }

    fn successors(&self, rows: &[Row]) -> Vec<Self> {
        let last_of_full_page = rows.get(PAGE_ROWS - 1);
        let next_id = || StreamId::parse(&last_of_full_page?[0], 0)?.successor();
        let of_group =
            |row: &Row| [Self::Consumers(row[0].clone()), Self::Pending(row[0].clone(), StreamId::default())];
        match self {
            Self::Length(of) => vec![Self::contents(*of)],
            Self::Elements(rank) => Vec::from_iter(last_of_full_page.map(|_| Self::Elements(rank + PAGE_ROWS))),
            Self::Entries(_) => Vec::from_iter(next_id().map(Self::Entries)),
            Self::Groups => rows.iter().flat_map(of_group).collect(),
            Self::Pending(group, _) => Vec::from_iter(next_id().map(|id| Self::Pending(group.clone(), id))),
            _ => Vec::new(),
        }
    }

    /// Whether [`Self::op`] can read some of a page's rows.
    pub(super) fn is_divisible(&self) -> bool {
        matches!(self, Self::Members(..) | Self::Elements(_) | Self::Entries(_))
    }

    /// The read of the cache for these rows, which start at `offset` in the page.
    pub(super) fn op(&self, key: Bytes, offset: usize, rows: &[Row]) -> CacheOp {
        let limit = Some(rows.len() as u64);
        let of_stream = |action, group: &Bytes, id| {
            let options = StreamOptions { group: group.clone(), id, ..StreamOptions::default() };
            (ElementOp { offset: offset as u64, limit, ..ElementOp::new(action, ValueType::Stream) }, options.pack())
        };
        let (op, arguments) = match self {
            Self::Value => return CacheOp { return_value: true, ..CacheOp::new(CacheAction::Get, key) },
            Self::Length(of) => (ElementOp::new(ElementAction::Count, *of), Bytes::new()),
            Self::Members(of, _) => {
                let get = ElementOp { with_values: true, ..ElementOp::new(ElementAction::Get, *of) };
                (get, pack(rows.iter().map(|row| &row[0])))
            }
            Self::Elements(rank) => {
                let range = ElementOp::new(ElementAction::Range, ValueType::List);
                (ElementOp { offset: (rank + offset) as u64, limit, ..range }, Bytes::new())
            }
            Self::Entries(first) => of_stream(ElementAction::StreamRange, &Bytes::new(), Some(*first)),
            Self::LastId => of_stream(ElementAction::StreamInfo, &Bytes::new(), None),
            Self::Groups => of_stream(ElementAction::GroupList, &Bytes::new(), None),
            Self::Consumers(group) => of_stream(ElementAction::GroupInfo, group, None),
            Self::Pending(group, first) => of_stream(ElementAction::GroupPending, group, Some(*first)),
        };
        op.on(key, arguments)
    }

    /// Whether the result of [`Self::op`] has these rows, which were read up to `delay` earlier.
    pub(super) fn matches(&self, rows: &[Row], result: &CacheResult, delay: Duration) -> bool {
        let mut packed = Unpack(&result.value);
        match self {
            _ if !result.existed || result.status() != CacheStatus::Ok => false,
            Self::Value => rows == [[result.value.clone()]],
            Self::Length(_) => rows == [[word(result.number.unwrap_or(0))]],
            Self::Members(..) => rows.iter().all(|row| {
                packed.next().and_then(|found| found.strip_prefix(&[1])) == Some(row.get(1).map_or(&[], |value| value))
            }),
            Self::Elements(_) => packed.eq(rows.iter().map(|row| &row[0][..])),
            _ => StreamResult::of(result).is_some_and(|stream| {
                let copies = self.stream_rows(stream);
                copies.len() == rows.len() && rows.iter().zip(&copies).all(|(row, copy)| self.is_same(row, copy, delay))
            }),
        }
    }

    fn is_same(&self, row: &Row, copy: &Row, delay: Duration) -> bool {
        let idle = |ms: &Bytes| Duration::from_millis(String::from_utf8_lossy(ms).parse().unwrap_or(0));
        match (self, &row[..], &copy[..]) {
            (Self::LastId | Self::Groups, ..) => copy.starts_with(row),
            (Self::Pending(..), [row @ .., theirs], [copy @ .., ours]) => {
                row == copy && idle(theirs).abs_diff(idle(ours)) <= IDLE_TOLERANCE + delay
            }
            _ => row == copy,
        }
    }

    fn stream_rows(&self, stream: StreamResult) -> Vec<Row> {
        let groups = stream.groups.into_iter();
        match self {
            Self::LastId => Vec::from_iter(
                stream.summary.map(|head| vec![id_word(head.last_id), id_word(head.max_deleted_id), word(head.added)]),
            ),
            Self::Groups => Vec::from_iter(groups.map(|one| {
                let entries_read = one.entries_read.map(word).unwrap_or_default();
                vec![one.name, id_word(one.last_id), word(one.pending_count), entries_read]
            })),
            Self::Consumers(_) => groups.flat_map(|group| group.consumers).map(|one| vec![one.name]).collect(),
            Self::Pending(..) => Vec::from_iter(stream.pending.into_iter().map(|one| {
                let idle_ms = one.delivered.map_or(0, |time| time.age_ms);
                vec![id_word(one.id), one.consumer, word(one.deliveries), word(idle_ms)]
            })),
            _ => Vec::from_iter(stream.entries.iter().map(|one| {
                [id_word(one.id)]
                    .into_iter()
                    .chain(Unpack(&one.fields).map(|part| one.fields.slice_ref(part)))
                    .collect()
            })),
        }
    }
}

fn member(of: ValueType, entry: &[Reply]) -> Option<Row> {
    let mut row: Row = entry.iter().map(Reply::text).collect::<Option<_>>()?;
    if let (ValueType::SortedSet, [_, score]) = (of, &mut row[..]) {
        *score = encode_score(std::str::from_utf8(score).ok()?.parse().ok()?).to_vec().into();
    }
    Some(row)
}
