//! What other replicas say, and the passing of time.
//!
//! The library trusts its caller and panics where a message cannot be true. So everything is checked here first: what
//! cannot come from a replica that works is dropped, and what proves that this one lost something ends it.

use std::collections::BTreeMap;

use lockgate_wire::replication::{Election, Envelope, LogEntry, Message, Position};
use lockgate_wire::{LogIndex, MonoTime, NodeId, ReplicaId, Term};
use raft::{SnapshotStatus, StateRole};

use super::Group;
use super::peers::Peers;
use super::snapshot::OFFSET_BYTES;
use super::willingness::Willingness;
use crate::election::HEARTBEAT_TICKS;
use crate::message::{self, Pulse};
use crate::record::{self, SNAPSHOT_INDEX};
use crate::{Configuration, Damage, TERM_MAX};

impl Group {
    /// Takes a message of another replica.
    pub(crate) fn step(&mut self, node: NodeId, mut envelope: Envelope) {
        let Some(peers) = self.peers.as_mut().filter(|_| !self.is_retired) else { return };
        if envelope.to != self.replica || !peers.locate(envelope.from, node) {
            return;
        }
        match self.admit(&mut envelope) {
            Ok(true) => {
                let before = self.end();
                // Refused are answers of those who take no part, and nobody waits for what becomes of them.
                drop(self.node.step(message::to_library(envelope)));
                self.stepped(before);
            }
            Ok(false) => {}
            Err(damage) => self.retire(damage),
        }
    }

