//! What a shard has to do with other nodes: its replicas' messages, who leads what, and questions to the controller.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_catalog::Command;
use lockgate_catalog::view::{CATALOG, catalog_replica_parts};
use lockgate_wire::replication::{Envelope, Message as Said};
use lockgate_wire::{
    ConnectionId, Error, ErrorKind, Frame, FrameKind, MonoTime, NodeId, Op, OutFrame, PartitionId, ShardId, Term, proto,
};

use super::Shard;
use crate::controller::{METADATA_GROUP, METADATA_SHARD, OF_NODE};
use crate::leaders::IF_NOBODY_LEADS;
use crate::limits::{REGISTER_EVERY_MS, REPLICATE_BYTES};
use crate::mesh::{Message, Origin};
use crate::peers::{Heard, Peers, replicate};
use crate::request::{ControllerRequest, PartitionRequest};
use crate::route::shard_of;

impl Shard {
    /// A frame of another node.
    pub(super) fn peer_frame(&mut self, connection: ConnectionId, frame: Frame) {
        let Some(peers) = &mut self.peers else { return };
        if let Some(heard) = peers.frame(&mut self.core, &self.view, connection, frame) {
            self.heard(heard);
        }
    }

    /// What came from another node is no frame.
    pub(super) fn peer_bad_bytes(&mut self, connection: ConnectionId, error: &Error) {
        let heard = self.peers.as_mut().and_then(|peers| peers.bad_bytes(&mut self.core, connection, error));
        if let Some(heard) = heard {
            self.heard(heard);
        }
    }

    /// A connection to another node ended.
    pub(super) fn peer_gone(&mut self, connection: ConnectionId) {
        let heard = self.peers.as_mut().and_then(|peers| peers.gone(&mut self.core, connection));
        if let Some(heard) = heard {
            self.heard(heard);
        }
    }

    /// A new view says who the nodes are.
    pub(super) fn check_peers_again(&mut self) {
        let lost = self.peers.as_mut().map(|peers| peers.check_again(&mut self.core, &self.view));
        lost.into_iter().flatten().for_each(|heard| self.heard(heard));
    }

    fn heard(&mut self, heard: Heard) {
        match heard {
            Heard::Up(node) => {
                self.core.host.connected(node);
                // What it was asked before there was a connection, nobody heard.
                self.partitions.for_each(|partition| partition.lost_source(node));
                let led = self.led_here();
                self.tell_of_leaders(node, &led);
                self.new_leaders.extend(self.leaders.found(node));
            }
            Heard::Down(node) => self.lost_peer(node),
            Heard::Replicas { from, shard, envelopes } if shard == self.core.shard => self.replicas(from, envelopes),
            // Of another number of shards over there.
            Heard::Replicas { from, shard, envelopes } if shard.0 < self.core.node.shards => {
                self.send_mesh(shard, Message::Replicas { from, envelopes });
            }
            Heard::Replicas { .. } => self.core.metrics.mesh_misrouted += 1,
            Heard::Asked { by, request_id, ask } => self.asked(by, request_id, &ask),
            Heard::Answered { request_id, answer } => {
                if let Some(controller) = &mut self.controller {
                    controller.answered(&mut self.core, request_id, answer);
                }
            }
            Heard::Led { by, partitions } => {
                for (partition, term) in partitions {
                    self.leader_is(partition, term, by, true);
                }
            }
            Heard::Describe { by, request_id, partition } => {
                let shard = shard_of(partition, self.core.node.shards);
                if shard == self.core.shard {
                    let description = Some(self.describe_partition(partition));
                    self.answer_peer(by, OutFrame::response(request_id, &proto::DescribePartitionOk { description }));
                } else {
                    self.send_mesh(shard, Message::DescribeFor { by, request_id, partition });
                }
            }
            Heard::Described { request_id, answer } => self.described_elsewhere(request_id, answer),
            Heard::Lagging { from, partition, replica } => {
                let shard = shard_of(partition, self.core.node.shards);
                if shard == self.core.shard {
                    self.with_partition(partition, |partition, core| partition.lags(core, from, replica));
                } else {
                    self.send_mesh(shard, Message::Lagging { from, partition, replica });
                }
            }
            Heard::Copy { by, request_id, partition, request } => {
                let origin = self.of_node(by, request_id, Op::CopyLog.number());
                let (shard, request) = (shard_of(partition, self.core.node.shards), PartitionRequest::Copy(request));
                if shard == self.core.shard {
                    self.at_partition(origin, partition, request);
                } else {
                    self.send_mesh(shard, Message::Partition { origin, partition, request });
                }
            }
            Heard::Copied { from, piece, payload } => {
                let id = PartitionId { topic: piece.topic_id.into(), partition: piece.partition };
                self.with_partition(id, |partition, core| partition.copied(core, from, piece, payload));
            }
            Heard::NotCopied { from, partition } => {
                self.with_partition(partition, |partition, _| partition.lost_source(from));
            }
            Heard::Fenced { partition, fence } => {
                if let Some(controller) = &mut self.controller {
                    controller.fenced(partition, fence);
                }
            }
        }
    }

