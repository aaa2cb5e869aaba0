//! The way of a ready: written, confirmed, told. What it has to say to other replicas leaves when it is confirmed; but a
//! leader whose term and vote are durable sends entries while it writes them itself.

use std::collections::BTreeMap;

use bytes::BytesMut;
use lockgate_storage::journal::{AppendRefused, Draft, JournalKind, RecordKind, Sequence};
use lockgate_wire::replication::Envelope;
use lockgate_wire::{LogIndex, NodeId, ReplicaId, Term};
use raft::eraftpb::{self, Message};
use raft::{Ready, StateRole};

use super::in_flight::{InFlight, confirmed_part, is_replaced};
use super::patience::is_sign_of_life;
use super::{Confirmed, Group, weight};
use crate::entry::kind_of;
use crate::host::Append;
use crate::message::{self, Pulse};
use crate::record::{self, ENTRY_HEAD_BYTES, HardState, Truncation, Written as WrittenEntry};
use crate::{Entry, EntryKind, Event};

/// The last records that a group's drain gave to the journals; 0 if none.
#[derive(Default)]
pub(crate) struct Written {
    pub(crate) synced: Sequence,
    pub(crate) buffered: Sequence,
}

impl Group {
    /// Takes note of what the journals confirmed. True if that made something persisted.
    pub(crate) fn settle(&mut self, confirmed: Confirmed) -> bool {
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
                peers.outbox.append(&mut ready.messages);
            }
        }
        // The library knows entries by index and term alone: it would take one that is being brought back for this one. What
        // brings it back tells of both, and nothing before it does.
        if let Some(number) = number {
            let is_void = is_replaced(self.in_flight.iter(), last);
            self.replaced = if is_void { last } else { LogIndex(0) };
            if !is_void {
                self.node.on_persist_ready(number);
                self.start_behind_snapshot();
            }
        }
        // Nor does a part of that: there may be a snapshot before it, which is handed out first.
        let part = confirmed_part(&self.in_flight, self.durability, confirmed).filter(|_| self.replaced == LogIndex(0));
        part.is_some_and(|index| self.settle_part(index)) || number.is_some()
    }

    /// Takes note that entries up to this one are confirmed, and not yet all that were written with it. True if that is new.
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

    /// Writes what is new, tells what is persisted and committed.
    pub(crate) fn drain(
        &mut self,
        confirmed: Confirmed,
        journals: &mut impl Append,
        events: &mut Vec<Event>,
    ) -> Result<Written, AppendRefused> {
        let mut written = Written::default();
        self.tell(events);
        if self.is_retired {
            return Ok(written);
        }
        self.ask_to_take_over();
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
            let mut messages = ready.take_messages();
            messages.append(&mut ready.take_persisted_messages());
            self.node.advance_append_async(ready);
            self.note_probes(&messages);
            self.send_or_hold(messages, &mut in_flight, journals);
            self.in_flight.push_back(in_flight);
            self.deliver(committed, journals, events)?;
            // A ready that brought nothing to write is persisted as soon as those before it are.
            self.settle(confirmed);
        }
        self.tell_of_lagging(events);
        Ok(written)
    }

    /// Says what has happened since the last time.
    pub(super) fn tell(&mut self, events: &mut Vec<Event>) {
        let (group, persisted) = (self.id, self.persisted.take().filter(|_| self.leads.is_some()));
        let Some(peers) = &mut self.peers else {
            return events.extend(persisted.map(|(term, index)| Event::Persisted { group, term, index }));
        };
        events.extend(peers.led.take().map(|term| Event::SteppedDown { group, term }));
        events.extend(persisted.map(|(term, index)| Event::Persisted { group, term, index }));
        let restored = peers.restored.take_if(|restored| restored.base.index <= self.delivered);
        events.extend(restored.map(|restored| Event::Restored { group, base: restored.base, data: restored.data }));
        events.extend(std::mem::take(&mut peers.has_resumed).then_some(Event::Resumed { group }));
        events.extend(peers.damage.take().map(|damage| Event::Damaged { group, damage }));
    }

    /// Messages say what may be lost until the journals confirm it: they wait for their ready and all before it. A leader's
    /// wait only for its term and vote: its own copy of an entry is one of many.
    fn send_or_hold(&mut self, messages: Vec<Message>, in_flight: &mut InFlight, journals: &impl Append) {
        let would_lead = self.would_lead();
        let Some(peers) = self.peers.as_mut().filter(|_| !messages.is_empty()) else { return };
        let has_room = journals.has_room(self.durability);
        let pulse = Pulse { sent: peers.now, everywhere: peers.everywhere, has_room, would_lead };
        let envelopes = messages.into_iter().filter_map(|message| message::to_wire(self.id, message, pulse));
        let is_leader = self.node.raft.state == StateRole::Leader;
        let ballot = self.in_flight.iter_mut().rev().find(|ready| ready.has_ballot);
        match ballot {
            _ if !is_leader => {
                let (at_once, later): (Vec<Envelope>, Vec<Envelope>) = envelopes.partition(is_sign_of_life);
                peers.outbox.extend(at_once);
                in_flight.messages.extend(later);
            }
            _ if in_flight.has_ballot => in_flight.messages.extend(envelopes),
            Some(ballot) => ballot.messages.extend(envelopes),
            None => peers.outbox.extend(envelopes),
        }
    }

    /// Hands over what may leave, by node.
    pub(crate) fn post(&mut self, outgoing: &mut BTreeMap<NodeId, Vec<Envelope>>) {
        let outbox = self.peers.as_mut().map_or_else(Vec::new, |peers| std::mem::take(&mut peers.outbox));
        for envelope in outbox {
            match self.peers.as_ref().and_then(|peers| peers.node_of(envelope.to)) {
                Some(node) => outgoing.entry(node).or_default().push(envelope),
                None => self.undelivered(&envelope),
            }
        }
    }

    /// Entries of one log may change their journal only where a crash cannot leave a hole: nothing is on its way, and
    /// what the buffered journal holds is on the device. Until then new entries are held; everything else goes on.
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

    /// Appends the record that goes ahead of all others, unless that was done. Gives its number; 0 is none.
    pub(super) fn write_bootstrap(&mut self, journals: &mut impl Append) -> Result<Sequence, AppendRefused> {
        if self.is_written() {
            return Ok(Sequence(0));
        }
        let body = record::encode_bootstrap(&self.living.configuration, self.living.tag.clone());
        let draft = Draft { group: self.id, replica: self.replica, kind: RecordKind::Bootstrap, body };
        self.living.bootstrap = journals.append(JournalKind::Synced, draft)?;
        Ok(self.living.bootstrap)
    }

    /// Records how far the log is committed, if that has advanced and the journal has room. Nothing waits for the record.
    pub(crate) fn record_commit(&mut self, journals: &mut impl Append) {
        let state = HardState { commit: self.delivered, ..self.living.ballot };
        let is_due = !self.is_retired && self.is_written() && state.commit > self.living.ballot.commit;
        if !is_due || !journals.has_room(JournalKind::Synced) {
            return;
        }
        let body = record::encode_hard_state(state);
        let draft = Draft { group: self.id, replica: self.replica, kind: RecordKind::HardState, body };
        if let Ok(sequence) = journals.append(JournalKind::Synced, draft) {
            (self.living.ballot, self.living.hard_state) = (state, sequence);
        }
    }

    /// Appends what a ready holds to the journals, and its entries to the log.
    fn write(&mut self, ready: &mut Ready, journals: &mut impl Append) -> Result<InFlight, AppendRefused> {
        let mut in_flight = InFlight { number: ready.number(), ..InFlight::default() };
        let (group, replica) = (self.id, self.replica);
        let draft = |kind, body| Draft { group, replica, kind, body };
        in_flight.synced = self.write_bootstrap(journals)?;
        // The commit index alone is no reason to write: a sole voter commits its whole log when it leads again.
        let ballot = (self.living.ballot.term.0, self.living.ballot.vote.0);
        if let Some(state) = ready.hs().filter(|state| (state.term, state.vote) != ballot) {
            // What is committed may come with this ready, behind this record. Should nothing follow it, an old leader's entries are still there.
            let commit = LogIndex(state.commit).min(self.delivered);
            let state = HardState { term: Term(state.term), vote: ReplicaId(state.vote), commit };
            let body = record::encode_hard_state(state);
            in_flight.synced = journals.append(JournalKind::Synced, draft(RecordKind::HardState, body))?;
            (self.living.ballot, self.living.hard_state) = (state, in_flight.synced);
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
            self.living.truncated(truncation, in_flight.synced);
        }
        let mut heads = BytesMut::with_capacity(entries.len() * ENTRY_HEAD_BYTES);
        for entry in &entries {
            let entry = Entry::from_library(entry.clone());
            let body = record::encode_entry(&mut heads, entry.clone(), term);
            let sequence = journals.append(self.durability, draft(RecordKind::Entry, body))?;
            let place = (sequence, journals.file(self.durability));
            self.living.appended(self.durability, place, WrittenEntry { written_in: term, entry });
            match self.durability {
                JournalKind::Synced => in_flight.synced = sequence,
                JournalKind::Buffered => in_flight.buffered = sequence,
            }
        }
        self.node.mut_store().append(entries);
        Ok(in_flight)
    }

    /// Hands committed entries out, and says when the leader's own first is among them.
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
        // Collected, they would keep the library's memory and have it cut to size: more work than memory of their own.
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
