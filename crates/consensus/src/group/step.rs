//! Incoming messages and ticks.
//!
//! The library trusts its caller and panics on impossible messages, so each one is validated here first. A message that
//! no correct replica could send is dropped, and one that proves local data loss retires this replica.

use std::collections::BTreeMap;

use lockgate_wire::replication::{Election, Envelope, LogEntry, Message, Position};
use lockgate_wire::{LogIndex, MonoTime, NodeId, ReplicaId, Term};
use raft::{SnapshotStatus, StateRole};

use super::eligibility::Eligibility;
use super::peers::Peers;
use super::snapshot::OFFSET_BYTES;
use super::{Group, Outgoing};
use crate::election::{ELECTION_TICKS_MIN, HEARTBEAT_TICKS};
use crate::message::{self, Piggyback};
use crate::record::{self, SNAPSHOT_INDEX};
use crate::{Configuration, Damage, TERM_MAX};

impl Group {
    /// Handles a message from another replica.
    pub(crate) fn step(&mut self, node: NodeId, mut envelope: Envelope) {
        let Some(peers) = self.peers.as_mut().filter(|_| !self.is_retired) else { return };
        if envelope.to != self.replica || !peers.locate(envelope.from, node) {
            return;
        }
        match self.admit(&mut envelope) {
            // While a leader's own term is being replicated, no derived state can change without the standing.
            Ok(true) if self.written_in.0 == self.node.raft.term && is_replication(&envelope.message) => {
                let (before, standing) = (self.end(), self.standing());
                drop(self.node.step(message::to_library(envelope)));
                if self.standing() != standing {
                    self.stepped(before);
                }
            }
            Ok(true) => {
                let before = self.end();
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
    pub(super) fn admit(&mut self, envelope: &mut Envelope) -> Result<bool, Damage> {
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
                    self.check_committed(*after, entries)?;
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
            }
            Message::Snapshot { last: base, configuration, data } => {
                let members = record::decode_members(configuration.clone());
                let has_this = members.is_ok_and(|members| members.members().any(|member| member == self.replica));
                // The library reports term 0 beyond the log's end, so it would match a term 0 snapshot there and commit
                // up to it.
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
                // Priority should only break ties between equal logs. The library also applies it when this log is
                // longer by entries that a later term has overruled, so two replicas could reject each other forever.
                // Priority is also waived for a transfer target, after a missed election (the preferred leader may be
                // unreachable for some voters), and if this replica is not eligible.
                let yields = peers.has_missed_an_election() || self.eligibility != Eligibility::Eligible;
                if yields || theirs.term.0 > self.node.raft.raft_log.last_term() || *election == Election::HandOver {
                    *priority = i64::MAX;
                }
                // A leader forfeits its lease when it requests a transfer, so its target may get the vote.
                let may_vote = *election == Election::HandOver || *term < own || !peers.withholds_vote();
                // Check the promise even for a stale term, which the library merely rejects: a lease may depend on this
                // replica.
                if *election == Election::Pre && !peers.withholds_vote() {
                    let (theirs, priority) = (*theirs, *priority);
                    self.campaign_early(theirs, priority);
                }
                return Ok(may_vote);
            }
            // A genuine response arrives only after the request's state was durable.
            Message::Vote { .. } => return Ok(self.is_settled()),
            Message::TakeOver if *term == own => {
                let accepts = self.accepts_transfer();
                if accepts {
                    self.keep_takeover(*from);
                }
                return Ok(accepts && self.may_campaign());
            }
            Message::TakeOver => return Ok(false),
            Message::HeartbeatSeen { sent, has_room, would_lead, .. } if self.leads == Some(*term) => {
                if *sent <= peers.now && self.node.raft.prs().get(from.0).is_some() {
                    peers.record_heartbeat_ack(*from, *sent);
                    peers.set_has_space(*from, *has_room);
                    peers.set_eligible(*from, *would_lead);
                }
                return Ok(!self.holds_probe(*from, *sent));
            }
            Message::Appended { last: acknowledged, has_room, .. } => {
                if self.leads == Some(*term) && self.node.raft.prs().get(from.0).is_some() {
                    peers.set_has_space(*from, *has_room);
                }
                // An earlier process also led in this term, and this one was rolled back. Equal terms no longer imply
                // equal entries, so force a new term: its first entry reveals the conflict.
                if *acknowledged > last && self.leads == Some(*term) {
                    let before = self.end();
                    self.step_down();
                    self.stepped(before);
                }
                return Ok(*acknowledged <= last || *term > own);
            }
            Message::Refused { after, hint, .. } if self.leads == Some(*term) => {
                return Ok(self.correct_hint(*from, *after, hint));
            }
            Message::Heartbeat { .. } | Message::HeartbeatSeen { .. } | Message::Refused { .. } => {}
            // The host handles these.
            Message::Rest { .. } | Message::Rests { .. } | Message::Pulse { .. } | Message::PulseSeen { .. } => {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Committed entries never change: if the leader's differ, one of the two replicas lost its log.
    fn check_committed(&self, after: Position, entries: &[LogEntry]) -> Result<(), Damage> {
        let log = &self.node.raft.raft_log;
        // This accounts for a snapshot that is not written yet.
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

    /// How many of a leader's entries following `after` are already in this log.
    pub(crate) fn known_entries(&self, after: LogIndex, entries: &[LogEntry]) -> usize {
        let (log, first) = (&self.node.raft.raft_log, after.0.saturating_add(1));
        let ours = (first..=log.last_index()).map(|index| log.term(index).unwrap_or_default());
        ours.zip(entries).take_while(|(term, entry)| *term == entry.term.0).count()
    }

    /// Clamps a rejection's hint to the follower's match index, below which the library would go for a late response.
    /// Returns false if the rejection is stale.
    fn correct_hint(&self, from: ReplicaId, after: LogIndex, hint: &mut Position) -> bool {
        let Some(progress) = self.node.raft.prs().get(from.0) else { return false };
        let probe = self.node.raft.raft_log.find_conflict_by_term(hint.index.0, hint.term.0).0;
        *hint = Position { index: LogIndex(probe.max(progress.matched)), term: Term(0) };
        after.0 > progress.matched
    }

    /// Campaigns almost immediately if this replica will deny the candidate its vote, by having a longer log or being
    /// preferred. The candidate may have no other voter to ask.
    fn campaign_early(&mut self, theirs: Position, priority: i64) {
        let (rank, _) = self.rank();
        let raft = &mut self.node.raft;
        let order = (theirs.term.0, theirs.index.0).cmp(&(raft.raft_log.last_term(), raft.raft_log.last_index()));
        let is_better = order.is_lt() || order.is_eq() && priority < raft.priority;
        if is_better && raft.state == StateRole::Follower {
            let due = raft.randomized_election_timeout().saturating_sub(1 + rank);
            raft.election_elapsed = raft.election_elapsed.max(due);
        }
    }

    /// Whether this replica's term and vote are durable.
    fn has_durable_ballot(&self) -> bool {
        let (raft, ballot) = (&self.node.raft, &self.live.ballot);
        let is_written = (raft.term, raft.vote) == (ballot.term.0, ballot.vote.0);
        is_written && !self.in_flight.iter().any(|ready| ready.has_ballot)
    }

    /// Whether all of this replica's state is persisted. The library assumes that when a replica becomes leader.
    pub(super) fn is_settled(&self) -> bool {
        let raft = &self.node.raft;
        self.has_durable_ballot()
            && self.in_flight.is_empty()
            && raft.snap().is_none()
            && raft.raft_log.persisted == raft.raft_log.last_index()
    }

    /// Whether this replica may campaign.
    pub(super) fn may_campaign(&self) -> bool {
        self.is_settled() && self.node.raft.term < TERM_MAX.0
    }

    /// Advances one tick. `sending` lists the nodes that are sending a large message. Returns true if the group has
    /// work.
    pub(crate) fn tick(
        &mut self,
        now: MonoTime,
        sending: &BTreeMap<NodeId, MonoTime>,
        outgoing: &mut Outgoing,
    ) -> bool {
        // The vote requests are not sent yet. If this time counted, a candidate with a slow disk would time out before
        // any response.
        if self.node.raft.state == StateRole::Candidate && !self.is_settled() {
            self.node.raft.election_elapsed = 0;
        }
        if self.eager_ticks > 0 {
            self.eager_ticks -= 1;
            let is_free = self.peers.as_ref().is_some_and(|peers| !peers.withholds_vote());
            let raft = &mut self.node.raft;
            if is_free && raft.leader_id == raft::INVALID_ID && raft.state != StateRole::Candidate {
                raft.election_elapsed = raft.election_elapsed.max(raft.randomized_election_timeout());
            }
        }
        let raft = &self.node.raft;
        let is_leader = raft.state == StateRole::Leader;
        let is_due = raft.election_elapsed + 1 >= raft.randomized_election_timeout();
        let campaigns = !is_leader && raft.promotable() && is_due;
        let sending_leader = self.sending_leader(sending);
        let may_campaign = !campaigns || (sending_leader.is_none() && !self.defers_campaign() && self.may_campaign());
        let Some(peers) = self.peers.as_mut().filter(|_| !self.is_retired) else { return false };
        (peers.ticks, peers.now) = (peers.ticks + 1, now);
        let takes_over = peers.takeover.is_some();
        // Keepalives go out at the heartbeat rate.
        let is_time = peers.ticks.is_multiple_of(HEARTBEAT_TICKS as u64);
        let keepalive_to = if is_time { sending_leader.or_else(|| self.leader_awaiting_write()) } else { None };
        if let Some(leader) = keepalive_to {
            self.send_keepalive(leader);
        }
        // Skip the library's tick, so that the campaign stays due.
        if !may_campaign {
            return keepalive_to.is_some();
        }
        // Most ticks only count. With thousands of groups, each further cache line that they touch is expensive.
        let raft = &self.node.raft;
        if !is_leader && raft.leader_id != raft::INVALID_ID && raft.election_elapsed < 2 * HEARTBEAT_TICKS {
            self.node.tick();
            return keepalive_to.is_some() || takes_over;
        }
        if is_leader && self.tick_between_heartbeats() {
            return false;
        }
        let before = self.end();
        if is_leader {
            self.tick_leader();
            if self.eligibility == Eligibility::Ineligible {
                self.abdicate();
            }
            self.resign_if_due();
        }
        self.node.tick();
        self.stepped(before);
        self.send_steady_heartbeats(outgoing);
        // The next round sends the request to a transfer target.
        let has_work =
            |peers: &Peers| peers.transfer_aborted || peers.led.is_some() || peers.leading.transfer.is_some();
        self.node.has_ready() || self.peers.as_deref().is_some_and(has_work)
    }

    /// Advances a leader by a tick in which it has nothing to send or check. Returns false if this tick is not one.
    fn tick_between_heartbeats(&mut self) -> bool {
        self.note_committed();
        let is_changing = !self.live.configuration.voters_outgoing.is_empty()
            || self.eligibility != Eligibility::Eligible
            || self.peers.as_ref().is_some_and(|peers| peers.leading.transfer.is_some());
        if is_changing {
            return false;
        }
        if self.node.raft.heartbeat_elapsed() + 1 >= HEARTBEAT_TICKS {
            return self.postpones_heartbeat();
        }
        let checks_quorum = self.node.raft.election_elapsed + 1 >= ELECTION_TICKS_MIN;
        if !checks_quorum {
            self.node.tick();
        }
        !checks_quorum
    }

    /// Handles a message that was not sent or is known to be lost. Replication restarts from the follower's match
    /// index.
    pub(crate) fn undelivered(&mut self, envelope: &Envelope) {
        if matches!(envelope.message, Message::Append { .. }) {
            self.forget_probe(envelope.to);
        }
        self.unreachable(envelope.to, matches!(envelope.message, Message::Snapshot { .. }));
    }

    /// Reports that in-flight messages to a replica may be lost, including a snapshot message if `was_snapshot`.
    pub(super) fn unreachable(&mut self, replica: ReplicaId, was_snapshot: bool) {
        self.node.report_unreachable(replica.0);
        if was_snapshot {
            self.node.report_snapshot(replica.0, SnapshotStatus::Failure);
        }
    }

    /// Handles a broken link to a node.
    pub(crate) fn disconnected(&mut self, node: NodeId) {
        let Some(peers) = &self.peers else { return };
        let there = |replica: &ReplicaId| peers.node_of(*replica) == Some(node);
        let replicas: Vec<_> = self.live.configuration.members().filter(there).collect();
        for replica in replicas {
            self.forget_probe(replica);
            self.unreachable(replica, true);
        }
    }

    /// Stops participating, because this replica's log cannot be trusted.
    pub(super) fn retire(&mut self, damage: Damage) {
        self.peers.get_or_insert_default().damage = Some(damage);
        if matches!(damage, Damage::Overwritten { .. }) { self.withdraw() } else { self.retire_as_lost() }
    }

    /// Stops participating, also after a restart: with this replica's vote, a majority could elect a log that lacks the
    /// lost data. Groups of two voters are exempt from the permanent mark. Every election there needs the other voter,
    /// which has the data, and none could succeed without this one.
    pub(crate) fn retire_as_lost(&mut self) {
        let Configuration { voters, voters_outgoing, .. } = self.configuration();
        self.is_lost = voters.len() > 2 && (voters_outgoing.is_empty() || voters_outgoing.len() > 2);
        self.withdraw();
    }

    /// Stops participating, so that another replica leads. Does nothing in a single-member group.
    pub(crate) fn withdraw(&mut self) {
        let (before, may_send) = (self.end(), self.has_durable_ballot());
        // A second call would discard the final heartbeats, which may not have been sent yet.
        let Some(peers) = self.peers.as_mut().filter(|_| !self.is_retired) else { return };
        peers.restored = None;
        self.node.raft.msgs.clear();
        // A final heartbeat wakes quiesced followers, which otherwise would not notice that their leader is gone.
        if may_send {
            self.node.ping();
        }
        let heartbeats = std::mem::take(&mut self.node.raft.msgs).into_iter();
        peers.outbox =
            heartbeats.filter_map(|message| message::to_wire(self.id, message, Piggyback::default())).collect();
        self.in_flight.clear();
        self.is_retired = true;
        self.step_down();
        self.stepped(before);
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