    /// Has partitions that lag ask for pieces of their logs, in turn.
    pub(super) fn go_on_copying(&mut self) {
        if self.follows_no_more() {
            return;
        }
        let leaders: Vec<NodeId> = self.core.turns.keys().copied().collect();
        for leader in leaders {
            while let Some(id) = self.next_to_copy(leader) {
                self.with_partition(id, |partition, core| partition.take_turn(core, leader));
            }
        }
    }

    fn next_to_copy(&mut self, leader: NodeId) -> Option<PartitionId> {
        let partitions = &self.partitions;
        let has_turn = |id: PartitionId| partitions.get(&id).is_some_and(|partition| partition.has_turn(leader));
        self.core.turns.get_mut(&leader)?.give(has_turn)
    }

    pub(super) fn answer_peer(&mut self, by: ConnectionId, frame: OutFrame) {
        if let Some(peers) = &mut self.peers {
            peers.answer(&mut self.core, by, frame);
        }
    }

    pub(super) fn replicas(&mut self, from: NodeId, envelopes: Vec<Envelope>) {
        for mut envelope in envelopes {
            self.heed_call(&envelope);
            let peers = self.peers.as_ref();
            if peers.is_some_and(|peers| peers.is_given_up(&self.view, &envelope, envelope.from))
                || self.is_too_late_for(&envelope)
                || !self.fits_journal(&envelope)
            {
                continue;
            }
            self.look_for_unheard(from, &envelope);
            self.leave_out_what_has_no_room(&mut envelope);
            let is_catalog = envelope.group == METADATA_GROUP && matches!(envelope.message, Said::Snapshot { .. });
            match self.controller.as_mut().filter(|_| is_catalog) {
                Some(controller) => controller.stage(&mut self.core, from, envelope),
                None => self.core.host.step(from, envelope),
            }
        }
    }

    /// Sends what replicas here have to say to others.
    pub(super) fn post(&mut self) {
        let Some(peers) = &mut self.peers else { return };
        for (node, frame) in std::mem::take(&mut self.core.to_nodes) {
            // What is lost is said again by who waits for the answer.
            peers.tell(&mut self.core, node, frame);
        }
        for (node, envelopes) in self.core.host.take_messages() {
            let Some(shards) = peers.shards_of(node) else {
                self.core.undelivered(&envelopes);
                continue;
            };
            let mut by_shard: BTreeMap<ShardId, Vec<Envelope>> = BTreeMap::new();
            for envelope in envelopes {
                let shard = match self.groups.get(&envelope.group) {
                    _ if peers.is_given_up(&self.view, &envelope, envelope.to) => continue,
                    _ if envelope.group == METADATA_GROUP => METADATA_SHARD,
                    Some(partition) => shard_of(*partition, shards),
                    // Its topic was deleted.
                    None => continue,
                };
                by_shard.entry(shard).or_default().push(envelope);
            }
            for (shard, envelopes) in by_shard {
                for envelopes in in_frames(envelopes) {
                    if !peers.tell(&mut self.core, node, replicate(shard, &envelopes)) {
                        self.core.undelivered(&envelopes);
                    }
                }
            }
        }
    }

    /// Lets time pass for connections and replicas.
    pub(super) fn look_after_peers(&mut self) {
        let Some(peers) = &mut self.peers else { return };
        let may_dial = self.core.shard == METADATA_SHARD || self.view.is_initialised();
        let lost = peers.look_after(&mut self.core, may_dial);
        lost.into_iter().for_each(|node| self.lost_peer(node));
        self.tell_the_untold();
        self.found_catalog();
        self.say_how_it_is_reached();
    }

