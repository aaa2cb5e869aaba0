//! Frames from clients and from other shards, to whom they are for.

use lockgate_wire::proto;
use lockgate_wire::{
    ConnectionId, Error, ErrorKind, Frame, FrameKind, Op, OutFrame, PartitionId, ShardId, SubscriptionId,
};

use super::Shard;
use crate::controller::METADATA_SHARD;
use crate::mesh::{Message, Origin};
use crate::request::{ControllerRequest, PartitionRequest};
use crate::route::shard_of;
use crate::session::decode::{self, Door, Request};
use crate::session::speaker::Speaker;
use crate::session::{Connection, Phase};

impl Shard {
    /// A frame of a client.
    pub(super) fn frame(&mut self, connection: ConnectionId, frame: Frame) {
        let now = self.core.now;
        let Some(state) = self.sessions.get_mut(connection) else { return };
        state.received(now.mono);
        let greeting = match state.phase {
            Phase::Greeting => true,
            Phase::Open => false,
            Phase::Resuming | Phase::Closing(_) | Phase::Closed => return,
        };
        if frame.kind != FrameKind::Request {
            let error =
                Error::new(ErrorKind::BadFrame, "clients send requests only; the frame's kind says something else");
            return self.sessions.close_with(&mut self.core, connection, &error);
        }
        if greeting != (frame.op() == Some(Op::Hello)) {
            let text = if greeting { "the first frame of a connection is Hello" } else { "Hello comes once, first" };
            return self.sessions.close_with(&mut self.core, connection, &Error::new(ErrorKind::HelloRequired, text));
        }
        let is_let_in = state.speaker.unknown_since().is_none();
        let request = if is_let_in || matches!(frame.op(), Some(Op::Hello | Op::Auth | Op::Ping | Op::Close)) {
            let (view, node, speaker) = (&*self.view, &*self.core.node, &mut state.speaker);
            decode::request(&frame, &mut Door { view, node, speaker, time: now.wall })
        } else {
            self.core.metrics.access_missing += 1;
            Err(state.speaker.needed())
        };
        if let Some(topic) = request.as_ref().ok().and_then(Request::is_behind) {
            self.tell_of_partitions(connection, topic);
        }
        self.take(connection, &frame, request);
    }

    /// Charges the connection and hands the request on.
    fn take(&mut self, connection: ConnectionId, frame: &Frame, request: Result<Request, Error>) {
        let charge = match &request {
            Ok(request) => decode::charge(frame, request),
            Err(error) if self.has_to_look(error) => u32::try_from(frame.size()).unwrap_or(u32::MAX),
            Err(_) => 0,
        };
        let publish = frame.op() == Some(Op::Publish);
        let ack = match &request {
            Ok(Request::Partition(_, PartitionRequest::Publish { ack, .. })) => Some(*ack),
            _ => None,
        };
        let subscription = match &request {
            Ok(Request::Partition(_, PartitionRequest::Subscribe { subscription, .. }))
            | Ok(Request::Unsubscribe { subscription }) => Some(*subscription),
            _ => None,
        };
        let request_id = if ack == Some(proto::Ack::None) { 0 } else { frame.request_id };
        let timed = ack.map(|ack| (ack, self.core.now.mono));
        let (shard, op) = (self.core.shard, frame.op);
        let origin = Origin {
            shard,
            connection,
            is_node: false,
            is_look: false,
            request_id,
            op,
            charge,
            publish,
            timed,
            subscription,
            has_waited: false,
            access_version: self.view.access.version,
        };
        self.sessions.charge(&mut self.core, connection, charge, publish);
        let result = request.and_then(|request| {
            if self.sessions.is_stopping && is_new_work(&request) {
                let message = "the broker stops; it takes no new work, connect to another one or try again soon";
                return Err(Error::new(ErrorKind::ShuttingDown, message));
            }
            self.dispatch(origin, request)
        });
        if let Err(error) = result {
            if self.has_to_look(&error) {
                return self.look(origin, frame);
            }
            let error = self.as_far_as_known(error);
            // What was refused here never went to a partition: the id may be another one's.
            let origin = Origin { subscription: None, ..origin };
            self.core.refuse(origin, &error);
        }
    }

