//! The life cycle of a ready: written, confirmed, reported.
//!
//! Its messages are sent once it is confirmed. The exception is a leader with a durable term and vote, which sends
//! entries while it writes them.

use lockgate_storage::journal::{AppendRefused, Sequence};
use lockgate_wire::LogIndex;
use raft::eraftpb::{self, Message};

use super::in_flight::InFlight;
use super::suppression::is_keepalive;
use super::{Confirmed, Eligibility, Group, Outgoing};
use crate::entry::kind_of;
use crate::host::Append;
use crate::message::{self, Piggyback};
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
        self.readies.settle(&mut self.node, self.peers.as_deref_mut(), self.durability.journal(), confirmed)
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
        self.peers.iter_mut().for_each(|peers| peers.leading.transfer.request(&mut self.node));
        self.retry_takeover();
        self.records.write_configuration(journals)?;
        // Only new entries wait for a switch of journal; other work continues.
        if !self.durability.switch(&self.readies, confirmed) && !self.node.raft.raft_log.unstable_entries().is_empty() {
            return Ok(written);
        }
        while !self.is_retired && self.node.has_ready() {
            let mut ready = self.node.ready();
            let mut in_flight = self.records.write(&mut self.node, &mut ready, self.durability.journal(), journals)?;
            written.synced = written.synced.max(in_flight.synced);
            written.buffered = written.buffered.max(in_flight.buffered);
            self.durability.wrote_buffered(in_flight.buffered);
            let committed = ready.take_committed_entries();
            // A ready has messages of only one of the two kinds.
            let messages =
                if ready.messages().is_empty() { ready.take_persisted_messages() } else { ready.take_messages() };
            self.node.advance_append_async(ready);
            self.send_or_hold(messages, &mut in_flight, journals);
            self.readies.push(in_flight);
            self.deliver(committed, journals, events)?;
            // A ready without records is persisted as soon as its predecessors are.
            self.settle(confirmed);
        }
        if let Some(peers) = &mut self.peers {
            peers.doubt.take_if(|doubt| doubt.is_over(&self.node, &self.records.live.configuration));
        }
        let group = self.node.group;
        events.extend(self.node.mut_store().take_lagging().map(|to| Event::SnapshotNeeded { group, to }));
        Ok(written)
    }

    /// Campaigns for a kept request to take over, if that is possible by now.
    fn retry_takeover(&mut self) {
        let Some(peers) = self.peers.as_deref_mut() else { return };
        peers.takeover.take_if(|kept| kept.is_over(&self.node, peers.ticks));
        let Some(takeover) = peers.takeover else { return };
        if self.may_campaign() && self.candidacy.eligibility != Eligibility::Ineligible {
            let before = self.node.end();
            takeover.campaign(&mut self.node);
            self.stepped(before);
        }
    }

    /// Emits the pending events.
    pub(super) fn emit_events(&mut self, events: &mut Vec<Event>) {
        let group = self.node.group;
        let persisted = self.readies.persisted.take().filter(|_| self.leadership.leads());
        let persisted = persisted.map(|(term, index)| Event::Persisted { group, term, index });
        match &mut self.peers {
            Some(peers) => peers.events.emit(&self.node, persisted, events),
            None => events.extend(persisted),
        }
    }

    /// Holds messages until their ready and all earlier ones are confirmed, since they describe state that a crash
    /// could lose. A leader's messages wait only for its term and vote: its own copy of an entry is just one of the
    /// quorum.
    fn send_or_hold(&mut self, messages: Vec<Message>, in_flight: &mut InFlight, journals: &impl Append) {
        let Some(peers) = self.peers.as_mut().filter(|_| !messages.is_empty()) else { return };
        if self.leadership.leads() {
            peers.leading.probes.note(&self.node, &messages, peers.now);
        }
        let would_lead = self.candidacy.would_lead();
        let commit_limit = self.node.commit_limit();
        let has_room = journals.has_space(self.durability.journal());
        let piggyback = Piggyback { sent: peers.now, everywhere: peers.everywhere, has_room, would_lead, commit_limit };
        let envelopes =
            messages.into_iter().filter_map(|message| message::to_wire(self.node.group, message, piggyback));
        let is_leader = self.node.is_leader();
        let ballot = self.readies.last_ballot();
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
    pub(crate) fn flush_outbox(&mut self, outgoing: &mut Outgoing) {
        let outbox = self.peers.as_mut().map_or_else(Vec::new, |peers| std::mem::take(&mut peers.outbox));
        for envelope in outbox {
            match self.peers.as_ref().and_then(|peers| peers.node_of(envelope.to)) {
                Some(node) => outgoing.entry(node).or_default().push(envelope),
                None => self.undelivered(&envelope),
            }
        }
    }

    /// Delivers committed entries, followed by [`Event::Serving`] if they include the leader's first entry.
    fn deliver(
        &mut self,
        committed: Vec<eraftpb::Entry>,
        journals: &mut impl Append,
        events: &mut Vec<Event>,
    ) -> Result<(), AppendRefused> {
        let Some(last) = committed.last().map(|entry| LogIndex(entry.index)) else { return Ok(()) };
        self.leadership.release(&committed);
        let was_serving = self.leadership.is_serving(&self.node);
        self.node.delivered = last;
        let serves = self.leadership.term().filter(|_| !was_serving && self.leadership.is_serving(&self.node));
        let is_change = |entry: &&eraftpb::Entry| kind_of(entry) == EntryKind::Configuration;
        let changes: Vec<_> = committed.iter().filter(is_change).cloned().collect();
        let group = self.node.group;
        // `collect` would reuse the library's allocation and shrink it, which costs more than a new one.
        let mut entries = Vec::with_capacity(committed.len());
        entries.extend(committed.into_iter().map(Entry::from_library));
        events.push(Event::Committed { group, entries });
        events.extend(serves.map(|term| Event::Serving { group, term }));
        for change in changes {
            self.configure(LogIndex(change.index), change.data, events);
            self.records.write_configuration(journals)?;
        }
        Ok(())
    }
}