    fn lost_peer(&mut self, node: NodeId) {
        self.core.host.disconnected(node);
        self.leaders.lost(node);
        self.partitions.for_each(|partition| partition.lost_source(node));
        if let Some(controller) = &mut self.controller {
            controller.lost_leader(&mut self.core, node);
        }
        self.describing_ends(node);
    }

    /// What this shard leads.
    fn led_here(&self) -> Vec<(PartitionId, Term)> {
        let partitions = self.partitions.iter().filter_map(|(id, partition)| Some((*id, partition.leads_in()?)));
        let catalog = self.controller.as_ref().and_then(|controller| Some((CATALOG, controller.leads_in()?)));
        partitions.chain(catalog).collect()
    }

    fn tell_of_leaders(&mut self, node: NodeId, led: &[(PartitionId, Term)]) {
        let Some(peers) = self.peers.as_mut().filter(|_| !led.is_empty()) else { return };
        let partitions = led.iter().map(|(id, term)| proto::LedPartition {
            topic_id: id.topic.0,
            partition: id.partition,
            term: term.0,
        });
        // Whoever does not hear it is told when the connection is there again, or takes more.
        if !peers.tell(&mut self.core, node, OutFrame::push(&proto::Led { partitions: partitions.collect() })) {
            self.untold.insert(node);
        }
    }

    /// Tells of leaders where too much was on its way before.
    fn tell_the_untold(&mut self) {
        let Some(peers) = &self.peers else { return };
        let nodes: Vec<NodeId> = self.untold.extract_if(.., |node| peers.takes_more(*node)).collect();
        for node in nodes {
            let led = self.led_here();
            self.tell_of_leaders(node, &led);
        }
    }

    /// This shard leads a partition, or the catalog: everybody hears of it.
    pub(super) fn leads(&mut self, partition: PartitionId, term: Term) {
        let Some(peers) = &self.peers else { return };
        let reached: Vec<NodeId> = peers.reached().collect();
        reached.into_iter().for_each(|node| self.tell_of_leaders(node, &[(partition, term)]));
        self.leader_is(partition, term, self.core.node.node, true);
    }

    /// Takes note of a leader, and passes it on to the node's other shards if they have not heard of it.
    pub(super) fn leader_is(&mut self, partition: PartitionId, term: Term, node: NodeId, is_to_pass_on: bool) {
        if !self.leaders.heard(partition, term, node) {
            return;
        }
        if partition != CATALOG {
            self.new_leaders.insert(partition.topic);
        }
        let here = self.core.shard;
        for shard in (0..self.core.node.shards).map(ShardId).filter(|shard| *shard != here && is_to_pass_on) {
            self.send_mesh(shard, Message::LeaderIs { partition, term, node });
        }
    }

    /// Where clients have to go with requests for a partition, if not to this node.
    pub(super) fn leader_elsewhere(&mut self, connection: ConnectionId, partition: PartitionId) -> Option<Error> {
        self.peers.as_ref()?;
        let assignment = self.view.assignment(partition)?;
        let own = self.core.node.node;
        let leader = match assignment.replicas[..] {
            [sole] => Some(sole.node),
            _ => self.leaders.of(partition),
        };
        match leader {
            Some(node) if node == own => None,
            Some(node) => {
                let mut error =
                    Error::new(ErrorKind::NotLeader, format!("partition {partition} is led by node {node}"));
                error.details.leader_address = self.endpoints_of(connection, node).into_iter().next();
                Some(error)
            }
            // Its replica knows best.
            None if assignment.replica_on(own).is_some() => None,
            None => {
                let message = format!("partition {partition} has no leader at the moment; {IF_NOBODY_LEADS}");
                Some(Error::new(ErrorKind::LeaderUnknown, message))
            }
        }
    }

    /// Where the clients of a connection's listener reach a node.
    pub(super) fn endpoints_of(&mut self, connection: ConnectionId, node: NodeId) -> Vec<String> {
        let Some(listener) = self.sessions.get_mut(connection).map(|state| state.listener.clone()) else {
            return Vec::new();
        };
        let known = self.view.nodes.get(&node).and_then(|known| known.listeners.get(&*listener));
        known.cloned().unwrap_or_default()
    }

