//! Redis streams. Entries, groups, consumers and pending entries are all [records] in the collection's one tree, so
//! snapshots, copies and accounting treat a stream like a list. An operation's only clock is its `wall_ms`.

mod delivery;
mod entries;
mod groups;
mod listing;
mod records;
#[cfg(test)]
mod tests;

use lockgate_wire::elements::Unpack;
use lockgate_wire::proto::ElementAction as Action;
use lockgate_wire::proto::{ElementOp, StreamCursor, StreamFault, StreamId, StreamOptions, StreamResult, ValueType};

use self::delivery::Delivery;
use self::groups::Group;
use self::listing::Listing;
pub(super) use self::records::restore;
use self::records::{CONSUMER, Encoded, GROUP, PENDING, Span, key};
use super::read::{TOO_LARGE, limit};
use super::{Collection, Outcome, Refusal};

/// A read or a claim returns no further entry beyond this size. Replicas must agree on these four.
const BATCH_BYTES: usize = 8 << 20;
/// What a part of a result counts beyond its names and values.
const LISTED_BYTES: usize = 24;
/// More than a record's numbers and ids count against `max_bytes`.
const RECORD_BYTES: usize = 64;
/// Up to this many pending entries and consumers, a group's deliveries need no capacity, so it can drain a full cache.
const RESERVED_RECORDS: usize = 2_000;
/// With longer names of the group and the consumer, the reserve has fewer records.
const RESERVED_NAME_BYTES: usize = 128;

struct Request<'a> {
    op: &'a ElementOp,
    options: StreamOptions,
    rest: Unpack<'a>,
}

impl<'a> Request<'a> {
    fn new(op: &'a ElementOp, mut rest: Unpack<'a>) -> Self {
        Self { op, options: StreamOptions::take(&mut rest).expect("admission has checked the arguments"), rest }
    }

    fn limit(&self) -> usize {
        limit(self.op, usize::MAX)
    }

    fn ids(&self) -> impl Iterator<Item = StreamId> + use<'a> {
        self.rest.filter_map(StreamId::from_bytes)
    }
}

#[derive(Default)]
struct Done {
    number: usize,
    is_changed: bool,
    result: StreamResult,
}

type Written = Result<Done, StreamFault>;

impl Done {
    fn changed(number: usize, result: StreamResult) -> Self {
        Self { number, is_changed: true, result }
    }

    fn counted(changes: usize) -> Self {
        Self { number: changes, is_changed: changes > 0, ..Self::default() }
    }
}

pub(super) fn length(stream: &Collection) -> usize {
    Span::entries(stream).count()
}

/// The number of entries behind a cursor. `None`: there is no such stream or group.
pub fn unread(stream: &Collection, cursor: &StreamCursor) -> Option<usize> {
    let id = match &cursor.group {
        _ if stream.value_type != ValueType::Stream => return None,
        Some(name) => Group::find(stream, name).ok()?.last_id,
        None => StreamId { ms: cursor.ms, sequence: cursor.sequence },
    };
    Some(Span::after(stream, Encoded::new(), id).count())
}

pub(super) fn read(
    stream: &Collection,
    op: &ElementOp,
    arguments: Unpack<'_>,
    max_bytes: usize,
) -> Result<Outcome, Refusal> {
    let result =
        Listing { stream, request: &Request::new(op, arguments), free_bytes: max_bytes }.run().ok_or(TOO_LARGE)?;
    Ok(Outcome { packed: result.to_bytes(), ..Outcome::default() })
}

pub(super) fn write(stream: &mut Collection, op: &ElementOp, arguments: Unpack<'_>) -> Outcome {
    let refused =
        |fault| Done { result: StreamResult { fault: fault as i32, ..Default::default() }, ..Done::default() };
    let Done { number, is_changed, result } = change(stream, &Request::new(op, arguments)).unwrap_or_else(refused);
    Outcome { number: number as i64, packed: result.to_bytes(), is_changed }
}

