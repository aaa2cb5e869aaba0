//! The life cycle of a ready: written, confirmed, reported.
//!
//! Its messages are sent once it is confirmed. The exception is a leader with a durable term and vote, which sends
//! entries while it writes them.

use std::collections::BTreeMap;

use bytes::BytesMut;
use lockgate_storage::journal::{AppendRefused, Draft, JournalKind, RecordKind, Sequence};
use lockgate_wire::replication::Envelope;
use lockgate_wire::{LogIndex, NodeId, ReplicaId, Term};
use raft::eraftpb::{self, Message};
use raft::{Ready, StateRole};

use super::in_flight::{InFlight, confirmed_part, is_replaced};
use super::suppression::is_keepalive;
use super::{Confirmed, Group, weight};
use crate::entry::kind_of;
use crate::host::Append;
use crate::message::{self, Piggyback};
use crate::record::{self, ENTRY_HEAD_BYTES, HardState, Truncation, Written as WrittenEntry};
use crate::{Entry, EntryKind, Event};

/// The last record that a drain appended to each journal; 0 if none.
#[derive(Default)]
pub(crate) struct Written {
    pub(crate) synced: Sequence,
    pub(crate) buffered: Sequence,
}

impl Group {
    /// Processes the journals' confirmations. Returns true if a ready or an entry became persisted.
    pub(crate) fn settle(&mut self, confirmed: Confirmed) -> bool {
        let confirmed = if self.is_provisional { Confirmed::default() } else { confirmed };
        let (mut number, mut last) = (None, self.replaced);
        while let Some(mut ready) = self
            .in_flight
            .pop_front_if(|ready| ready.synced <= confirmed.synced && ready.buffered <= confirmed.buffered)
        {
            number = Some(ready.number);
            last = ready.last.map_or(last, |(_, index)| index);
            self.persisted = ready.last.or(self.persisted);
            if let Some(peers) = &mut self.peers {
                peers.restored = ready.restored.or(peers.restored.take());
                if peers.outbox.is_empty() {
                    peers.outbox = ready.messages;
                } else {
                    peers.outbox.append(&mut ready.messages);
                }
            }
        }
        // The library identifies entries by index and term alone, so it would mistake an entry that is being rewritten
        // for this one. Withhold the confirmation until the rewriting ready is confirmed, which covers both.
        if let Some(number) = number {
            let is_void = is_replaced(self.in_flight.iter(), last);
            self.replaced = if is_void { last } else { LogIndex(0) };
            if !is_void {
                self.node.on_persist_ready(number);
                self.advance_to_snapshot();
            }
        }
        // Withhold partial confirmations meanwhile too: a snapshot may precede them, and must be delivered first.
        let part = confirmed_part(&self.in_flight, self.durability, confirmed)
            .filter(|_| self.replaced == LogIndex(0) && !self.is_provisional);
        part.is_some_and(|index| self.settle_part(index)) || number.is_some()
    }

    /// Marks the entries up to `index` of a partly confirmed ready as persisted. Returns true if that is progress.
    fn settle_part(&mut self, LogIndex(index): LogIndex) -> bool {
        let log = &self.node.raft.raft_log;
        let Ok(term) = log.term(index) else { return false };
        let before = log.persisted;
        self.node.raft.on_persist_entries(index, term);
        let is_new = self.node.raft.raft_log.persisted > before;
        if is_new {
            self.persisted = Some((Term(term), LogIndex(index)));
        }
        is_new
    }

    /// Writes the pending readies, and emits events for persisted and committed entries.
    pub(crate) fn drain(
        &mut self,
        confirmed: Confirmed,
        journals: &mut impl Append,
        events: &mut Vec<Event>,
    ) -> Result<Written, AppendRefused> {
        let mut written = Written::default();
        self.emit_events(events);
        if self.is_retired {
            return Ok(written);
        }
        self.request_transfer();
        self.retry_takeover();
        self.write_configuration(journals)?;
        if !self.switch_or_hold(confirmed) {
            return Ok(written);
        }
        while !self.is_retired && self.node.has_ready() {
            let mut ready = self.node.ready();
            let mut in_flight = self.write(&mut ready, journals)?;
            written.synced = written.synced.max(in_flight.synced);
            written.buffered = written.buffered.max(in_flight.buffered);
            self.last_buffered = self.last_buffered.max(in_flight.buffered);
            let committed = ready.take_committed_entries();
            // A ready has messages of only one of the two kinds.
            let messages =
                if ready.messages().is_empty() { ready.take_persisted_messages() } else { ready.take_messages() };
            self.node.advance_append_async(ready);
            self.note_probes(&messages);
            self.send_or_hold(messages, &mut in_flight, journals);
            self.in_flight.push_back(in_flight);
            self.deliver(committed, journals, events)?;
            // A ready without records is persisted as soon as its predecessors are.
            self.settle(confirmed);
        }
        self.report_lagging(events);
        Ok(written)
    }

