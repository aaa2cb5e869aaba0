//! Incoming messages.
//!
//! The library trusts its caller and panics on impossible messages, so each one is validated here first. A message that
//! no correct replica could send is dropped, and one that proves local data loss retires this replica.

use std::collections::BTreeMap;

use lockgate_storage::journal::JournalKind;
use lockgate_wire::replication::{Election, Envelope, LogEntry, Message, Position};
use lockgate_wire::{LogIndex, MonoTime, NodeId, ReplicaId, Term};
use raft::{ProgressState, StateRole};

use super::Group;
use super::snapshot::OFFSET_BYTES;
use super::takeover::Takeover;
use crate::SKIPPED_TERMS;
use crate::host::Append;
use crate::record::{self, SNAPSHOT_INDEX};
use crate::{Damage, message};

/// Outgoing messages, by node.
pub(crate) type Outgoing = BTreeMap<NodeId, Vec<Envelope>>;

/// Whether each journal had space for publishes at the end of the last round.
#[derive(Clone, Copy, Default)]
pub(crate) struct Space {
    synced: bool,
    buffered: bool,
}

impl Space {
    pub(crate) fn of(journals: &impl Append) -> Self {
        Self { synced: journals.has_space(JournalKind::Synced), buffered: journals.has_space(JournalKind::Buffered) }
    }

    fn has(self, journal: JournalKind) -> bool {
        if journal == JournalKind::Synced { self.synced } else { self.buffered }
    }
}

impl Group {
    /// Handles a message from another replica.
    pub(crate) fn step(&mut self, node: NodeId, mut envelope: Envelope) {
        let Some(peers) = self.peers.as_mut().filter(|_| !self.is_retired) else { return };
        if envelope.to != self.node.replica || !peers.locate(envelope.from, node) {
            return;
        }
        if let Some(doubt) = &mut peers.doubt {
            let before = self.node.end();
            let is_admitted = doubt.admits(&mut self.node, &self.records.live.configuration, &envelope, peers.now);
            self.stepped(before);
            if !is_admitted {
                return;
            }
        }
        match self.admit(&mut envelope) {
            // While a leader's own term is being replicated, no derived state can change without the standing.
            Ok(true) if self.records.written_in.0 == self.node.raft.term && is_replication(&envelope.message) => {
                let (before, standing) = (self.node.end(), self.node.standing());
                drop(self.node.step(message::to_library(envelope)));
                if self.node.standing() != standing {
                    self.stepped(before);
                }
            }
            Ok(true) => {
                let before = self.node.end();
                // The library rejects only responses from non-members, which can be ignored.
                drop(self.node.step(message::to_library(envelope)));
                self.stepped(before);
            }
            Ok(false) => {}
            Err(damage) => self.retire(damage),
        }
    }