fn change(stream: &mut Collection, request: &Request<'_>) -> Written {
    let (action, consumer) = (request.op.action(), request.options.consumer());
    let group = match action {
        Action::StreamAdd => return entries::add(stream, request),
        Action::StreamTrim => return Ok(Done::counted(entries::trim(stream, request))),
        Action::StreamDelete => return Ok(Done::counted(entries::delete(stream, request))),
        Action::StreamSetId => return entries::set_id(stream, request),
        Action::GroupCreate | Action::GroupSetId => {
            return groups::position(stream, request, action == Action::GroupCreate);
        }
        _ => Group::find(stream, &request.options.group)?,
    };
    Ok(match action {
        Action::GroupDestroy => groups::destroy(stream, &group),
        Action::GroupAck => Done::counted(request.ids().filter(|id| group.settle(stream, *id)).count()),
        Action::ConsumerCreate if group.has_consumer(stream, consumer) => Done::default(),
        Action::ConsumerCreate => Done::counted(group.see(stream, request, false).into()),
        Action::ConsumerDelete => groups::delete_consumer(stream, &group, consumer),
        _ => Delivery::run(stream, group, request),
    })
}

/// See [`super::growth_bytes`].
pub(super) fn growth_bytes(stream: &Collection, op: &ElementOp, arguments: Unpack<'_>) -> Option<u64> {
    let most = |records: usize, bytes: usize| (records * RECORD_BYTES + bytes + bytes.min(records * 2_048) / 4) as u64;
    if op.action() == Action::StreamAdd {
        return Some(most(3, arguments.0.len()));
    }
    let request = Request::new(op, arguments);
    let (options, group) = (&request.options, Group::find(stream, &request.options.group).ok());
    let names = options.group.len() + options.consumer().len();
    // Workers create their group at every start, and expect to hear that it exists.
    let Some(group) = group else {
        return (op.action() == Action::GroupCreate || stream.is_empty()).then(|| most(2, names));
    };
    let pending = match op.action() {
        Action::GroupRead if options.id.is_none() && !options.no_ack => {
            delivery::candidates(stream, &group, &request).count()
        }
        Action::GroupClaim if options.force => request.ids().count(),
        action if action.is_delivery() || action == Action::ConsumerCreate => 0,
        _ => return None,
    };
    let new = [(PENDING, pending), (CONSUMER, usize::from(!group.has_consumer(stream, options.consumer())))];
    let reserved = RESERVED_RECORDS / names.div_ceil(RESERVED_NAME_BYTES).max(1);
    let exceeds =
        |&(tag, count): &(u8, usize)| count > 0 && Span::of(stream, group.key(tag)).count() + count > reserved;
    let records = 2 * pending + 1;
    new.iter().any(exceeds).then(|| most(records, records * names))
}

/// About how many records an operation visits.
pub(super) fn visited(stream: &Collection, op: &ElementOp, arguments: Unpack<'_>) -> usize {
    let request = Request::new(op, arguments);
    let of_group = |span: &dyn Fn(&Group<'_>) -> Span| {
        Group::find(stream, &request.options.group).map_or(0, |one| span(&one).count())
    };
    match op.action() {
        Action::StreamRange => entries::selected(stream, &request).count(),
        Action::StreamAdd | Action::StreamTrim => entries::excess(stream, &request),
        Action::StreamInfo if op.with_values => stream.len() - length(stream).saturating_sub(request.limit()),
        Action::GroupList => Span::of(stream, key(GROUP)).count(),
        Action::GroupInfo => of_group(&|group| Span::of(stream, group.key(CONSUMER))),
        Action::GroupPending => of_group(&|group| listing::pending_span(stream, group, &request)),
        Action::GroupRead | Action::GroupAutoClaim => of_group(&|group| delivery::candidates(stream, group, &request)),
        Action::GroupDestroy | Action::ConsumerDelete => {
            of_group(&|group| Span::of(stream, group.pending_key(request.options.consumer.as_deref())))
        }
        _ => request.rest.count() + 1,
    }
}