    /// Emits the pending events.
    pub(super) fn emit_events(&mut self, events: &mut Vec<Event>) {
        let (group, persisted) = (self.id, self.persisted.take().filter(|_| self.leads.is_some()));
        let Some(peers) = &mut self.peers else {
            return events.extend(persisted.map(|(term, index)| Event::Persisted { group, term, index }));
        };
        events.extend(peers.led.take().map(|term| Event::SteppedDown { group, term }));
        events.extend(persisted.map(|(term, index)| Event::Persisted { group, term, index }));
        let restored = peers.restored.take_if(|restored| restored.base.index <= self.delivered);
        events.extend(restored.map(|restored| Event::Restored { group, base: restored.base, data: restored.data }));
        events.extend(std::mem::take(&mut peers.transfer_deferred).then_some(Event::TransferDeferred { group }));
        events.extend(std::mem::take(&mut peers.transfer_aborted).then_some(Event::TransferAborted { group }));
        events.extend(peers.damage.take().map(|damage| Event::Damaged { group, damage }));
    }

    /// Holds messages until their ready and all earlier ones are confirmed, since they describe state that a crash
    /// could lose. A leader's messages wait only for its term and vote: its own copy of an entry is just one of the
    /// quorum.
    fn send_or_hold(&mut self, messages: Vec<Message>, in_flight: &mut InFlight, journals: &impl Append) {
        let (would_lead, commit_limit) = (self.would_lead(), self.commit_limit());
        let Some(peers) = self.peers.as_mut().filter(|_| !messages.is_empty()) else { return };
        let has_room = journals.has_space(self.durability);
        let piggyback = Piggyback { sent: peers.now, everywhere: peers.everywhere, has_room, would_lead, commit_limit };
        let envelopes = messages.into_iter().filter_map(|message| message::to_wire(self.id, message, piggyback));
        let is_leader = self.node.raft.state == StateRole::Leader;
        let ballot = self.in_flight.iter_mut().rev().find(|ready| ready.has_ballot);
        match ballot {
            _ if !is_leader => {
                for envelope in envelopes {
                    if is_keepalive(&envelope) { &mut peers.outbox } else { &mut in_flight.messages }.push(envelope);
                }
            }
            _ if in_flight.has_ballot => in_flight.messages.extend(envelopes),
            Some(ballot) => ballot.messages.extend(envelopes),
            None => peers.outbox.extend(envelopes),
        }
    }

    /// Moves the sendable messages to `outgoing`, by node.
    pub(crate) fn flush_outbox(&mut self, outgoing: &mut BTreeMap<NodeId, Vec<Envelope>>) {
        let outbox = self.peers.as_mut().map_or_else(Vec::new, |peers| std::mem::take(&mut peers.outbox));
        for envelope in outbox {
            match self.peers.as_ref().and_then(|peers| peers.node_of(envelope.to)) {
                Some(node) => outgoing.entry(node).or_default().push(envelope),
                None => self.undelivered(&envelope),
            }
        }
    }

    /// Switches journals once a crash cannot leave a hole: no write is in flight, and the group's buffered records are
    /// synced. Until then it returns false if there are new entries, which must be held; other work continues.
    fn switch_or_hold(&mut self, confirmed: Confirmed) -> bool {
        if self.durability == self.wanted {
            return true;
        }
        if self.may_change_journal(confirmed) {
            self.durability = self.wanted;
            return true;
        }
        self.node.raft.raft_log.unstable_entries().is_empty()
    }

    /// Appends the group's first record, unless it exists. Returns its sequence, or 0 if it existed.
    pub(super) fn write_bootstrap(&mut self, journals: &mut impl Append) -> Result<Sequence, AppendRefused> {
        if self.is_written() {
            return Ok(Sequence(0));
        }
        let body = record::encode_bootstrap(&self.live.configuration, self.live.tag.clone());
        let draft = Draft { group: self.id, replica: self.replica, kind: RecordKind::Bootstrap, body };
        self.live.bootstrap = journals.append(JournalKind::Synced, draft)?;
        Ok(self.live.bootstrap)
    }

