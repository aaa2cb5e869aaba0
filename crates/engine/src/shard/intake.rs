//! The start of a request's path: quotas, authentication and admission. A request that the view cannot admit may wait here
//! for a newer one.

use lockgate_catalog::view::CATALOG;
use lockgate_engine_base::admission::{Admitted, Query};
use lockgate_engine_base::api::mesh::Message;
use lockgate_engine_base::api::secrets::{SecretResult, SecretToken};
use lockgate_engine_base::api::{
    ControllerRequest, Incoming, Origin, Outcome, PartitionRequest, ReplyTo, Request, SessionKey, StreamRequest, native,
};
use lockgate_engine_base::config::placement::METADATA_SHARD;
use lockgate_engine_base::runtime::Env;
use lockgate_engine_metadata::{Metadata, Queries, Refresh, reports_view, unchecked_change};
use lockgate_engine_session::frontend;
use lockgate_engine_session::session::{Authenticator, Phase, Sessions};
use lockgate_wire::proto::Ack;
use lockgate_wire::{Error, ErrorKind, Frame, FrameKind, Op, proto};

use super::deliveries::Deliveries;
use super::dispatch::{self, Dispatch, admission};
use super::node_inspection::{NodeInspections, Requester};
use super::{amqp, catalog, deliveries};
use crate::admit::{admit, reconcile};
use crate::quota::{self, Deferred, Quotas};

/// The requests that wait in this shard itself: for a login, for a newer view, or for the parts of an inspection.
#[derive(Default)]
pub(super) struct Intake {
    pub(super) authenticator: Authenticator,
    refresh: Refresh,
    pub(super) inspections: NodeInspections,
}

/// Everything that a request can be for: a partition, the quotas, or the catalog.
pub(super) struct Context<'a> {
    pub(super) dispatch: Dispatch<'a>,
    pub(super) quotas: &'a mut Quotas,
    /// On shard 0 only.
    pub(super) metadata: Option<&'a mut Metadata>,
}

impl Context<'_> {
    fn with_quotas<T>(&mut self, act: impl FnOnce(&mut Quotas, quota::Context<'_>) -> T) -> T {
        let Dispatch { env, outbox, sessions, .. } = &mut self.dispatch;
        act(self.quotas, quota::Context { env, outbox, sessions })
    }

    pub(super) fn controller_request(&mut self, origin: Origin, request: ControllerRequest) {
        let Dispatch { env, outbox, raft, sessions, router, peers, .. } = &mut self.dispatch;
        if let Some(metadata) = &mut self.metadata {
            let cx = &mut catalog::context(env, outbox, raft, peers.as_deref_mut(), router);
            return metadata.request(cx, origin, request);
        }
        let message = Message::Controller { origin, request };
        router.mesh.request(env, outbox, sessions, origin.key(), METADATA_SHARD, message);
    }

    /// Bypasses the session's parked requests. The caller has checked that there is a slot.
    fn controller_request_now(&mut self, origin: Origin, request: ControllerRequest) {
        if self.metadata.is_some() {
            return self.controller_request(origin, request);
        }
        self.dispatch.router.mesh.send(self.dispatch.outbox, METADATA_SHARD, Message::Controller { origin, request });
    }

    fn can_reach_controller(&self) -> bool {
        self.metadata.is_some() || self.dispatch.router.mesh.has_slot(self.dispatch.env, METADATA_SHARD)
    }
}

impl Intake {
    pub(super) fn frame(&mut self, cx: &mut Context<'_>, key: SessionKey, frame: Frame) {
        if frontend::accepts(cx.dispatch.outbox, cx.dispatch.sessions, key, frame.kind, frame.op, frame.size()) {
            self.metered_request(cx, key, native::decode_request(frame));
        }
    }

    pub(super) fn typed_request(&mut self, cx: &mut Context<'_>, key: SessionKey, incoming: Incoming) {
        if frontend::accepts(
            cx.dispatch.outbox,
            cx.dispatch.sessions,
            key,
            FrameKind::Request,
            incoming.op,
            incoming.bytes as usize,
        ) {
            self.metered_request(cx, key, incoming);
        }
    }