    fn dispatch(&mut self, origin: Origin, request: Request) -> Result<(), Error> {
        match request {
            Request::Hello(hello) => self.hello(origin, &hello),
            Request::Reconcile(asked) => self.reconcile(origin, &asked)?,
            Request::Secret(request) => self.secret_request(origin, request)?,
            Request::ListPrincipals { kind, after, limit } => {
                let body = self.list_principals(kind, &after, limit);
                self.sessions.respond(&mut self.core, origin, &body);
            }
            Request::Ping => self.sessions.respond(&mut self.core, origin, &proto::PingOk {}),
            Request::Close => {
                let state = self.sessions.get_mut(origin.connection);
                if let Some((session, _)) = state.and_then(Connection::release) {
                    self.session_ended(session, origin.connection, None);
                }
                self.sessions.close(&mut self.core, origin);
            }
            Request::Topology(topics) => {
                let mut body = self.topology(origin.connection, &topics)?;
                self.look_for_topics(&mut body)?;
                self.sessions.respond(&mut self.core, origin, &body);
            }
            Request::ListTopics { after, limit } => {
                let body = self.list_topics(origin.connection, &after, limit);
                self.sessions.respond(&mut self.core, origin, &body);
            }
            Request::Describe { name } => self.describe(origin, &name)?,
            Request::ListSettings => {
                let body = crate::settings::list(&self.core.own, &self.view.settings);
                self.sessions.respond(&mut self.core, origin, &body);
            }
            Request::ListNodes => {
                let body = self.list_nodes(origin.connection);
                self.sessions.respond(&mut self.core, origin, &body);
            }
            Request::ListReplicas { node, after, limit } => {
                let body = self.list_replicas(origin.connection, node, after, limit);
                self.sessions.respond(&mut self.core, origin, &body);
            }
            Request::Controller(request) => self.ask_controller(origin, request),
            Request::Partition(partition, request) => {
                if let PartitionRequest::Subscribe { subscription, .. } = &request {
                    self.register(origin, *subscription, partition)?;
                }
                self.ask_partition(origin, partition, request);
            }
            Request::Credit { subscription, bytes } => {
                let partition = self.subscribed(origin.connection, subscription)?;
                self.ask_partition(origin, partition, PartitionRequest::Credit { subscription, bytes });
            }
            Request::Unsubscribe { subscription } => self.unsubscribe(origin, subscription)?,
        }
        Ok(())
    }

    fn hello(&mut self, origin: Origin, hello: &proto::Hello) {
        // A Hello that is refused ends the connection: there is nothing to go on with.
        if let Err(error) = self.sessions.greet(&self.core, origin, hello) {
            self.core.refuse(origin, &error);
            self.pass_on_replies();
            return self.sessions.close_with(&mut self.core, origin.connection, &error);
        }
        if !self.needs_authentication()
            && let Some(connection) = self.sessions.get_mut(origin.connection)
        {
            connection.let_in(Speaker::anybody());
        }
        self.find_session(origin, hello.resume.as_ref());
    }

    fn unsubscribe(&mut self, origin: Origin, subscription: SubscriptionId) -> Result<(), Error> {
        self.subscribed(origin.connection, subscription)?;
        if let Some(partition) = self.sessions.unsubscribe(&mut self.core, origin.connection, subscription) {
            if let Some(connection) = self.sessions.get_mut(origin.connection) {
                connection.unsettled.push(subscription);
            }
            self.ask_partition(origin, partition, PartitionRequest::Unsubscribe { subscription });
        }
        Ok(())
    }

    fn subscribed(&mut self, connection: ConnectionId, subscription: SubscriptionId) -> Result<PartitionId, Error> {
        let partition = self.sessions.get_mut(connection).and_then(|c| c.subscriptions.get(&subscription).copied());
        partition.ok_or_else(|| {
            Error::new(
                ErrorKind::SubscriptionNotFound,
                format!("the session has no subscription {subscription}; it may have ended"),
            )
        })
    }

    fn register(&mut self, origin: Origin, subscription: SubscriptionId, partition: PartitionId) -> Result<(), Error> {
        let superseded = self.sessions.subscribe(&mut self.core, origin.connection, subscription, partition)?;
        if let Some(old) = superseded {
            let request = PartitionRequest::Unsubscribe { subscription: old };
            let silent =
                Origin { request_id: 0, charge: 0, publish: false, timed: None, subscription: Some(old), ..origin };
            self.sessions.charge(&mut self.core, origin.connection, 0, false);
            self.ask_partition(silent, partition, request);
        }
        Ok(())
    }

    pub(super) fn ask_controller(&mut self, origin: Origin, request: ControllerRequest) {
        match &mut self.controller {
            Some(_) => self.at_controller(origin, request),
            None => self.request_mesh(METADATA_SHARD, Message::Controller { origin, request }, origin.connection),
        }
    }

