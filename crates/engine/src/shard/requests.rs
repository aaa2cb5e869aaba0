//! The path of a request: frontend, admission, routing, then a replica, the gateway or the controller.

use lockgate_catalog::view::CATALOG;
use lockgate_wire::proto::start_position::At;
use lockgate_wire::proto::{self, Ack};
use lockgate_wire::{Error, ErrorKind, Frame, FrameKind, NodeId, Op, PartitionId, SubscriptionId, TopicId};

use super::Shard;
use crate::admission::{Admission, Admitted, Query, Source};
use crate::api::mesh::Message;
use crate::api::{
    Closed, ControllerRequest, Departure, Incoming, Origin, Outcome, PartitionRequest, Properties, ReplyTo, Request,
    Response, SessionKey, SessionRef, StreamRequest, native,
};
use crate::config::placement::METADATA_SHARD;
use crate::frontend;
use crate::gateway::LaneKey;
use crate::metadata::{Queries, reports_view, unchecked_change};
use crate::quota::{Context, Deferred, Quotas};
use crate::routing::{Requester, Route};
use crate::session::{Continued, Phase, admit, reconcile};

impl Shard {
    pub(super) fn frame(&mut self, key: SessionKey, frame: Frame) {
        if frontend::accepts(&mut self.outbox, &mut self.sessions, key, frame.kind, frame.op, frame.size()) {
            self.metered_request(key, native::decode_request(frame));
        }
    }

    pub(super) fn typed_request(&mut self, key: SessionKey, incoming: Incoming) {
        if frontend::accepts(
            &mut self.outbox,
            &mut self.sessions,
            key,
            FrameKind::Request,
            incoming.op,
            incoming.bytes as usize,
        ) {
            self.metered_request(key, incoming);
        }
    }

    /// Accepts the queued frames of forwarded sessions that admit requests again.
    pub(super) fn drain_tunnels(&mut self) {
        for key in self.frontend.tunnels.backlog() {
            while let Some(frame) = self.frontend.tunnels.next_frame(&self.env, &self.sessions, key) {
                self.frame(key, frame);
                self.settle();
            }
        }
    }