    fn metered_request(&mut self, cx: &mut Context<'_>, key: SessionKey, incoming: Incoming) {
        if !cx.quotas.is_active() || key.is_forwarded() {
            return self.request(cx, key, incoming);
        }
        // A certificate or a SCRAM proof authenticates without Auth.
        let request = Some((incoming.op, incoming.request_id));
        if (incoming.op == Op::Auth.number() || cx.with_quotas(|quotas, cx| quotas.admit_connection(cx, key, request)))
            && let Some(incoming) = cx.with_quotas(|quotas, cx| quotas.request(cx, key, incoming))
        {
            self.request(cx, key, incoming);
        }
    }

    /// Continues the work that has waited for a quota.
    pub(super) fn release_deferred(&mut self, cx: &mut Context<'_>) {
        while let Some((key, work)) = cx.with_quotas(Quotas::release) {
            match work {
                Deferred::Request(incoming, stand_in) => {
                    // In this order, or a closing session would end in between.
                    self.request(cx, key, incoming);
                    cx.dispatch.sessions.complete(cx.dispatch.env, cx.dispatch.outbox, stand_in, None);
                }
                Deferred::Delivery(delivery) => {
                    Deliveries { dispatch: cx.dispatch.reborrow(), quotas: cx.quotas }.deliver(key, delivery)
                }
                Deferred::Slot(partition, subscription) => {
                    deliveries::delivery_taken(&mut cx.dispatch, key, partition, subscription)
                }
            }
        }
    }

    /// Admits a request, charges its session, and dispatches it.
    fn request(&mut self, cx: &mut Context<'_>, key: SessionKey, incoming: Incoming) {
        let Some(mut admission) = admission(cx.dispatch.env, cx.dispatch.sessions, key) else { return };
        let is_exempt = || matches!(Op::from_number(incoming.op), Some(Op::Hello | Op::Auth | Op::Ping | Op::Close));
        let admitted = match &incoming.request {
            _ if admission.identity.unauthenticated_since().is_some() && !is_exempt() => {
                cx.dispatch.outbox.metrics.requests.access_missing += 1;
                Err(admission.identity.authentication_error())
            }
            Ok(request) => admit(&mut admission, request),
            Err(error) => Err(error.clone()),
        };
        let mut origin = self.origin(cx.dispatch.env, cx.dispatch.sessions, key, &incoming, admitted.as_ref());
        cx.dispatch.sessions.charge(origin);
        if admitted.as_ref().is_ok_and(|one| reports_view(cx.dispatch.sessions, origin, one)) {
            if self.refresh.may_start(cx.dispatch.env) {
                return self.refresh_for(cx, origin, incoming);
            }
            origin.may_be_stale = self.refresh.is_in_doubt(cx.dispatch.env);
        }
        let error = match admitted {
            Ok(admitted) => {
                let request = incoming.request.as_ref().expect("it was admitted");
                let Err(error) = self.dispatch(cx, origin, request, admitted) else { return };
                error
            }
            Err(error) => error,
        };
        if self.refresh.is_needed(cx.dispatch.env, &error) {
            return self.refresh_for(cx, origin, incoming);
        }
        // It never reached a partition, and the subscription id may be another subscription's.
        let error = self.refresh.qualify(cx.dispatch.env, error);
        cx.dispatch.outbox.reject(Origin { subscription: None, ..origin }, &error);
    }