    fn ask_partition(&mut self, origin: Origin, partition: PartitionId, request: PartitionRequest) {
        let is_of_reader = matches!(request, PartitionRequest::Credit { .. } | PartitionRequest::Unsubscribe { .. });
        if !is_of_reader && let Some(error) = self.leader_elsewhere(origin.connection, partition) {
            return self.core.refuse(origin, &error);
        }
        let shard = shard_of(partition, self.core.node.shards);
        if shard == self.core.shard {
            self.at_partition(origin, partition, request);
        } else {
            self.request_mesh(shard, Message::Partition { origin, partition, request }, origin.connection);
        }
    }

    pub(super) fn at_partition(&mut self, origin: Origin, id: PartitionId, request: PartitionRequest) {
        let Some(partition) = self.partitions.get_mut(&id) else {
            let error = self.not_here(id);
            return self.core.refuse(origin, &error);
        };
        let is_publish = matches!(request, PartitionRequest::Publish { .. });
        partition.handle(&mut self.core, origin, request);
        let round = match is_publish {
            // Most come during a write. With many partitions each would be asked in this round, to propose nothing.
            true if partition.waits_for_journal(&self.core) => &mut self.until_written,
            true => &mut self.publishing,
            false => &mut self.dirty,
        };
        round.insert(id);
    }

    /// Whether a request to another shard need not wait.
    pub(super) fn has_slot(&self, to: ShardId) -> bool {
        let slot = usize::from(to.0);
        self.slots[slot] < self.core.node.limits.mesh_requests && self.parked[slot].is_empty()
    }

    /// Sends a request to another shard if there is a slot; else it waits with its connection, which is not read.
    fn request_mesh(&mut self, to: ShardId, message: Message, connection: ConnectionId) {
        let slot = usize::from(to.0);
        if self.has_slot(to) {
            self.slots[slot] += 1;
            return self.send_mesh(to, message);
        }
        match self.sessions.get_mut(connection) {
            Some(state) if state.parked.is_none() => {
                state.parked = Some((to, message));
                self.parked[slot].push_back(connection);
            }
            // The second frame of a superseding subscription: one beyond the bound, once per connection.
            _ => {
                self.slots[slot] += 1;
                self.send_mesh(to, message);
            }
        }
    }

    /// A slot is free: the connection that has waited longest goes on.
    fn free_slot(&mut self, shard: ShardId) {
        let slot = usize::from(shard.0);
        self.slots[slot] -= 1;
        while self.slots[slot] < self.core.node.limits.mesh_requests
            && let Some(connection) = self.parked[slot].pop_front()
        {
            if let Some((to, message)) = self.sessions.get_mut(connection).and_then(|state| state.parked.take()) {
                self.slots[slot] += 1;
                self.send_mesh(to, message);
            }
        }
    }

    /// A frame of another shard.
    pub(super) fn mesh(&mut self, from: ShardId, message: Message) {
        match message {
            Message::Partition { origin, partition, request } => {
                if shard_of(partition, self.core.node.shards) != self.core.shard {
                    self.core.metrics.mesh_misrouted += 1;
                    self.bug("a frame of the mesh is for a partition of another shard");
                }
                self.at_partition(origin, partition, request);
            }
            Message::Controller { origin, request } => self.ask_controller(origin, request),
            Message::Answer { origin, frame } if origin.is_node => {
                self.answer_asker(origin, frame);
            }
            Message::Answer { origin, frame } => {
                if !origin.has_waited {
                    self.free_slot(from);
                }
                self.answered(origin, frame);
            }
            Message::Waits => self.free_slot(from),
            Message::Deliver { connection, subscription, frame } => self.deliver(connection, subscription, frame),
            Message::DeliveryTaken { partition, connection, subscription } => {
                self.with_partition(partition, |partition, _| partition.delivery_taken(from, connection, subscription));
            }
            Message::SubscriptionEnded { connection, subscription, frame } => {
                self.sessions.ended(&mut self.core, connection, subscription, frame);
            }
            Message::ConnectionGone { connection } => {
                self.gone.insert((from, connection));
            }
            Message::SessionWanted { session, by } => self.session_wanted(session, by),
            Message::SessionGiven { session, to, subscriptions } => self.session_given(session, to, subscriptions),
            Message::SessionCalled { session, connection } => self.session_called(session, connection),
            Message::SessionReleased { session, connection, subscriptions } => {
                self.session_released(session, (from, connection), subscriptions);
            }
            Message::GoOn { connection, go_on } => self.go_on(from, connection, go_on),
            Message::AccessChanged(changes) => self.access_changed_at(from, &changes),
            Message::ViewTaken { version } => {
                if let Some(controller) = &mut self.controller {
                    controller.view_taken(usize::from(from.0), version);
                }
            }
            Message::OfNode(command) => self.tell_controller(&command),
            Message::Fenced { partition, fence } => self.tell_controller_of_fence(partition, fence),
            Message::Replicas { from, envelopes } => self.replicas(from, envelopes),
            Message::Lagging { from, partition, replica } => {
                self.with_partition(partition, |partition, core| partition.lags(core, from, replica));
            }
            Message::LeaderIs { partition, term, node } => self.leader_is(partition, term, node, false),
            Message::DescribeFor { by, request_id, partition } => {
                let description = self.describe_partition(partition);
                self.send_mesh(from, Message::DescribedFor { by, request_id, description });
            }
            Message::DescribedFor { by, request_id, description } => {
                let description = Some(description);
                self.answer_peer(by, OutFrame::response(request_id, &proto::DescribePartitionOk { description }));
            }
            Message::Describe { gather, partition } => {
                let description = self.describe_partition(partition);
                self.send_mesh(from, Message::Described { gather, description });
            }
            Message::Described { gather, description } => self.described(gather, description),
        }
    }