    /// Records the commit index if it has advanced and the journal has space. No operation waits for the record.
    pub(crate) fn record_commit(&mut self, journals: &mut impl Append) {
        let state = HardState { commit: self.delivered, ..self.live.ballot };
        let is_due = !self.is_retired && self.is_written() && state.commit > self.live.ballot.commit;
        if !is_due || !journals.has_space(JournalKind::Synced) {
            return;
        }
        let body = record::encode_hard_state(state);
        let draft = Draft { group: self.id, replica: self.replica, kind: RecordKind::HardState, body };
        if let Ok(sequence) = journals.append(JournalKind::Synced, draft) {
            (self.live.ballot, self.live.hard_state) = (state, sequence);
        }
    }

    /// Appends a ready's state to the journals, and its entries to the log.
    fn write(&mut self, ready: &mut Ready, journals: &mut impl Append) -> Result<InFlight, AppendRefused> {
        let mut in_flight = InFlight { number: ready.number(), ..InFlight::default() };
        let (group, replica) = (self.id, self.replica);
        let draft = |kind, body| Draft { group, replica, kind, body };
        in_flight.synced = self.write_bootstrap(journals)?;
        // The commit index alone is no reason to write: a sole voter commits its whole log when it leads again.
        let ballot = (self.live.ballot.term.0, self.live.ballot.vote.0);
        if let Some(state) = ready.hs().filter(|state| (state.term, state.vote) != ballot) {
            // The committed entries may follow this record in the same ready. A crash in between would leave an old
            // leader's entries at those indices, so record only the delivered index.
            let commit = LogIndex(state.commit).min(self.delivered);
            let state = HardState { term: Term(state.term), vote: ReplicaId(state.vote), commit };
            let body = record::encode_hard_state(state);
            in_flight.synced = journals.append(JournalKind::Synced, draft(RecordKind::HardState, body))?;
            (self.live.ballot, self.live.hard_state) = (state, in_flight.synced);
            in_flight.has_ballot = true;
        }
        if ready.snapshot().get_metadata().index > 0 {
            self.install(ready.snapshot(), journals, &mut in_flight)?;
        }
        let entries = ready.take_entries();
        let Some((first, last)) = entries.first().zip(entries.last()) else { return Ok(in_flight) };
        in_flight.last = Some((Term(last.term), LogIndex(last.index)));
        in_flight.entries = entries.len() as u64;
        let term = self.written_in;
        if first.index <= self.node.store().last().0 {
            let truncation = Truncation { from: LogIndex(first.index), term };
            let body = record::encode_truncation(truncation);
            in_flight.synced = journals.append(JournalKind::Synced, draft(RecordKind::Truncate, body))?;
            self.live.truncated(truncation, in_flight.synced);
        }
        let mut heads = BytesMut::with_capacity(entries.len() * ENTRY_HEAD_BYTES);
        for entry in &entries {
            let entry = Entry::from_library(entry.clone());
            let body = record::encode_entry(&mut heads, entry.clone(), term);
            let sequence = journals.append(self.durability, draft(RecordKind::Entry, body))?;
            let place = (sequence, journals.file(self.durability));
            self.live.appended(self.durability, place, WrittenEntry { written_in: term, entry });
            match self.durability {
                JournalKind::Synced => in_flight.synced = sequence,
                JournalKind::Buffered => in_flight.buffered = sequence,
            }
        }
        self.node.mut_store().append(entries);
        Ok(in_flight)
    }

    /// Delivers committed entries, followed by [`Event::Serving`] if they include the leader's first entry.
    fn deliver(
        &mut self,
        committed: Vec<eraftpb::Entry>,
        journals: &mut impl Append,
        events: &mut Vec<Event>,
    ) -> Result<(), AppendRefused> {
        let Some(last) = committed.last().map(|entry| LogIndex(entry.index)) else { return Ok(()) };
        if self.leads.is_some() {
            let own = committed.iter().filter(|entry| entry.index > self.leads_from.0);
            let bytes: usize = own.map(|entry| weight(&entry.context, &entry.data)).sum();
            self.uncommitted_bytes = self.uncommitted_bytes.checked_sub(bytes).expect("counted when it was proposed");
        }
        let serves = self.leads.filter(|_| self.delivered < self.leads_from && self.leads_from <= last);
        self.delivered = last;
        let is_change = |entry: &&eraftpb::Entry| kind_of(entry) == EntryKind::Configuration;
        let changes: Vec<_> = committed.iter().filter(is_change).cloned().collect();
        let group = self.id;
        // `collect` would reuse the library's allocation and shrink it, which costs more than a new one.
        let mut entries = Vec::with_capacity(committed.len());
        entries.extend(committed.into_iter().map(Entry::from_library));
        events.push(Event::Committed { group, entries });
        events.extend(serves.map(|term| Event::Serving { group, term }));
        for change in changes {
            self.configure(LogIndex(change.index), change.data, events);
            self.write_configuration(journals)?;
        }
        Ok(())
    }
}