    /// Whether the library can take a message; makes what is not quite so fit. An error means that this replica lost
    /// something that it had vouched for.
    fn admit(&mut self, envelope: &mut Envelope) -> Result<bool, Damage> {
        let Envelope { from, term, message, .. } = envelope;
        let own = Term(self.node.raft.term);
        let last = LogIndex(self.node.raft.raft_log.last_index());
        let Some(peers) = &mut self.peers else { return Ok(false) };
        // What an earlier leader says counts for nothing: the library tells it so.
        let is_leader = *term >= own;
        match message {
            Message::Append { after, commit, entries } => {
                if !is_plausible(*term, *after, entries) {
                    return Ok(false);
                }
                if is_leader {
                    peers.heard_leader();
                    peers.leaders_commit = *commit;
                    self.check_committed(*after, entries)?;
                }
            }
            Message::Heartbeat { commit, everywhere, .. } if is_leader => {
                peers.heard_leader();
                peers.everywhere = *everywhere;
                let applied = self.node.store().applied();
                self.node.mut_store().retain(applied, *everywhere);
                // The leader names only what this replica has said to have.
                if *commit > last {
                    return Err(Damage::LogEnds { vouched: *commit, last });
                }
            }
            Message::Snapshot { last: base, configuration, data } => {
                let members = record::decode_members(configuration.clone());
                let has_this = members.is_ok_and(|members| members.members().any(|member| member == self.replica));
                // For the library whatever is behind the log's end has term 0: it would find the snapshot there, and commit up to it.
                let is_possible = base.term > Term(0) && base.term <= *term;
                let is_installing =
                    peers.restored.is_some() || self.in_flight.iter().any(|ready| ready.restored.is_some());
                if !is_possible || !has_this || data.len() < OFFSET_BYTES || is_installing {
                    return Ok(false);
                }
                if is_leader {
                    peers.heard_leader();
                }
            }
            Message::VoteRequest { election, last: theirs, priority, .. } => {
                // Of logs that end alike the priority decides. The library lets it decide too where this log is longer by entries
                // that a later term has overruled: then each of two would refuse the other for ever. Who was asked to take over shall
                // lead, whoever is preferred. And when nobody was elected for a while, somebody may not hear the preferred one.
                // Nor does one lead that would rather not.
                let yields = peers.has_missed_an_election() || self.willingness != Willingness::Leads;
                if yields || theirs.term.0 > self.node.raft.raft_log.last_term() || *election == Election::HandOver {
                    *priority = i64::MAX;
                }
                // A leader that asks another to take over does not rely on its lease any more.
                let may_vote = *election == Election::HandOver || *term < own || !peers.has_promised();
                // Also of an earlier term, which the library only refuses: a leader may rely on this replica.
                if *election == Election::Pre && !peers.has_promised() {
                    let (theirs, priority) = (*theirs, *priority);
                    self.stand_instead(theirs, priority);
                }
                return Ok(may_vote);
            }
            // A true answer comes when the question was durable.
            Message::Vote { .. } => return Ok(self.is_settled()),
            Message::TakeOver => return Ok(*term == own && self.may_stand() && self.takes_over()),
            Message::HeartbeatSeen { sent, has_room, would_lead, .. } if self.leads == Some(*term) => {
                if *sent <= peers.now && self.node.raft.prs().get(from.0).is_some() {
                    peers.saw_heartbeat(*from, *sent);
                    peers.heard_of_room(*from, *has_room);
                    peers.heard_of_will(*from, *would_lead);
                }
                return Ok(!self.holds_probe(*from, *sent));
            }
            Message::Appended { last: vouched, has_room, .. } => {
                if self.leads == Some(*term) && self.node.raft.prs().get(from.0).is_some() {
                    peers.heard_of_room(*from, *has_room);
                }
                // An earlier process has led in this term too, and this one was rolled back. Equal terms no longer imply equal
                // entries, so a new term has to begin: its first entry reveals the conflict.
                if *vouched > last && self.leads == Some(*term) {
                    let before = self.end();
                    self.step_down();
                    self.stepped(before);
                }
                return Ok(*vouched <= last || *term > own);
            }
            Message::Refused { after, hint, .. } if self.leads == Some(*term) => {
                return Ok(self.correct_hint(*from, *after, hint));
            }
            Message::Heartbeat { .. } | Message::HeartbeatSeen { .. } | Message::Refused { .. } => {}
            // These are for the host.
            Message::Rest { .. } | Message::Rests { .. } | Message::Pulse { .. } | Message::PulseSeen { .. } => {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whatever is committed stays as it is: a leader that has something else there proves that one of the two lost its log.
    fn check_committed(&self, after: Position, entries: &[LogEntry]) -> Result<(), Damage> {
        let log = &self.node.raft.raft_log;
        // Also behind a snapshot that is not written yet.
        let oldest = log.first_index() - 1;
        let terms = std::iter::once(after.term).chain(entries.iter().map(|entry| entry.term));
        for (index, theirs) in (after.index.0..).zip(terms).take_while(|(index, _)| *index <= log.committed) {
            let ours = Term(log.term(index.max(oldest)).unwrap_or_default());
            // Terms never fall along a log, so that of the oldest known entry bounds the earlier ones.
            if theirs > ours || (index >= oldest && theirs != ours) {
                return Err(Damage::Overwritten { index: LogIndex(index), ours, theirs });
            }
        }
        Ok(())
    }

    /// How many of a leader's entries behind this place are in this log already.
    pub(crate) fn known_entries(&self, after: LogIndex, entries: &[LogEntry]) -> usize {
        let (log, first) = (&self.node.raft.raft_log, after.0.saturating_add(1));
        let ours = (first..=log.last_index()).map(|index| log.term(index).unwrap_or_default());
        ours.zip(entries).take_while(|(term, entry)| *term == entry.term.0).count()
    }

    /// A follower refused entries. Where it may agree is never below what it has vouched for, though the library would go
    /// there for an answer that comes late. False if it says nothing new.
    fn correct_hint(&self, from: ReplicaId, after: LogIndex, hint: &mut Position) -> bool {
        let Some(progress) = self.node.raft.prs().get(from.0) else { return false };
        let probe = self.node.raft.raft_log.find_conflict_by_term(hint.index.0, hint.term.0).0;
        *hint = Position { index: LogIndex(probe.max(progress.matched)), term: Term(0) };
        after.0 > progress.matched
    }

    /// Somebody stands who will not get this vote, as this replica has more, or is preferred. It stands itself, almost at once: the other one
    /// may have nobody else to ask.
    fn stand_instead(&mut self, theirs: Position, priority: i64) {
        let (place, _) = self.place();
        let raft = &mut self.node.raft;
        let order = (theirs.term.0, theirs.index.0).cmp(&(raft.raft_log.last_term(), raft.raft_log.last_index()));
        let is_better = order.is_lt() || order.is_eq() && priority < raft.priority;
        if is_better && raft.state == StateRole::Follower {
            let due = raft.randomized_election_timeout().saturating_sub(1 + place);
            raft.election_elapsed = raft.election_elapsed.max(due);
        }
    }

    /// Whether this replica's term and vote are durable.
    fn has_durable_ballot(&self) -> bool {
        let (raft, ballot) = (&self.node.raft, &self.living.ballot);
        let is_written = (raft.term, raft.vote) == (ballot.term.0, ballot.vote.0);
        is_written && !self.in_flight.iter().any(|ready| ready.has_ballot)
    }

    /// Whether nothing of this replica waits to be written or confirmed. The library takes that for granted when it makes a
    /// leader.
    pub(super) fn is_settled(&self) -> bool {
        let raft = &self.node.raft;
        self.has_durable_ballot()
            && self.in_flight.is_empty()
            && raft.snap().is_none()
            && raft.raft_log.persisted == raft.raft_log.last_index()
    }

    /// Whether this replica may stand for election.
    fn may_stand(&self) -> bool {
        self.is_settled() && self.node.raft.term < TERM_MAX.0
    }

    /// A tick has passed, while these nodes were sending something long. True if that gave something to do.
    pub(crate) fn tick(&mut self, now: MonoTime, sending: &BTreeMap<NodeId, MonoTime>) -> bool {
        // Nobody has been asked yet. Were that time counted, a candidate with a slow disk would give up before any answer.
        if self.node.raft.state == StateRole::Candidate && !self.is_settled() {
            self.node.raft.election_elapsed = 0;
        }
        let raft = &self.node.raft;
        let is_leader = raft.state == StateRole::Leader;
        let is_due = raft.election_elapsed + 1 >= raft.randomized_election_timeout();
        let stands = !is_leader && raft.promotable() && is_due;
        let awaited = self.awaited(sending);
        let may_stand = !stands || (awaited.is_none() && !self.lets_others_stand() && self.may_stand());
        let Some(peers) = self.peers.as_mut().filter(|_| !self.is_retired) else { return false };
        (peers.ticks, peers.now) = (peers.ticks + 1, now);
        // As often as it would answer heartbeats.
        let is_time = peers.ticks.is_multiple_of(HEARTBEAT_TICKS as u64);
        let to_tell = if is_time { awaited.or_else(|| self.unanswered()) } else { None };
        if let Some(leader) = to_tell {
            self.show_up(leader);
        }
        // The time for it stays due.
        if !may_stand {
            return to_tell.is_some();
        }
        let before = self.end();
        if is_leader {
            self.note_committed();
            self.lead();
            if self.willingness == Willingness::Leaves {
                self.leave();
            }
        }
        self.node.tick();
        self.stepped(before);
        // Who is to take over is asked by the next round.
        let has_news = |peers: &Peers| peers.has_resumed || peers.led.is_some() || peers.leading.hands_over.is_some();
        self.node.has_ready() || self.peers.as_deref().is_some_and(has_news)
    }

    /// A message did not leave this node, or is known to be lost: what it held is sent again, from where the follower is.
    pub(crate) fn undelivered(&mut self, envelope: &Envelope) {
        if matches!(envelope.message, Message::Append { .. }) {
            self.forget_probe(envelope.to);
        }
        self.unreachable(envelope.to, matches!(envelope.message, Message::Snapshot { .. }));
    }

    /// What was on its way to a replica may be lost, maybe also word of a snapshot.
    pub(super) fn unreachable(&mut self, replica: ReplicaId, was_snapshot: bool) {
        self.node.report_unreachable(replica.0);
        if was_snapshot {
            self.node.report_snapshot(replica.0, SnapshotStatus::Failure);
        }
    }

    /// The way to a node broke.
    pub(crate) fn disconnected(&mut self, node: NodeId) {
        let Some(peers) = &self.peers else { return };
        let there = |replica: &ReplicaId| peers.node_of(*replica) == Some(node);
        let replicas: Vec<_> = self.living.configuration.members().filter(there).collect();
        for replica in replicas {
            self.forget_probe(replica);
            self.unreachable(replica, true);
        }
    }

    /// Takes no part any more: it cannot say what it has.
    pub(super) fn retire(&mut self, damage: Damage) {
        self.peers.get_or_insert_default().damage = Some(damage);
        if matches!(damage, Damage::Overwritten { .. }) { self.withdraw() } else { self.lose() }
    }

    /// Takes no part any more, now or after a start, as others have what this replica lost: with its vote a majority could choose a log
    /// without that. Of two voters nobody is elected without the other one, which has it; and without this one nobody ever would be.
    pub(crate) fn lose(&mut self) {
        let Configuration { voters, voters_outgoing, .. } = self.configuration();
        self.is_lost = voters.len() > 2 && (voters_outgoing.is_empty() || voters_outgoing.len() > 2);
        self.withdraw();
    }

    /// Takes no part any more, so that others lead. Does nothing where there are no others.
    pub(crate) fn withdraw(&mut self) {
        let (before, may_speak) = (self.end(), self.has_durable_ballot());
        // Said twice, it would take back its last words, which may not have left yet.
        let Some(peers) = self.peers.as_mut().filter(|_| !self.is_retired) else { return };
        peers.restored = None;
        self.node.raft.msgs.clear();
        // Followers that rest are roused by a last heartbeat of their leader. Nobody would miss the next ones otherwise.
        if may_speak {
            self.node.ping();
        }
        let heartbeats = std::mem::take(&mut self.node.raft.msgs).into_iter();
        peers.outbox = heartbeats.filter_map(|message| message::to_wire(self.id, message, Pulse::default())).collect();
        self.in_flight.clear();
        self.is_retired = true;
        self.step_down();
        self.stepped(before);
    }
}

/// Whether entries are as a leader of this term can have them.
fn is_plausible(term: Term, after: Position, entries: &[LogEntry]) -> bool {
    let terms = std::iter::once(after.term).chain(entries.iter().map(|entry| entry.term));
    let is_known = |entry: &LogEntry| !entry.is_configuration || record::decode_members(entry.data.clone()).is_ok();
    after.index >= SNAPSHOT_INDEX
        && after.term > Term(0)
        && terms.clone().is_sorted()
        && terms.last() <= Some(term)
        && entries.iter().all(is_known)
}