    pub(super) fn deliver(&mut self, connection: ConnectionId, subscription: SubscriptionId, frame: OutFrame) {
        if let Some(partition) = self.sessions.end_at_too_large(&mut self.core, connection, subscription, &frame) {
            let origin = Origin {
                shard: self.core.shard,
                connection,
                is_node: false,
                is_look: false,
                request_id: 0,
                op: Op::Unsubscribe.number(),
                charge: 0,
                publish: false,
                timed: None,
                subscription: Some(subscription),
                has_waited: false,
                access_version: 0,
            };
            self.sessions.charge(&mut self.core, connection, 0, false);
            return self.ask_partition(origin, partition, PartitionRequest::Unsubscribe { subscription });
        }
        if let Some((partition, subscription)) = self.sessions.deliver(&mut self.core, connection, subscription, frame)
        {
            self.delivery_taken(partition, connection, subscription);
        }
    }

    /// A subscription's slot is free: its partition may deliver the next.
    pub(super) fn delivery_taken(
        &mut self,
        partition: PartitionId,
        connection: ConnectionId,
        subscription: SubscriptionId,
    ) {
        let (here, shard) = (self.core.shard, shard_of(partition, self.core.node.shards));
        if shard == here {
            self.with_partition(partition, |partition, _| partition.delivery_taken(here, connection, subscription));
        } else {
            self.send_mesh(shard, Message::DeliveryTaken { partition, connection, subscription });
        }
    }

    pub(super) fn connection_gone(&mut self, connection: ConnectionId) {
        let Some(state) = self.sessions.get_mut(connection) else { return };
        let (released, was_let_in) = (state.release(), state.was_let_in);
        self.core.metrics.subscriptions -= state.subscriptions.len() as u64;
        if let Some((to, message)) = state.parked.take() {
            self.parked[usize::from(to.0)].retain(|parked| *parked != connection);
            if let Message::Partition { origin, .. } | Message::Controller { origin, .. } = message {
                self.sessions.answered(&mut self.core, origin, None);
            }
        }
        self.sessions.gone(&mut self.core, connection);
        // No partition has heard of who was never let in. All of them are asked for the others.
        if was_let_in {
            let here = self.core.shard;
            self.gone.insert((here, connection));
            for shard in (0..self.core.node.shards).map(ShardId).filter(|shard| *shard != here) {
                self.send_mesh(shard, Message::ConnectionGone { connection });
            }
        }
        if let Some((session, subscriptions)) = released {
            // Who never said who speaks leaves nothing to come back to, and takes no room from others' sessions.
            let subscriptions = Some(subscriptions).filter(|known| was_let_in || !known.is_empty());
            self.session_ended(session, connection, subscriptions);
        }
    }

    /// Ends what connections that are gone have at partitions. At once for all that went since the last round: thousands may break together,
    /// and every partition is asked.
    pub(super) fn forget_gone(&mut self) {
        let gone = std::mem::take(&mut self.gone);
        if gone.is_empty() {
            return;
        }
        self.core.metrics.partitions_looked_after += self.partitions.len() as u64;
        self.partitions.for_each(|partition| partition.connections_gone(&mut self.core, &gone));
    }
}

/// What a stopping broker refuses. Ends and questions are still answered, and cursors committed: a reader that was told
/// of the stop leaves its place.
fn is_new_work(request: &Request) -> bool {
    match request {
        Request::Hello(_) | Request::Reconcile(_) | Request::Controller(_) | Request::Secret(_) => true,
        Request::Partition(_, request) => matches!(
            request,
            PartitionRequest::Publish { .. } | PartitionRequest::Subscribe { .. } | PartitionRequest::Fetch { .. }
        ),
        _ => false,
    }
}