    // ── the controller ───────────────────────────────────────────────────────────────────────────────────────────

    /// Where the answer to another node's question goes.
    fn of_node(&self, by: ConnectionId, request_id: u64, op: u16) -> Origin {
        Origin {
            shard: self.core.shard,
            connection: by,
            is_node: true,
            is_look: op == Op::AskController.number(),
            request_id,
            op,
            charge: 0,
            publish: false,
            timed: None,
            subscription: None,
            has_waited: false,
            access_version: 0,
        }
    }

    /// Another node asks for a client of its own. What it may do was looked at there.
    fn asked(&mut self, by: ConnectionId, request_id: u64, ask: &proto::AskController) {
        let op = u16::try_from(ask.op).unwrap_or(u16::MAX);
        let origin = Origin { access_version: ask.access_version, ..self.of_node(by, request_id, op) };
        let result = ControllerRequest::from_peer(op, &ask.body).and_then(|request| match &self.controller {
            Some(_) => {
                self.handle_at_controller(origin, request);
                Ok(())
            }
            None => Err(Error::new(ErrorKind::InvalidRequest, "the controller is on shard 0")),
        });
        if let Err(error) = result {
            self.core.refuse(origin, &error);
        }
    }

    /// Whether a reply is for a node that asked, and not for a client of this one. It is passed on then.
    pub(super) fn answer_asker(
        &mut self,
        origin: Origin,
        frame: Option<OutFrame>,
    ) -> Option<(Origin, Option<OutFrame>)> {
        if !origin.is_node {
            return Some((origin, frame));
        }
        if let (Some(frame), Some(peers)) = (frame, &mut self.peers) {
            if origin.op == Op::CopyLog.number() {
                peers.give_piece(&mut self.core, origin, frame);
                return None;
            }
            // What it tells of is in the catalog up to here, if it tells of anything.
            let version = if origin.op == Op::InitProducer.number() { 0 } else { self.view.version };
            let payload = std::iter::once(frame.head).chain(frame.payload).collect();
            let answer = proto::AskControllerOk { version };
            let answer = OutFrame::new(FrameKind::Response, origin.request_id, &answer, payload);
            peers.answer(&mut self.core, origin.connection, answer);
        }
        None
    }

    /// A client's request for the controller, which is here or on another node.
    pub(super) fn at_controller(&mut self, origin: Origin, request: ControllerRequest) {
        let Some(controller) = &mut self.controller else { return };
        let leader = self.leaders.of(CATALOG).filter(|leader| *leader != self.core.node.node);
        match (leader, &mut self.peers) {
            (Some(leader), Some(peers)) if controller.leads_in().is_none() => {
                controller.ask(&mut self.core, peers, leader, origin, request);
            }
            _ => self.handle_at_controller(origin, request),
        }
    }

    /// This node, and those that are reached from here.
    pub(super) fn reached(&self) -> BTreeSet<NodeId> {
        self.peers.iter().flat_map(Peers::reached).chain([self.core.node.node]).collect()
    }

    /// The nodes of the cluster that are not among them.
    fn away(&self) -> BTreeSet<NodeId> {
        let reached = self.reached();
        self.view.nodes.keys().filter(|node| !reached.contains(node)).copied().collect()
    }

    /// Where a new partition would take no publishes, as far as this leader of the catalog knows: on nodes that are away, and on those whose
    /// disk is full, has failed or does not answer.
    fn of_no_use(&self) -> BTreeSet<NodeId> {
        let followers = self.core.host.followers(METADATA_GROUP).filter(|other| other.is_away || !other.would_lead);
        self.away().into_iter().chain(followers.map(|other| catalog_replica_parts(other.replica).0)).collect()
    }

