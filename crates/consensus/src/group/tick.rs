//! The order of a replica's work in one tick.

use std::collections::BTreeMap;

use lockgate_wire::replication::Message;
use lockgate_wire::{LogIndex, MonoTime, NodeId, ReplicaId};
use raft::StateRole;
use raft::eraftpb::MessageType;

use super::peers::Peers;
use super::suppression::sending_leader;
use super::{Eligibility, Group, Outgoing};
use crate::election::{ELECTION_TICKS_MIN, HEARTBEAT_TICKS};

impl Group {
    /// Advances one tick on the host with the number `host`. `sending` lists the nodes that are sending a large message.
    /// Returns true if the group has work.
    pub(crate) fn tick(
        &mut self,
        host: u64,
        now: MonoTime,
        sending: &BTreeMap<NodeId, MonoTime>,
        outgoing: &mut Outgoing,
    ) -> bool {
        // The vote requests are not sent yet. If this time counted, a candidate with a slow disk would time out before
        // any response.
        if self.node.raft.state == StateRole::Candidate && !self.is_settled() {
            self.node.raft.election_elapsed = 0;
        }
        self.candidacy.tick(&mut self.node, self.peers.as_deref());
        let raft = &self.node.raft;
        let is_leader = raft.state == StateRole::Leader;
        let is_due = raft.election_elapsed + 1 >= raft.randomized_election_timeout();
        let campaigns = !is_leader && raft.promotable() && is_due;
        let sending_leader = self.peers.as_deref().and_then(|peers| sending_leader(&self.node, peers, sending));
        let may_campaign = !campaigns
            || (sending_leader.is_none()
                && !self.candidacy.defers_campaign(self.peers.as_deref())
                && self.may_campaign());
        let Some(peers) = self.peers.as_mut().filter(|_| !self.is_retired) else { return false };
        (peers.ticks, peers.now) = (peers.ticks + 1, now);
        let takes_over = peers.takeover.is_some();
        if let Some(doubt) = &peers.doubt {
            for query in doubt.queries(&self.node, &self.records.live.configuration, peers.ticks) {
                peers.node_of(query.to).into_iter().for_each(|to| outgoing.entry(to).or_default().push(query.clone()));
            }
        }
        // Keepalives go out at the heartbeat rate.
        let is_time = peers.ticks.is_multiple_of(HEARTBEAT_TICKS as u64);
        let keepalive_to = if is_time { sending_leader.or_else(|| self.leader_awaiting_write()) } else { None };
        if let Some(leader) = keepalive_to {
            self.node.send_keepalive(leader);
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
        let before = self.node.end();
        let asks_to_quiesce = self.peers.as_deref().is_some_and(|peers| peers.leading.quiesce_request.is_some());
        if is_leader {
            self.tick_leader();
            if self.candidacy.eligibility == Eligibility::Ineligible {
                self.abdicate();
            }
            // Pending messages are sent first: they may be needed to wake quiesced followers.
            if self.peers.as_deref().is_some_and(|peers| peers.leading.resigns) && self.node.raft.msgs.is_empty() {
                self.node.step_down();
            }
        }
        self.node.tick();
        self.stepped(before);
        if self.leadership.leads() && self.node.raft.heartbeat_elapsed() == 0 {
            self.request_quiesce(host, outgoing);
        } else if asks_to_quiesce && !self.leadership.leads() {
            self.send_final_heartbeats(outgoing);
        }
        self.send_steady_heartbeats(outgoing);
        // The next round sends the request to a transfer target.
        let has_work = |peers: &Peers| {
            peers.events.transfer_aborted || peers.events.led.is_some() || peers.leading.transfer.is_running()
        };
        self.has_ready() || self.node.has_undelivered() || self.peers.as_deref().is_some_and(has_work)
    }

    /// Advances a leader by a tick in which it has nothing to send or check. Returns false if this tick is not one.
    fn tick_between_heartbeats(&mut self) -> bool {
        let peers = self.peers.as_deref_mut().expect("only a group with peers is ticked");
        peers.leading.committed.tick(&self.node, peers.ticks);
        let is_changing = self.records.live.configuration.is_joint()
            || !self.candidacy.is_eligible()
            || peers.leading.transfer.is_running();
        if is_changing {
            return false;
        }
        if self.node.raft.heartbeat_elapsed() + 1 >= HEARTBEAT_TICKS {
            if let Some(sent) = peers.leading.implicit.take_acknowledged(&self.node, peers.ticks) {
                let members = self.node.raft.prs().iter().map(|(id, _)| ReplicaId(*id));
                members.filter(|id| *id != self.node.replica).for_each(|id| peers.record_heartbeat_ack(id, sent));
            }
            return peers.leading.implicit.postpones(peers.ticks);
        }
        let checks_quorum = self.node.raft.election_elapsed + 1 >= ELECTION_TICKS_MIN;
        if !checks_quorum {
            self.node.tick();
        }
        !checks_quorum
    }

    /// The leader's maintenance on each tick.
    fn tick_leader(&mut self) {
        let peers = self.peers.as_deref_mut().expect("only a group with peers is ticked");
        peers.events.transfer_aborted |= peers.leading.transfer.expire(&mut self.node, peers.ticks);
        peers.everywhere = peers.leading.snapshots.tick(&mut self.node, peers.ticks);
        self.finish_joint_change();
    }

    /// The leader, if this follower hears it but cannot respond because the same write has been in flight since the
    /// last call. Excludes writes that may never complete, which make the replica ineligible.
    fn leader_awaiting_write(&mut self) -> Option<ReplicaId> {
        let peers = self.peers.as_deref_mut()?;
        let is_slow = peers.slow_write.check(&self.readies);
        let raft = &self.node.raft;
        let follows = raft.state == StateRole::Follower && raft.leader_id != raft::INVALID_ID && peers.withholds_vote();
        (is_slow && follows && self.candidacy.is_eligible()).then_some(ReplicaId(raft.leader_id))
    }

    /// Gives up leadership while the journal is stalled. If the other replicas could not elect a leader, it keeps
    /// waiting.
    fn abdicate(&mut self) {
        let others_can_elect = |peers: &Peers| peers.others_can_elect(self.configuration(), self.node.replica);
        let can_others_lead = self.peers.as_deref().is_some_and(others_can_elect);
        let raft = &self.node.raft;
        // Send the pending messages first: they may be needed to wake quiesced followers.
        if !can_others_lead || !raft.msgs.is_empty() {
            return;
        }
        if raft.raft_log.persisted == raft.raft_log.last_index() {
            self.transfer_leadership_to_any();
        } else {
            // A transfer needs a fully persisted log, so step down and let the followers time out.
            self.node.step_down();
        }
    }

    /// Sends the library's pending messages if they are only heartbeats, which then [need no ready](Self::step_steady).
    fn send_steady_heartbeats(&mut self, outgoing: &mut Outgoing) {
        let is_routed_heartbeat = |message: &raft::eraftpb::Message| {
            message.get_msg_type() == MessageType::MsgHeartbeat && self.node_of(ReplicaId(message.to)).is_some()
        };
        if !self.leadership.leads() || !self.is_steady() || !self.node.raft.msgs.iter().all(is_routed_heartbeat) {
            return;
        }
        let messages = std::mem::take(&mut self.node.raft.msgs);
        let peers = self.peers.as_deref_mut().expect("a steady group has peers");
        peers.leading.probes.note(&self.node, &messages, peers.now);
        for message in &messages {
            let (to, commit) = (ReplicaId(message.to), LogIndex(message.commit));
            let commit = self.node.commit_limit().map_or(commit, |limit| commit.min(limit));
            let heartbeat = Message::Heartbeat { commit, everywhere: peers.everywhere, sent: peers.now };
            let node = peers.node_of(to).expect("each heartbeat has a route");
            outgoing.entry(node).or_default().push(self.node.envelope_to(to, heartbeat));
        }
    }
}