    /// Whether to pass a message to the library, after adjusting it where needed. An error means that this replica lost
    /// acknowledged data.
    fn admit(&mut self, envelope: &mut Envelope) -> Result<bool, Damage> {
        let Envelope { from, term, message, .. } = envelope;
        let own = Term(self.node.raft.term);
        let last = LogIndex(self.node.raft.raft_log.last_index());
        let Some(peers) = &mut self.peers else { return Ok(false) };
        // Messages of a stale leader have no effect here; the library replies with the current term.
        let is_leader = *term >= own;
        match message {
            Message::Append { after, commit, entries } => {
                if !is_plausible(*term, *after, entries) {
                    return Ok(false);
                }
                if is_leader {
                    peers.heard_leader();
                    peers.leaders_commit = *commit;
                    self.node.check_committed(*after, entries)?;
                    if let Some(doubt) = &peers.doubt {
                        doubt.check_acknowledged(&self.node, *term, *after)?;
                    }
                    // Until they are committed, the group may need this replica, so it must not fail.
                    if let Some(index) = self.passed_over_from(*term, *after, entries).filter(|index| index <= commit) {
                        return Err(Damage::PassedOver { index });
                    }
                }
            }
            Message::Heartbeat { commit, everywhere, .. } if is_leader => {
                peers.heard_leader();
                peers.everywhere = *everywhere;
                let applied = self.node.store().applied();
                self.node.mut_store().retain(applied, *everywhere);
                // A heartbeat's commit index never exceeds the index that this replica acknowledged.
                if *commit > last {
                    return Err(Damage::LogEnds { acknowledged: *commit, last });
                }
                if let Some(doubt) = &mut peers.doubt {
                    *commit = doubt.safe_commit(&self.node, *term, *commit);
                }
            }
            Message::Snapshot { last: base, configuration, data } => {
                let members = record::decode_members(configuration.clone());
                let has_this = members.is_ok_and(|members| members.members().any(|member| member == self.node.replica));
                // The library reports term 0 beyond the log's end, so it would match a term 0 snapshot there and commit
                // up to it.
                let is_possible = base.term > Term(0) && base.term <= *term;
                let is_installing = peers.events.restored.is_some() || self.readies.has_snapshot();
                if !is_possible || !has_this || data.len() < OFFSET_BYTES || is_installing {
                    return Ok(false);
                }
                if is_leader {
                    peers.heard_leader();
                }
            }
            Message::VoteRequest { election, last: theirs, priority, .. } => {
                // The candidate has not taken a request to quiesce for a heartbeat.
                peers.cancel_quiesce_request();
                // Priority should only break ties between equal logs. The library also applies it when this log is
                // longer by entries that a later term has overruled, so two replicas could reject each other forever.
                // Priority is also waived for a transfer target, after a missed election (the preferred leader may be
                // unreachable for some voters), and if this replica is not eligible.
                let yields = peers.has_missed_an_election() || !self.candidacy.is_eligible();
                if yields || theirs.term.0 > self.node.raft.raft_log.last_term() || *election == Election::HandOver {
                    *priority = i64::MAX;
                }
                // A leader forfeits its lease when it requests a transfer, so its target may get the vote.
                let may_vote = *election == Election::HandOver || *term < own || !peers.withholds_vote();
                // The frequent queries of a replica in doubt have a stale term, and must not restart a pre-vote.
                let may_hasten = *term > own || self.node.raft.state != StateRole::PreCandidate;
                // Check the promise even for a stale term, which the library merely rejects: a lease may depend on this
                // replica.
                if *election == Election::Pre && may_hasten && !peers.withholds_vote() {
                    self.candidacy.campaign_early(&mut self.node, &self.records.live.configuration, *theirs, *priority);
                }
                return Ok(may_vote);
            }
            // A genuine response arrives only after the request's state was durable.
            Message::Vote { .. } => return Ok(self.is_settled()),
            Message::TakeOver if *term == own => {
                let accepts = self.candidacy.accepts_transfer(own);
                if accepts {
                    peers.takeover = Some(Takeover::new(&self.node, *from, peers.ticks));
                }
                return Ok(accepts && self.may_campaign());
            }
            Message::TakeOver => return Ok(false),
            Message::HeartbeatSeen { sent, has_room, would_lead, .. } if self.leadership.term() == Some(*term) => {
                if *sent <= peers.now && self.node.has_member(*from) {
                    peers.record_heartbeat_ack(*from, *sent);
                    peers.set_has_space(*from, *has_room);
                    peers.set_eligible(*from, *would_lead);
                }
                return Ok(!peers.leading.probes.holds(&mut self.node, *from, *sent, peers.now));
            }
            Message::Appended { last: acknowledged, has_room, .. } => {
                if self.leadership.term() == Some(*term) && self.node.has_member(*from) {
                    peers.set_has_space(*from, *has_room);
                }
                // An earlier process also led in this term, and this one was rolled back. Equal terms no longer imply
                // equal entries, so force a new term: its first entry reveals the conflict.
                if *acknowledged > last && self.leadership.term() == Some(*term) {
                    let before = self.node.end();
                    self.node.step_down();
                    self.stepped(before);
                }
                return Ok(*acknowledged <= last || *term > own);
            }
            Message::Refused { after, hint, .. } if self.leadership.term() == Some(*term) => {
                return Ok(self.node.correct_hint(*from, *after, hint));
            }
            Message::Heartbeat { .. } | Message::HeartbeatSeen { .. } | Message::Refused { .. } => {}
            // The host handles these.
            Message::Rest { .. } | Message::Rests { .. } | Message::Pulse { .. } | Message::PulseSeen { .. } => {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The index from which a leader's entries replace some that an election without this replica may have lost.
    pub(crate) fn passed_over_from(&self, term: Term, after: Position, entries: &[LogEntry]) -> Option<LogIndex> {
        let log = &self.node.raft.raft_log;
        if after.index.0 >= log.last_index()
            || !self.was_passed_over(term)
            || !log.match_term(after.index.0, after.term.0)
        {
            return None;
        }
        let known = self.node.known_entries(after.index, entries);
        let index = LogIndex(after.index.0 + 1 + known as u64);
        let theirs = entries.get(known).filter(|_| index.0 <= log.last_index())?;
        // A leader of a term in between had every committed entry, and so replaced none.
        let own = log.term(index.0).ok().filter(|own| term.0 >= own + SKIPPED_TERMS)?;
        (!(own..own + SKIPPED_TERMS).contains(&theirs.term.0)).then_some(index)
    }

    /// Whether a visit would find nothing to do, and a new message would overtake no other.
    pub(super) fn is_steady(&self) -> bool {
        !(self.scheduled || self.is_quiesced || self.is_retired || self.durability.is_switching())
            && self.records.written_in.0 == self.node.raft.term
            && self.is_settled()
            && self.peers.as_deref().is_some_and(|peers| {
                peers.outbox.is_empty()
                    && peers.takeover.is_none()
                    && peers.doubt.is_none()
                    && !peers.leading.transfer.is_running()
            })
    }

    /// Handles a heartbeat or its response that changes no log and no role, without a ready. With many moderately busy
    /// groups, these are most of all messages, and a ready costs several times what they need. The messages and their
    /// effects are those of the ordinary path, which takes every other case.
    ///
    /// Returns whether the message was handled. If not, it has had no effect.
    pub(crate) fn step_steady(
        &mut self,
        node: NodeId,
        envelope: &mut Envelope,
        space: Space,
        outgoing: &mut Outgoing,
    ) -> bool {
        let (raft, from) = (&self.node.raft, envelope.from);
        let committed = LogIndex(raft.raft_log.committed);
        let has_no_news = match envelope.message {
            Message::Heartbeat { commit, .. } => {
                raft.state == StateRole::Follower && raft.leader_id == from.0 && commit <= committed
            }
            Message::HeartbeatSeen { .. } if self.leadership.leads() => {
                raft.prs().get(from.0).is_some_and(|progress| {
                    progress.state == ProgressState::Replicate && progress.matched == raft.raft_log.last_index()
                })
            }
            _ => false,
        };
        let is_current = (envelope.to, envelope.term.0) == (self.node.replica, raft.term);
        if !(has_no_news && is_current && raft.msgs.is_empty() && self.node_of(from) == Some(node) && self.is_steady())
        {
            return false;
        }
        assert!(matches!(self.admit(envelope), Ok(true)), "group {}: a steady heartbeat was refused", self.node.group);
        if let Message::Heartbeat { sent, .. } = envelope.message {
            self.node.raft.election_elapsed = 0;
            outgoing.entry(node).or_default().push(self.heartbeat_response(from, sent, space));
        } else if let Message::HeartbeatSeen { commit, .. } = envelope.message {
            let progress = self.node.raft.mut_prs().get_mut(from.0).expect("the follower has caught up");
            progress.update_committed(commit.0);
            progress.recent_active = true;
        }
        true
    }

    /// A settled follower's response to a heartbeat that changes nothing.
    pub(crate) fn heartbeat_response(&self, to: ReplicaId, sent: MonoTime, space: Space) -> Envelope {
        let commit = LogIndex(self.node.raft.raft_log.committed);
        let (has_room, would_lead) = (space.has(self.durability.journal()), self.candidacy.would_lead());
        self.node.envelope_to(to, Message::HeartbeatSeen { commit, sent, has_room, would_lead })
    }

    /// Handles a message that was not sent or is known to be lost. Replication restarts from the follower's match
    /// index.
    pub(crate) fn undelivered(&mut self, envelope: &Envelope) {
        if let (Message::Append { .. }, Some(peers)) = (&envelope.message, &mut self.peers) {
            peers.leading.probes.forget(envelope.to);
        }
        self.node.unreachable(envelope.to, matches!(envelope.message, Message::Snapshot { .. }));
    }

    /// Handles a broken link to a node.
    pub(crate) fn disconnected(&mut self, node: NodeId) {
        let Some(peers) = &mut self.peers else { return };
        for replica in self.records.live.configuration.members() {
            if peers.node_of(replica) == Some(node) {
                peers.leading.probes.forget(replica);
                self.node.unreachable(replica, true);
            }
        }
    }
}

fn is_replication(message: &Message) -> bool {
    matches!(
        message,
        Message::Append { .. } | Message::Appended { .. } | Message::Heartbeat { .. } | Message::HeartbeatSeen { .. }
    )
}

/// Whether a leader of this term could have these entries.
fn is_plausible(term: Term, after: Position, entries: &[LogEntry]) -> bool {
    let terms = std::iter::once(after.term).chain(entries.iter().map(|entry| entry.term));
    let is_known = |entry: &LogEntry| !entry.is_configuration || record::decode_members(entry.data.clone()).is_ok();
    after.index >= SNAPSHOT_INDEX
        && after.term > Term(0)
        && terms.clone().is_sorted()
        && terms.last() <= Some(term)
        && entries.iter().all(is_known)
}