    fn handle_at_controller(&mut self, origin: Origin, request: ControllerRequest) {
        let places = matches!(request, ControllerRequest::CreateTopic(_) | ControllerRequest::AddPartitions { .. });
        let away = if places { self.of_no_use() } else { self.away() };
        let reached = self.reached();
        // Its last words could be that it has the disk that is given up here.
        if let ControllerRequest::ReplaceNode(node) = request
            && (reached.contains(&node) || self.peers.as_ref().is_some_and(|peers| peers.may_hear(node)))
        {
            let message = format!(
                "node {node} is there, with what it had; stop it first if that is to be given up (a node that has lost something \
                 takes that in anew by itself)"
            );
            return self.core.refuse(origin, &Error::new(ErrorKind::InvalidRequest, message));
        }
        if let Some(controller) = &mut self.controller {
            // Nothing moves a replica later: whoever has seen all nodes there gets a topic that has them all.
            if places && controller.lacks_word_of_node() {
                let message = "a node is just joining the cluster, or coming back to it; try again soon";
                return self.core.refuse(origin, &Error::new(ErrorKind::Recovering, message));
            }
            controller.handle(&mut self.core, origin, request, away);
        }
    }

    /// What the catalog has to know of this node, and does not.
    fn registration(&self) -> Option<Command> {
        let node = &self.core.node;
        let settings = node.peers.as_ref().filter(|_| self.controller.is_some() && self.stopping.is_none())?;
        let known = self.view.nodes.get(&node.node);
        let start = settings.starts.first().copied().unwrap_or_default();
        let is_known = known.is_some_and(|known| {
            (known.disk, known.incarnation, known.start) == (settings.disk, node.incarnation, start)
                && (&known.listeners, &known.zone) == (&settings.listeners, &settings.zone)
        });
        (!is_known).then(|| Command::RegisterNode {
            node: node.node,
            disk: settings.disk,
            incarnation: node.incarnation,
            start,
            listeners: settings.listeners.clone(),
            zone: settings.zone.clone(),
            time: self.core.now.wall,
        })
    }

    /// When that is said again.
    pub(super) fn registration_deadline(&self) -> Option<MonoTime> {
        self.registration().map(|_| self.next_registration)
    }

    /// Says how this node is reached, until the catalog has it.
    fn say_how_it_is_reached(&mut self) {
        if self.core.now.mono < self.next_registration {
            return;
        }
        let Some(command) = self.registration() else { return };
        self.next_registration = self.core.now.mono.plus_ms(REGISTER_EVERY_MS);
        self.tell_controller(&command);
    }

    /// Tells the controller something of this node. Nobody waits for the answer: the catalog shows it.
    pub(super) fn tell_controller(&mut self, command: &Command) {
        let away = self.away();
        let (Some(controller), Some(peers)) = (&mut self.controller, &mut self.peers) else { return };
        match self.leaders.of(CATALOG).filter(|leader| *leader != self.core.node.node) {
            Some(leader) => {
                let ask = proto::AskController { op: 0, body: command.encode(), access_version: 0 };
                peers.tell(&mut self.core, leader, OutFrame::request(OF_NODE, &ask));
            }
            None => controller.take_of_node(&mut self.core, command, away),
        }
    }

    /// Tells the controller of a fence, wherever it is. What is lost is told again.
    pub(super) fn tell_controller_of_fence(&mut self, partition: PartitionId, fence: crate::partition::Fence) {
        let Some(controller) = &mut self.controller else {
            return self.send_mesh(METADATA_SHARD, Message::Fenced { partition, fence });
        };
        let leader = self.leaders.of(CATALOG).filter(|leader| *leader != self.core.node.node);
        match (leader, &mut self.peers) {
            (Some(leader), Some(peers)) => {
                let (topic_id, partition) = (partition.topic.0, partition.partition);
                let body = proto::Fenced { topic_id, partition, version: fence.version, offset: fence.offset.0 };
                peers.tell(&mut self.core, leader, OutFrame::push(&body));
            }
            _ => controller.fenced(partition, fence),
        }
    }
}

/// Messages in runs that each fit a frame, in order.
fn in_frames(envelopes: Vec<Envelope>) -> Vec<Vec<Envelope>> {
    let (mut frames, mut bytes) = (vec![Vec::new()], 0);
    for envelope in envelopes {
        let size = envelope.size();
        if bytes > 0 && bytes + size > REPLICATE_BYTES {
            frames.push(Vec::new());
            bytes = 0;
        }
        bytes += size;
        frames.last_mut().expect("there is always one").push(envelope);
    }
    frames
}

impl Peers {
    /// For a shard of a node that has peers.
    pub(super) fn of(core: &crate::core::Core, seed: u64) -> Option<Self> {
        let settings = core.node.peers.clone()?;
        Some(Self::new(core, &std::sync::Arc::new(settings), seed))
    }
}
