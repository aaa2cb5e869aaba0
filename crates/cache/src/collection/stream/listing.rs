//! The operations that only read a stream.

use bytes::Bytes;
use lockgate_wire::proto::{
    ElementAction, PendingEntry, StreamConsumer, StreamEntry, StreamGroup, StreamResult, StreamSummary, StreamTime,
};

use super::entries::{Head, Reader, selected};
use super::groups::{Group, Numbering};
use super::records::{CONSUMER, GROUP, Span, key};
use super::{BATCH_BYTES, LISTED_BYTES, Request};
use crate::collection::Collection;

/// Its methods return `None` if the result is too large.
pub(super) struct Listing<'a> {
    pub(super) stream: &'a Collection,
    pub(super) request: &'a Request<'a>,
    pub(super) free_bytes: usize,
}

impl Listing<'_> {
    pub(super) fn run(mut self) -> Option<StreamResult> {
        let (stream, Request { op, options, .. }) = (self.stream, self.request);
        let mut result = StreamResult::default();
        match op.action() {
            ElementAction::StreamRange => {
                (result.id, result.entries) =
                    (Some(Head::of(stream).last_id), self.entries(&selected(stream, self.request))?);
                if op.reverse {
                    result.entries.reverse();
                }
            }
            ElementAction::StreamInfo => result = self.info()?,
            ElementAction::GroupList => result.groups = self.groups()?,
            action => match Group::find(stream, &options.group) {
                Err(fault) => result.set_fault(fault),
                Ok(group) if action == ElementAction::GroupInfo => {
                    let all = Span::of(stream, group.pending_key(None));
                    result.pending =
                        [self.pending(&group, &all.first(1))?, self.pending(&group, &all.last(1))?].concat();
                    result.groups.push(self.group(&group, &Numbering::of(stream))?);
                }
                Ok(group) => result.pending = self.pending(&group, &pending_span(stream, &group, self.request))?,
            },
        }
        Some(result)
    }

    fn spend(&mut self, bytes: usize) -> Option<()> {
        self.free_bytes = self.free_bytes.checked_sub(bytes + LISTED_BYTES)?;
        Some(())
    }

    fn name(&mut self, name: &[u8]) -> Option<Bytes> {
        self.spend(name.len()).map(|()| Bytes::copy_from_slice(name))
    }

    fn time(&self, unix_ms: u64) -> StreamTime {
        StreamTime { unix_ms, age_ms: self.request.op.wall_ms.saturating_sub(unix_ms) }
    }

    fn entries(&mut self, span: &Span) -> Option<Vec<StreamEntry>> {
        let (mut reader, mut entries, mut bytes) = (Reader::new(self.stream), Vec::new(), 0);
        for entry in span.records(self.stream).map(|record| reader.entry(record)) {
            bytes += entry.fields.len() + LISTED_BYTES;
            if !self.request.options.may_truncate || self.request.op.reverse {
                self.spend(entry.fields.len())?;
            } else if bytes > BATCH_BYTES && !entries.is_empty() {
                break;
            }
            entries.push(entry);
        }
        Some(entries)
    }

    fn info(&mut self) -> Option<StreamResult> {
        let (all, Numbering { head, length, first_id }) = (Span::entries(self.stream), Numbering::of(self.stream));
        let summary = Some(StreamSummary {
            length,
            first_id,
            last_id: Some(head.last_id),
            max_deleted_id: Some(head.max_deleted_id),
            added: head.added,
            groups: Span::of(self.stream, key(GROUP)).count() as u64,
        });
        let (entries, groups) = match self.request.op.with_values {
            true => (self.entries(&all.first(self.request.limit()))?, self.groups()?),
            false => ([self.entries(&all.first(1))?, self.entries(&all.last(1))?].concat(), Vec::new()),
        };
        Some(StreamResult { summary, entries, groups, ..StreamResult::default() })
    }

    fn groups(&mut self) -> Option<Vec<StreamGroup>> {
        let (numbering, mut groups) = (Numbering::of(self.stream), Vec::new());
        for mut record in Span::of(self.stream, key(GROUP)).records(self.stream) {
            groups.push(self.group(&Group::decode(record.name(), record), &numbering)?);
        }
        groups.sort_by(|one, other| one.name.cmp(&other.name));
        Some(groups)
    }

    fn group(&mut self, group: &Group<'_>, numbering: &Numbering) -> Option<StreamGroup> {
        let (stream, mut consumers) = (self.stream, Vec::new());
        let (members, lists_consumers) =
            (Span::of(stream, group.key(CONSUMER)), self.request.op.action() != ElementAction::GroupList);
        for mut record in members.records(stream).take_while(|_| lists_consumers) {
            let (name, seen, active) = (record.name(), record.optional(), record.optional());
            let [seen, active] = [seen, active].map(|time| time.map(|ms| self.time(ms)));
            let (pending_count, pending) = self.backlog(group, Some(name))?;
            consumers.push(StreamConsumer { name: self.name(name)?, seen, active, pending_count, pending });
        }
        consumers.sort_by(|one, other| one.name.cmp(&other.name));
        let (pending_count, pending) = self.backlog(group, None)?;
        Some(StreamGroup {
            name: self.name(group.name)?,
            last_id: Some(group.last_id),
            entries_read: group.entries_read.map(u64::cast_signed),
            lag: numbering.lag(group),
            unread: group.unread(stream).count() as u64,
            consumer_count: members.count() as u64,
            pending_count,
            consumers,
            pending,
        })
    }

    /// The number of pending entries, and the first ones if the request wants everything.
    fn backlog(&mut self, group: &Group<'_>, consumer: Option<&[u8]>) -> Option<(u64, Vec<PendingEntry>)> {
        let all = Span::of(self.stream, group.pending_key(consumer));
        Some((all.count() as u64, if self.request.op.with_values { self.pending(group, &all)? } else { Vec::new() }))
    }

    fn pending(&mut self, group: &Group<'_>, span: &Span) -> Option<Vec<PendingEntry>> {
        let (stream, mut listed) = (self.stream, Vec::new());
        for (id, pending) in span.ids(stream).filter_map(|id| Some((id, group.pending(stream, id)?))) {
            if listed.len() >= self.request.limit() {
                break;
            }
            let delivered = self.time(pending.delivered_ms);
            if delivered.age_ms >= self.request.options.min_idle_ms {
                let (consumer, deliveries) = (self.name(pending.consumer)?, pending.deliveries);
                listed.push(PendingEntry { id: Some(id), consumer, delivered: Some(delivered), deliveries });
            }
        }
        Some(listed)
    }
}

/// The pending entries that a listing may examine.
pub(super) fn pending_span(stream: &Collection, group: &Group<'_>, request: &Request<'_>) -> Span {
    let options = &request.options;
    let span = Span::between(stream, group.pending_key(options.consumer.as_deref()), options.id, options.end);
    if options.min_idle_ms == 0 { span.first(request.limit()) } else { span }
}