    fn admission(&mut self, key: SessionKey) -> Option<Admission<'_>> {
        let (view, node, time) = (&*self.view, &*self.env.node, self.env.now.wall);
        let session = self.sessions.get_mut(key)?;
        let plain = if session.is_typed { Source::Frontend } else { Source::Client };
        let direct = if session.routes_publishes { Source::Router } else { plain };
        let source = if key.is_forwarded() { Source::Gateway } else { direct };
        let connection =
            (!key.is_forwarded()).then(|| self.env.connection_address(SessionRef { shard: session.first_shard, key }));
        Some(Admission { view, node, identity: &mut session.identity, source, connection, time })
    }

    /// Admits a request, charges its session, and dispatches it.
    fn request(&mut self, key: SessionKey, incoming: Incoming) {
        let Some(mut admission) = self.admission(key) else { return };
        let is_exempt = matches!(Op::from_number(incoming.op), Some(Op::Hello | Op::Auth | Op::Ping | Op::Close));
        let admitted = if admission.identity.unauthenticated_since().is_some() && !is_exempt {
            let error = admission.identity.authentication_error();
            self.outbox.metrics.access_missing += 1;
            Err(error)
        } else {
            incoming
                .request
                .as_ref()
                .map_err(Error::clone)
                .and_then(|request| Ok((request, admit(&mut admission, request)?)))
        };
        let mut origin = self.origin(key, &incoming, admitted.as_ref().map(|(_, admitted)| admitted));
        self.sessions.charge(origin);
        if admitted.as_ref().is_ok_and(|(_, one)| reports_view(&self.sessions, origin, one)) {
            if self.refresh.may_start(&self.env) {
                return self.refresh_for(origin, incoming);
            }
            origin.may_be_stale = self.refresh.is_in_doubt(&self.env);
        }
        let Err(error) = admitted.and_then(|(request, admitted)| self.dispatch(origin, request, admitted)) else {
            return;
        };
        if self.refresh.is_needed(&self.env, &error) {
            return self.refresh_for(origin, incoming);
        }
        // It never reached a partition, and the subscription id may be another subscription's.
        let error = self.refresh.qualify(&self.env, error);
        self.outbox.reject(Origin { subscription: None, ..origin }, &error);
    }

    fn origin(&self, key: SessionKey, incoming: &Incoming, admitted: Result<&Admitted<'_>, &Error>) -> Origin {
        let mut origin = Origin::new(self.env.shard, ReplyTo::Session(key), incoming.request_id, incoming.op);
        (origin.publish, origin.access_version) = (crate::api::is_append(incoming.op), self.view.access.version);
        origin.first_shard = self.sessions.reference(&self.env, key).shard;
        origin.is_long_poll = matches!(&incoming.request, Ok(Request::Fetch(fetch)) if fetch.max_wait_ms > 0)
            && (key.is_forwarded() || self.sessions.get(key).is_some_and(|session| session.is_typed));
        origin.charge = match admitted {
            Ok(admitted) => incoming.bytes.saturating_add(admitted.response_bytes()),
            Err(error) if self.refresh.is_needed(&self.env, error) => incoming.bytes,
            Err(_) => 0,
        };
        match admitted {
            Ok(&Admitted::Partition(_, PartitionRequest::Stream(StreamRequest::Publish { ack, .. }))) => {
                origin.timed = Some((ack, self.env.now.mono));
                // A gateway needs the response for its flow control.
                if ack == Ack::None && !key.is_forwarded() {
                    origin.request_id = 0;
                }
            }
            Ok(Admitted::Partition(_, request)) => origin.subscription = request.subscribes().map(|(id, _)| id),
            Ok(&Admitted::Unsubscribe { subscription }) => origin.subscription = Some(subscription),
            _ => {}
        }
        origin
    }

    fn dispatch(&mut self, origin: Origin, request: &Request, admitted: Admitted<'_>) -> Result<(), Error> {
        if self.sessions.is_draining && admitted.is_new_work() {
            let message = "the broker is shutting down; connect to another broker or retry shortly";
            return Err(Error::new(ErrorKind::ShuttingDown, message));
        }
        let (env, outbox, raft, view, sessions, key) =
            (&self.env, &mut self.outbox, &self.raft, &*self.view, &mut self.sessions, origin.key());
        if !matches!(admitted, Admitted::Amqp(_)) {
            sessions.audit(view, origin, request);
        }
        match admitted {
            Admitted::Amqp(change) => self.change_amqp(origin, request, change),
            Admitted::AmqpReply => outbox.leader_rpc.relay(env.now.mono, origin, CATALOG, request.clone()),
            Admitted::Partition(partition, admitted) => {
                return self.partition_request(origin, partition, request, admitted);
            }
            Admitted::Hello(hello) => sessions.hello(env, outbox, view, origin, hello),
            Admitted::Reconcile(listed) => return self.reconcile(origin, listed),
            Admitted::Secret(request) => {
                return self.authenticator.request(env, outbox, (sessions, &view.access), origin, request);
            }
            Admitted::Ping => sessions.respond(env, outbox, origin, proto::PingOk {}),
            Admitted::CheckTopic if origin.may_be_stale => return Err(unchecked_change()),
            Admitted::CheckTopic => sessions.respond(env, outbox, origin, proto::CheckTopicOk {}),
            Admitted::Close => sessions.close(env, outbox, origin),
            Admitted::Controller(request) => self.controller_request(origin, request),
            Admitted::Describe { name } => {
                for (gather, partition) in
                    self.router.describe(env, outbox, (view, self.peers.as_mut()), origin, &name)?
                {
                    let description = self.replicas.describe(env, raft, view, partition);
                    self.router.descriptions.add(outbox, gather, description);
                }
            }
            Admitted::Topology(topics) => {
                let Some(session) = sessions.get_mut(key) else { return Ok(()) };
                let mut topology = self.router.topology(env, outbox, view, session, topics)?;
                self.refresh.check_topology(env, &mut topology)?;
                self.router.awaited.observe(env, outbox, &session.client, &topology);
                sessions.respond(env, outbox, origin, topology);
            }
            Admitted::Inspect(request) => return self.inspect(origin, request),
            Admitted::Quotas { tenant } => {
                sessions.respond(env, outbox, origin, self.quotas.ledger.describe(env, tenant))
            }
            Admitted::CheckQuota(check) => {
                self.quotas.ledger.check(env, outbox, check)?;
                sessions.respond(env, outbox, origin, proto::CheckQuotaOk {});
            }
            Admitted::Query(query) => {
                let Some(session) = sessions.get(key) else { return Ok(()) };
                // This is how the HTTP API checks the routing lease.
                if session.routes_publishes
                    && matches!(query, Query::Amqp(_))
                    && env.routing_lease_end() <= env.now.mono
                {
                    return Err(Error::new(ErrorKind::Recovering, "this broker may lack recent bindings; retry"));
                }
                let (router, peers) = (&self.router, self.peers.as_ref());
                let queries =
                    Queries { env, view, router, peers, identity: &session.identity, listener: &session.listener };
                let response = queries.run(&query);
                sessions.respond(env, outbox, origin, response);
            }
            Admitted::Credit { subscription, bytes } => {
                let Some(session) = sessions.get(key) else { return Ok(()) };
                let partition = session.subscriptions.partition(subscription)?;
                if self.gateway.relays(key, partition, subscription) {
                    self.gateway.credit(key, partition, subscription, bytes);
                    outbox.done(origin);
                } else {
                    self.serve(
                        origin,
                        partition,
                        PartitionRequest::Stream(StreamRequest::Credit { subscription, bytes }),
                    );
                }
            }
            Admitted::Unsubscribe { subscription } => {
                let Some(session) = sessions.get_mut(key) else { return Ok(()) };
                let partition = session.subscriptions.partition(subscription)?;
                session.subscriptions.remove(subscription);
                session.subscriptions.unsettle(subscription);
                self.unsubscribe(origin, partition, subscription);
            }
        }
        Ok(())
    }

    fn partition_request(
        &mut self,
        origin: Origin,
        partition: PartitionId,
        request: &Request,
        admitted: PartitionRequest,
    ) -> Result<(), Error> {
        match request {
            Request::Publish(body, _) => {
                self.check_partitioning(origin.key(), partition.topic, body.partitioning_version)
            }
            Request::Fetch(body) => self.sessions.track_fetch(origin, body.offset),
            // Version 0 accepts any.
            Request::Subscribe(body) if body.partitioning_version > 0 => {
                self.check_partitioning(origin.key(), partition.topic, body.partitioning_version);
            }
            _ => {}
        }
        if let Some(subscription) = admitted.subscribes()
            && let Some(superseded) = self.sessions.subscribe(&self.env, origin.key(), subscription, partition)?
        {
            self.unsubscribe_silently(origin.key(), partition, superseded);
        }
        if let (Request::Subscribe(body), Some((id, _))) = (request, admitted.subscribes()) {
            // The response sets the position.
            self.sessions.track_position(origin.key(), id, 0, !body.filter.is_empty());
        }
        let purpose = match admitted.is_stream_read() {
            true => Purpose::StreamRead,
            false => Purpose::Other { must_forward: Properties::must_forward(request, partition) },
        };
        match self.route(origin.key(), partition, purpose) {
            Ok(Destination::Replica) => self.serve(origin, partition, admitted),
            Ok(Destination::Follower { is_streaming }) => {
                self.serve(origin, partition, admitted.for_follower(is_streaming))
            }
            Ok(Destination::Gateway { follower }) => {
                self.gateway.submit(&self.env, origin, LaneKey { partition, follower }, request.clone());
            }
            Err(error) => self.outbox.reject(origin, &error),
        }
        Ok(())
    }

    /// Sends the topic's partitions to a client that uses an older partitioning.
    fn check_partitioning(&mut self, key: SessionKey, topic: TopicId, version: u32) {
        if self.view.topic(topic).is_some_and(|topic| version < topic.partitioning_version) {
            self.router.push_partitions(&self.env, &mut self.sessions, key, topic);
        }
    }

    fn route(&mut self, key: SessionKey, partition: PartitionId, purpose: Purpose) -> Result<Destination, Error> {
        let Some(session) = self.peers.as_ref().and_then(|_| self.sessions.get_mut(key)) else {
            return Ok(Destination::Replica);
        };
        session.uses_partitions = true;
        // A read sees only what is committed, so it need not keep its place among the session's other requests.
        if purpose == Purpose::StreamRead
            && let Some(node) = self.router.follower_for(&self.env, partition, key, session)
        {
            let own = Destination::Follower { is_streaming: session.client.is_streaming };
            return Ok(if node == self.env.node.node { own } else { Destination::Gateway { follower: Some(node) } });
        }
        if self.gateway.is_busy(key, partition) {
            return Ok(Destination::Gateway { follower: None });
        }
        let must_forward = purpose == Purpose::Other { must_forward: true };
        match self.router.route(&self.view, partition, Requester::new(key, session, must_forward)) {
            Route::Local => Ok(Destination::Replica),
            Route::Gateway(_) => Ok(Destination::Gateway { follower: None }),
            Route::ForwardingDisabled(owner) => {
                Err(self.router.forwarding_disabled(&self.env, &mut self.outbox, partition, owner))
            }
            Route::Reject(error) => Err(error),
        }
    }

    /// Hands a request to this node's replica, on whichever shard it is.
    fn serve(&mut self, origin: Origin, partition: PartitionId, mut request: PartitionRequest) {
        if let Some(heartbeat) = request.heartbeat_mut() {
            heartbeat.host = self.sessions.get(origin.key()).map(|session| session.client.host()).unwrap_or_default();
        }
        let shard = self.outbox.locations.of(partition);
        let is_behind_parked = self.sessions.get_mut(origin.key()).is_some_and(|session| {
            self.relocation.sessions.count(&self.env, origin.key(), session, shard);
            session
                .parked
                .iter()
                .any(|(_, one)| matches!(one, Message::Partition { partition: id, .. } if *id == partition))
        });
        if self.outbox.is_local(partition) && !is_behind_parked {
            return self.replicas.handle(&self.env, &mut self.outbox, &mut self.raft, origin, partition, request);
        }
        let message = Message::Partition { origin, partition, request };
        self.router.mesh.request(&self.env, &mut self.outbox, &mut self.sessions, origin.key(), shard, message);
    }

    /// Runs the gateway, and serves the requests whose partitions have moved here while they waited.
    pub(super) fn forward(&mut self) {
        for (origin, request) in self.with_gateway(|gateway, cx| gateway.run(cx)) {
            self.admit_and_serve(origin, &request, std::convert::identity);
        }
    }

    fn admit_and_serve(&mut self, origin: Origin, request: &Request, adapt: fn(PartitionRequest) -> PartitionRequest) {
        match self.admission(origin.key()).map(|mut admission| admit(&mut admission, request)) {
            Some(Ok(Admitted::Partition(partition, request))) => self.serve(origin, partition, adapt(request)),
            Some(Err(error)) => self.outbox.reject(origin, &error),
            _ => self.outbox.done(origin),
        }
    }

    fn unsubscribe(&mut self, origin: Origin, partition: PartitionId, subscription: SubscriptionId) {
        if !self.gateway.relays(origin.key(), partition, subscription) {
            return self.serve(
                origin,
                partition,
                PartitionRequest::Stream(StreamRequest::Unsubscribe { subscription }),
            );
        }
        self.with_gateway(|gateway, cx| {
            gateway.unsubscribe(cx, origin.key(), partition, subscription, Departure::Closed)
        });
        self.outbox.respond(origin, proto::UnsubscribeOk {});
    }

    /// Ends a subscription that its session has already removed.
    pub(super) fn unsubscribe_silently(
        &mut self,
        key: SessionKey,
        partition: PartitionId,
        subscription: SubscriptionId,
    ) {
        let origin =
            Origin::internal(self.env.shard, self.sessions.reference(&self.env, key), Op::Unsubscribe, subscription);
        self.sessions.charge(origin);
        self.unsubscribe(origin, partition, subscription);
    }

    fn reconcile(&mut self, origin: Origin, listed: &proto::Reconcile) -> Result<(), Error> {
        let key = origin.key();
        let Some(session) = self.sessions.get(key) else { return Ok(()) };
        if !session.subscriptions.is_unused() {
            let message = "Reconcile may be sent only once per connection, before the first Subscribe";
            return Err(Error::new(ErrorKind::InvalidRequest, message));
        }
        let remembered = session.remembered.clone();
        let Some(mut admission) = self.admission(key) else { return Ok(()) };
        let (mut response, continued) = reconcile(listed, remembered, &mut admission)?;
        self.refresh.check_reconcile(&self.env, &mut response)?;
        // Only now: after an error, the client may correct its list.
        if let Some(session) = self.sessions.get_mut(key) {
            session.remembered.clear();
            continued.iter().for_each(|(one, entry)| {
                session.subscriptions.insert(
                    one.subscription,
                    one.partition,
                    entry.work.as_ref().map(|work| work.group.as_str()),
                )
            });
        }
        for (one, entry) in continued.iter().filter(|(_, entry)| entry.partitioning_version > 0) {
            self.check_partitioning(key, one.partition.topic, entry.partitioning_version);
        }
        self.sessions.respond(&self.env, &mut self.outbox, origin, response);
        continued.into_iter().for_each(|one| self.resubscribe(key, one));
        Ok(())
    }

    fn resubscribe(&mut self, key: SessionKey, (resubscribe, entry): Continued<'_>) {
        let (session, partition, subscription) =
            (self.sessions.reference(&self.env, key), resubscribe.partition, resubscribe.subscription);
        self.sessions.track_position(key, subscription, entry.next_offset, !entry.filter.is_empty());
        let purpose = if entry.work.is_none() { Purpose::StreamRead } else { Purpose::Other { must_forward: false } };
        match self.route(key, partition, purpose) {
            Ok(Destination::Replica) if entry.work.is_none() => {
                self.notify_shard_of(partition, Message::Resubscribe { session, resubscribe });
            }
            Ok(destination) => {
                let request = Request::Subscribe(proto::Subscribe {
                    subscription_id: subscription.0,
                    topic_id: entry.topic_id,
                    partition: entry.partition,
                    start: Some(proto::StartPosition { at: Some(At::Offset(entry.next_offset)) }),
                    credit_bytes: entry.credit_bytes,
                    partitioning_version: 0,
                    filter: entry.filter.clone(),
                    work: entry.work.clone(),
                });
                let origin = Origin::internal(self.env.shard, session, Op::Subscribe, subscription);
                self.sessions.charge(origin);
                self.sessions.get_mut(key).into_iter().for_each(|session| session.subscriptions.unsettle(subscription));
                match destination {
                    Destination::Gateway { follower } => {
                        self.gateway.submit(&self.env, origin, LaneKey { partition, follower }, request);
                    }
                    Destination::Replica => self.admit_and_serve(origin, &request, std::convert::identity),
                    Destination::Follower { .. } => {
                        self.admit_and_serve(origin, &request, |read| read.for_follower(false))
                    }
                }
            }
            Err(error) => self.sessions.end_subscription(key, Closed::by(subscription, &error)),
        }
    }

    pub(super) fn controller_request(&mut self, origin: Origin, request: ControllerRequest) {
        if self.metadata.is_some() {
            return self.with_metadata(|metadata, cx| metadata.request(cx, origin, request));
        }
        let message = Message::Controller { origin, request };
        self.router.mesh.request(
            &self.env,
            &mut self.outbox,
            &mut self.sessions,
            origin.key(),
            METADATA_SHARD,
            message,
        );
    }

    // ── metadata refresh ─────────────────────────────────────────────────────────────────────────────────────────

    /// Retries a request after a refresh. The refresh carries its charge, and later requests wait behind it.
    fn refresh_for(&mut self, origin: Origin, incoming: Incoming) {
        let Some(session) = self.sessions.get_mut(origin.key()) else { return self.outbox.done(origin) };
        if session.refreshing.is_some() {
            let error =
                Error::new(ErrorKind::Recovering, "this connection is already waiting for a metadata refresh; retry");
            return self.outbox.reject(origin, &error);
        }
        session.refreshing = Some(Box::new(incoming));
        let origin = Origin { is_refresh: true, request_id: 1, timed: None, subscription: None, ..origin };
        self.controller_request(origin, ControllerRequest::Newest);
    }

    pub(super) fn refreshed(&mut self, origin: Origin, outcome: Option<&Outcome>) {
        let (key, succeeded) = (origin.key(), outcome.is_some_and(Result::is_ok));
        self.refresh.completed(self.env.now.mono, succeeded);
        // A refresh for failed logins has no charge.
        if origin.op == Op::Auth.number() {
            if succeeded {
                self.authenticator.refreshed(
                    &self.env,
                    &mut self.outbox,
                    (&mut self.sessions, &self.view.access),
                    origin.request_id,
                );
            }
            return;
        }
        match self.sessions.get_mut(key).and_then(|session| Some((session.refreshing.take()?, session.phase))) {
            Some((incoming, Phase::Open)) => {
                self.refresh.retrying = Some(succeeded);
                self.request(key, *incoming);
                self.refresh.retrying = None;
            }
            // It is closing, and waits for its responses.
            Some((incoming, _)) => {
                let error = Error::new(ErrorKind::Recovering, "the connection is closing; retry on another one");
                self.sessions.reject_uncharged(key, incoming.op, incoming.request_id, error);
            }
            None => {}
        }
        self.sessions.complete(&self.env, &mut self.outbox, origin, None);
    }

    // ── quotas ───────────────────────────────────────────────────────────────────────────────────────────────────────

    pub(super) fn with_quotas<T>(&mut self, act: impl FnOnce(&mut Quotas, Context<'_>) -> T) -> T {
        act(&mut self.quotas, Context { env: &mut self.env, outbox: &mut self.outbox, sessions: &mut self.sessions })
    }

    fn metered_request(&mut self, key: SessionKey, incoming: Incoming) {
        if !self.quotas.is_active() || key.is_forwarded() {
            return self.request(key, incoming);
        }
        // A certificate or a SCRAM proof authenticates without Auth.
        let request = Some((incoming.op, incoming.request_id));
        if (incoming.op == Op::Auth.number()
            || self.with_quotas(|quotas, cx| quotas.admit_connection(cx, key, request)))
            && let Some(incoming) = self.with_quotas(|quotas, cx| quotas.request(cx, key, incoming))
        {
            self.request(key, incoming);
        }
    }

    pub(super) fn metered_response(&mut self, origin: Origin, outcome: Option<Outcome>) {
        self.with_quotas(|quotas, cx| match &outcome {
            Some(Ok(Response::Auth(_))) => {
                quotas.admit_connection(cx, origin.key(), Some((origin.op, origin.request_id)));
            }
            outcome => quotas.responded(cx, origin, outcome.as_ref()),
        });
        self.sessions.complete(&self.env, &mut self.outbox, origin, outcome);
    }

    /// Passes on a subscription's delivery or free slot, now or once its tenant's read rate allows it.
    pub(super) fn pace(&mut self, key: SessionKey, subscription: SubscriptionId, work: Deferred) {
        let session = if self.quotas.is_active() { self.sessions.get(key) } else { None };
        let partition = session.and_then(|session| session.subscriptions.partition(subscription).ok());
        let ready = match partition.filter(|partition| !self.gateway.relays(key, *partition, subscription)) {
            Some(partition) => self.with_quotas(|quotas, cx| quotas.pace(cx, key, (partition, subscription), work)),
            None => Some(work),
        };
        ready.into_iter().for_each(|work| self.proceed(key, work));
    }

    pub(super) fn tick_quotas(&mut self) {
        if self.quotas.is_active() {
            let cx = Context { env: &mut self.env, outbox: &mut self.outbox, sessions: &mut self.sessions };
            self.quotas.tick(cx, &self.replicas, self.peers.as_mut());
        }
        while let Some((key, work)) = self.with_quotas(Quotas::release) {
            self.proceed(key, work);
        }
    }

    fn proceed(&mut self, key: SessionKey, work: Deferred) {
        match work {
            Deferred::Request(incoming, stand_in) => {
                // In this order, or a closing session would end in between.
                self.request(key, incoming);
                self.sessions.complete(&self.env, &mut self.outbox, stand_in, None);
            }
            Deferred::Delivery(delivery) => self.deliver(key, delivery),
            Deferred::Slot(partition, subscription) => self.delivery_taken(key, partition, subscription),
        }
    }
}

/// The component that gets a request for a partition.
enum Destination {
    Replica,
    /// This node's replica, although it does not lead.
    Follower {
        is_streaming: bool,
    },
    /// It forwards the request to this follower, or else to the leader.
    Gateway {
        follower: Option<NodeId>,
    },
}

/// What routing depends on in a request.
#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    /// A Fetch, or a Subscribe without a work group.
    StreamRead,
    Other {
        must_forward: bool,
    },
}
