//! Gives entries to a group's consumer: new ones, its own pending ones, or those that it claims from others.

use lockgate_wire::proto::{ElementAction, StreamEntry, StreamId, StreamResult};

use super::entries::Reader;
use super::groups::{Group, Numbering, Pending};
use super::records::Span;
use super::{BATCH_BYTES, Done, LISTED_BYTES, Request};
use crate::collection::Collection;

/// An automatic claim examines at most this multiple of its limit.
const EXAMINED_PER_CLAIM: usize = 10;

/// The ids that a read or an automatic claim may examine.
pub(super) fn candidates(stream: &Collection, group: &Group<'_>, request: &Request<'_>) -> Span {
    let Request { options, op, .. } = request;
    if op.action() == ElementAction::GroupAutoClaim {
        let pending = Span::between(stream, group.pending_key(None), options.id, None);
        return pending.first(request.limit().saturating_mul(EXAMINED_PER_CLAIM).min(BATCH_BYTES / LISTED_BYTES));
    }
    let own = |id| Span::after(stream, group.pending_key(Some(options.consumer())), id);
    options.id.map_or_else(|| group.unread(stream), own).first(request.limit().min(BATCH_BYTES / LISTED_BYTES))
}

pub(super) struct Delivery<'a> {
    stream: &'a mut Collection,
    group: Group<'a>,
    request: &'a Request<'a>,
    result: StreamResult,
    bytes: usize,
}

impl<'a> Delivery<'a> {
    pub(super) fn run(stream: &'a mut Collection, group: Group<'a>, request: &'a Request<'a>) -> Done {
        let mut delivery = Self { stream, group, request, result: StreamResult::default(), bytes: 0 };
        let is_history = request.op.action() == ElementAction::GroupRead && request.options.id.is_some();
        match request.op.action() {
            ElementAction::GroupClaim => delivery.claim_listed(),
            ElementAction::GroupAutoClaim => delivery.claim_idle(),
            _ if is_history => delivery.read_pending(),
            _ => delivery.read_new(),
        };
        let Self { stream, group, result, .. } = delivery;
        group.store(stream);
        let is_active = !result.entries.is_empty() && !is_history && !request.options.no_ack;
        Done::changed(group.see(stream, request, is_active).into(), result)
    }

    fn candidates(&self) -> Vec<StreamId> {
        candidates(self.stream, &self.group, self.request).ids(self.stream).collect()
    }

    /// Adds an entry to the result. `None`: that is full, so the delivery ends.
    fn push(&mut self, id: StreamId, entry: Option<StreamEntry>) -> Option<()> {
        let entry = entry.unwrap_or(StreamEntry { id: Some(id), ..StreamEntry::default() });
        self.bytes += entry.fields.len() + LISTED_BYTES;
        (self.result.entries.is_empty() || self.bytes <= BATCH_BYTES).then(|| self.result.entries.push(entry))
    }

    fn assign(&mut self, id: StreamId, deliveries: u64) {
        let (options, now) = (&self.request.options, self.request.op.wall_ms);
        let given = options.idle_ms.map_or(options.delivered_ms, |idle_ms| now.checked_sub(idle_ms));
        let delivered_ms = given.unwrap_or(now).min(now);
        self.group.assign(self.stream, id, &Pending { delivered_ms, deliveries, consumer: options.consumer() });
    }

    fn read_new(&mut self) -> Option<()> {
        let numbering = Numbering::of(self.stream);
        for id in self.candidates() {
            self.push(id, Reader::new(self.stream).find(id))?;
            numbering.advance(&mut self.group, id);
            if !self.request.options.no_ack {
                self.assign(id, 1);
            }
        }
        Some(())
    }

    fn read_pending(&mut self) -> Option<()> {
        for id in self.candidates() {
            let entry = Reader::new(self.stream).find(id);
            let earlier = self.group.pending(self.stream, id).filter(|_| entry.is_some()).map(|one| one.deliveries);
            self.push(id, entry)?;
            earlier.into_iter().for_each(|deliveries| self.assign(id, deliveries.saturating_add(1)));
        }
        Some(())
    }

    fn claim(&mut self, id: StreamId) -> Option<()> {
        let Request { options, op, .. } = self.request;
        let entry = Reader::new(self.stream).find(id);
        if entry.is_none() && !options.keeps_deleted {
            self.result.deleted.extend(self.group.settle(self.stream, id).then_some(id));
            return Some(());
        }
        let earlier = match self.group.pending(self.stream, id) {
            Some(pending) if op.wall_ms.saturating_sub(pending.delivered_ms) >= options.min_idle_ms => {
                pending.deliveries
            }
            None if options.force => 1,
            _ => return Some(()),
        };
        self.push(id, entry.filter(|_| !options.ids_only))?;
        self.assign(id, options.deliveries.unwrap_or(earlier.saturating_add((!options.ids_only).into())));
        Some(())
    }

    fn claim_listed(&mut self) -> Option<()> {
        self.group.last_id = self.group.last_id.max(self.request.options.id.unwrap_or_default());
        self.request.ids().try_for_each(|id| self.claim(id))
    }

    fn claim_idle(&mut self) -> Option<()> {
        let mut examined = None;
        for id in self.candidates() {
            if self.result.entries.len() + self.result.deleted.len() >= self.request.limit() || self.claim(id).is_none()
            {
                break;
            }
            examined = Some(id);
        }
        self.result.id = Span::after(self.stream, self.group.pending_key(None), examined?).ids(self.stream).next();
        Some(())
    }
}