    fn origin(
        &self,
        env: &Env,
        sessions: &Sessions,
        key: SessionKey,
        incoming: &Incoming,
        admitted: Result<&Admitted<'_>, &Error>,
    ) -> Origin {
        let mut origin = Origin::new(env.shard, ReplyTo::Session(key), incoming.request_id, incoming.op);
        (origin.publish, origin.access_version) =
            (lockgate_engine_base::api::is_append(incoming.op), env.view.access.version);
        origin.first_shard = sessions.reference(env, key).shard;
        origin.is_long_poll = matches!(&incoming.request, Ok(Request::Fetch(fetch)) if fetch.max_wait_ms > 0)
            && (key.is_forwarded() || sessions.get(key).is_some_and(|session| session.is_typed));
        origin.charge = match admitted {
            Ok(admitted) => incoming.bytes.saturating_add(admitted.response_bytes()),
            Err(error) if self.refresh.is_needed(env, error) => incoming.bytes,
            Err(_) => 0,
        };
        match admitted {
            Ok(&Admitted::Partition(_, PartitionRequest::Stream(StreamRequest::Publish { ack, .. }))) => {
                origin.timed = Some((ack, env.now.mono));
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

    fn dispatch(
        &mut self,
        cx: &mut Context<'_>,
        origin: Origin,
        request: &Request,
        admitted: Admitted<'_>,
    ) -> Result<(), Error> {
        if cx.dispatch.sessions.is_draining && admitted.is_new_work() {
            let message = "the broker is shutting down; connect to another broker or retry shortly";
            return Err(Error::new(ErrorKind::ShuttingDown, message));
        }
        let Dispatch { env, outbox, raft, sessions, router, peers, replicas, gateway, .. } = &mut cx.dispatch;
        let view = &*env.view;
        let key = origin.key();
        if !matches!(admitted, Admitted::Amqp(_)) {
            sessions.audit(env, origin, request);
        }
        match admitted {
            Admitted::Amqp(change) => {
                if let Some(request) = amqp::change(env, outbox, sessions, origin, request, change) {
                    cx.controller_request(origin, request);
                }
            }
            Admitted::AmqpReply => outbox.leader_rpc.relay(env.now.mono, origin, CATALOG, request.clone()),
            Admitted::Partition(partition, admitted) => {
                return dispatch::partition_request(&mut cx.dispatch, origin, partition, request, admitted);
            }
            Admitted::Hello(hello) => sessions.hello(env, outbox, view, origin, hello),
            Admitted::Reconcile(listed) => return self.reconcile(cx, origin, listed),
            Admitted::Secret(request) => {
                return self.authenticator.request(env, outbox, (sessions, &view.access), origin, request);
            }
            Admitted::Ping => sessions.respond(env, outbox, origin, proto::PingOk {}),
            Admitted::CheckTopic if origin.may_be_stale => return Err(unchecked_change()),
            Admitted::CheckTopic => sessions.respond(env, outbox, origin, proto::CheckTopicOk {}),
            Admitted::Close => sessions.close(env, outbox, origin),
            Admitted::Controller(request) => cx.controller_request(origin, request),
            Admitted::Describe { name } => {
                for (gather, partition) in router.describe(env, outbox, (view, peers.as_deref_mut()), origin, &name)? {
                    let description = replicas.describe(env, raft, view, partition);
                    router.descriptions.add(outbox, gather, description);
                }
            }
            Admitted::Topology(topics) => {
                let Some(session) = sessions.get_mut(key) else { return Ok(()) };
                let mut topology = router.topology(env, outbox, view, session, topics)?;
                self.refresh.check_topology(env, &mut topology)?;
                router.awaited.observe(env, outbox, &session.client, &topology);
                sessions.respond(env, outbox, origin, topology);
            }
            Admitted::Inspect(request) => {
                return self.inspections.start(
                    env,
                    outbox,
                    peers.as_deref_mut(),
                    Requester::of(sessions, origin),
                    &request,
                );
            }
            Admitted::Quotas(request) => {
                sessions.respond(env, outbox, origin, cx.quotas.ledger.describe(env, peers.as_deref(), request));
            }
            Admitted::CheckQuota(check) => {
                cx.quotas.check(quota::Context { env, outbox, sessions }, key, check)?;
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
                let peers = peers.as_deref();
                let queries =
                    Queries { env, view, router, peers, identity: &session.identity, listener: &session.listener };
                let response = queries.run(&query);
                sessions.respond(env, outbox, origin, response);
            }
            Admitted::Credit { subscription, bytes } => {
                let Some(session) = sessions.get(key) else { return Ok(()) };
                let partition = session.subscriptions.partition(subscription)?;
                if gateway.relays(key, partition, subscription) {
                    gateway.credit(key, partition, subscription, bytes);
                    outbox.done(origin);
                } else {
                    dispatch::serve(
                        &mut cx.dispatch,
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
                dispatch::unsubscribe(&mut cx.dispatch, origin, partition, subscription);
            }
        }
        Ok(())
    }

    fn reconcile(&mut self, cx: &mut Context<'_>, origin: Origin, listed: &proto::Reconcile) -> Result<(), Error> {
        let key = origin.key();
        let Some(session) = cx.dispatch.sessions.get(key) else { return Ok(()) };
        if !session.subscriptions.is_unused() {
            let message = "Reconcile may be sent only once per connection, before the first Subscribe";
            return Err(Error::new(ErrorKind::InvalidRequest, message));
        }
        let remembered = session.remembered.clone();
        let Some(mut admission) = admission(cx.dispatch.env, cx.dispatch.sessions, key) else { return Ok(()) };
        let (mut response, continued) = reconcile(listed, remembered, &mut admission)?;
        self.refresh.check_reconcile(cx.dispatch.env, &mut response)?;
        // Only now: after an error, the client may correct its list.
        if let Some(session) = cx.dispatch.sessions.get_mut(key) {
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
            dispatch::check_partitioning(&mut cx.dispatch, key, one.partition.topic, entry.partitioning_version);
        }
        cx.dispatch.sessions.respond(cx.dispatch.env, cx.dispatch.outbox, origin, response);
        continued.into_iter().for_each(|one| dispatch::resubscribe(&mut cx.dispatch, key, one));
        Ok(())
    }

    /// Retries a request after a refresh. The refresh carries its charge, and later requests wait behind it.
    fn refresh_for(&mut self, cx: &mut Context<'_>, origin: Origin, incoming: Incoming) {
        let Some(session) = cx.dispatch.sessions.get_mut(origin.key()) else { return cx.dispatch.outbox.done(origin) };
        if session.refreshing.is_some() {
            let error =
                Error::new(ErrorKind::Recovering, "this connection is already waiting for a metadata refresh; retry");
            return cx.dispatch.outbox.reject(origin, &error);
        }
        session.refreshing = Some(Box::new(incoming));
        let origin = Origin { is_refresh: true, request_id: 1, timed: None, subscription: None, ..origin };
        cx.controller_request(origin, ControllerRequest::Newest);
    }

    pub(super) fn refreshed(&mut self, cx: &mut Context<'_>, origin: Origin, outcome: Option<&Outcome>) {
        let key = origin.key();
        let succeeded = outcome.is_some_and(Result::is_ok);
        self.refresh.completed(cx.dispatch.env.now.mono, succeeded);
        // A refresh for failed logins has no charge.
        if origin.op == Op::Auth.number() {
            if succeeded {
                self.authenticator.refreshed(
                    cx.dispatch.env,
                    cx.dispatch.outbox,
                    (cx.dispatch.sessions, &cx.dispatch.env.view.access),
                    origin.request_id,
                );
            }
            return;
        }
        match cx.dispatch.sessions.get_mut(key).and_then(|session| Some((session.refreshing.take()?, session.phase))) {
            Some((incoming, Phase::Open)) => {
                self.refresh.retrying = Some(succeeded);
                self.request(cx, key, *incoming);
                self.refresh.retrying = None;
            }
            // It is closing, and waits for its responses.
            Some((incoming, _)) => {
                let error = Error::new(ErrorKind::Recovering, "the connection is closing; retry on another one");
                cx.dispatch.sessions.reject_uncharged(key, incoming.op, incoming.request_id, error);
            }
            None => {}
        }
        cx.dispatch.sessions.complete(cx.dispatch.env, cx.dispatch.outbox, origin, None);
    }

    pub(super) fn secret_done(&mut self, cx: &mut Context<'_>, token: SecretToken, result: SecretResult) {
        let done = self.authenticator.job_done(
            cx.dispatch.env,
            cx.dispatch.outbox,
            (cx.dispatch.sessions, &cx.dispatch.env.view.access),
            token,
            result,
        );
        let Some((origin, request)) = done else { return };
        // It must not wait: the permission that was just checked could be revoked meanwhile.
        if !cx.can_reach_controller() {
            let message = "too many catalog requests are in flight; nothing was changed, retry shortly";
            return cx.dispatch.outbox.reject(origin, &Error::new(ErrorKind::Overloaded, message));
        }
        cx.controller_request_now(origin, request);
    }

    pub(super) fn refresh_for_logins(&mut self, cx: &mut Context<'_>) {
        if cx.can_reach_controller()
            && !self.refresh.is_in_doubt(cx.dispatch.env)
            && let Some(origin) = self.authenticator.next_refresh(cx.dispatch.env.now.mono)
        {
            cx.controller_request_now(origin, ControllerRequest::Newest);
        }
    }
}
