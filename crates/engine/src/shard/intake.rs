//! The start of a request's path: quotas, authentication and admission. A request that the view cannot admit may wait here
//! for a newer one.

use lockgate_catalog::view::CATALOG;
use lockgate_wire::proto::Ack;
use lockgate_wire::{Error, ErrorKind, Frame, FrameKind, Op, proto};

use super::{Core, amqp, deliveries, dispatch, node_inspection};
use crate::admission::{Admitted, Query};
use crate::api::mesh::Message;
use crate::api::secrets::{SecretResult, SecretToken};
use crate::api::{
    ControllerRequest, Incoming, Origin, Outcome, PartitionRequest, ReplyTo, Request, SessionKey, StreamRequest, native,
};
use crate::config::placement::METADATA_SHARD;
use crate::frontend;
use crate::metadata::{Queries, Refresh, reports_view, unchecked_change};
use crate::quota::{Context, Deferred, Quotas};
use crate::session::{Authenticator, Phase, admit, reconcile};

/// A shard's logins in progress, and its refreshes of the view.
#[derive(Default)]
pub(super) struct Intake {
    pub(super) authenticator: Authenticator,
    refresh: Refresh,
}

impl Intake {
    pub(super) fn frame(&mut self, core: &mut Core, key: SessionKey, frame: Frame) {
        if frontend::accepts(&mut core.outbox, &mut core.sessions, key, frame.kind, frame.op, frame.size()) {
            self.metered_request(core, key, native::decode_request(frame));
        }
    }

    pub(super) fn typed_request(&mut self, core: &mut Core, key: SessionKey, incoming: Incoming) {
        if frontend::accepts(
            &mut core.outbox,
            &mut core.sessions,
            key,
            FrameKind::Request,
            incoming.op,
            incoming.bytes as usize,
        ) {
            self.metered_request(core, key, incoming);
        }
    }

    fn metered_request(&mut self, core: &mut Core, key: SessionKey, incoming: Incoming) {
        if !core.quotas.is_active() || key.is_forwarded() {
            return self.request(core, key, incoming);
        }
        // A certificate or a SCRAM proof authenticates without Auth.
        let request = Some((incoming.op, incoming.request_id));
        if (incoming.op == Op::Auth.number()
            || core.with_quotas(|quotas, cx| quotas.admit_connection(cx, key, request)))
            && let Some(incoming) = core.with_quotas(|quotas, cx| quotas.request(cx, key, incoming))
        {
            self.request(core, key, incoming);
        }
    }

    pub(super) fn tick_quotas(&mut self, core: &mut Core) {
        if core.quotas.is_active() {
            let cx = Context { env: &mut core.env, outbox: &mut core.outbox, sessions: &mut core.sessions };
            core.quotas.tick(cx, &core.replicas, core.peers.as_mut());
        }
        while let Some((key, work)) = core.with_quotas(Quotas::release) {
            match work {
                Deferred::Request(incoming, stand_in) => {
                    // In this order, or a closing session would end in between.
                    self.request(core, key, incoming);
                    core.sessions.complete(&core.env, &mut core.outbox, stand_in, None);
                }
                Deferred::Delivery(delivery) => deliveries::deliver(core, key, delivery),
                Deferred::Slot(partition, subscription) => {
                    deliveries::delivery_taken(core, key, partition, subscription)
                }
            }
        }
    }

    /// Admits a request, charges its session, and dispatches it.
    fn request(&mut self, core: &mut Core, key: SessionKey, incoming: Incoming) {
        let Some(mut admission) = core.admission(key) else { return };
        let is_exempt = matches!(Op::from_number(incoming.op), Some(Op::Hello | Op::Auth | Op::Ping | Op::Close));
        let admitted = if admission.identity.unauthenticated_since().is_some() && !is_exempt {
            let error = admission.identity.authentication_error();
            core.outbox.metrics.requests.access_missing += 1;
            Err(error)
        } else {
            incoming
                .request
                .as_ref()
                .map_err(Error::clone)
                .and_then(|request| Ok((request, admit(&mut admission, request)?)))
        };
        let mut origin = self.origin(core, key, &incoming, admitted.as_ref().map(|(_, admitted)| admitted));
        core.sessions.charge(origin);
        if admitted.as_ref().is_ok_and(|(_, one)| reports_view(&core.sessions, origin, one)) {
            if self.refresh.may_start(&core.env) {
                return self.refresh_for(core, origin, incoming);
            }
            origin.may_be_stale = self.refresh.is_in_doubt(&core.env);
        }
        let Err(error) = admitted.and_then(|(request, admitted)| self.dispatch(core, origin, request, admitted)) else {
            return;
        };
        if self.refresh.is_needed(&core.env, &error) {
            return self.refresh_for(core, origin, incoming);
        }
        // It never reached a partition, and the subscription id may be another subscription's.
        let error = self.refresh.qualify(&core.env, error);
        core.outbox.reject(Origin { subscription: None, ..origin }, &error);
    }

    fn origin(
        &self,
        core: &Core,
        key: SessionKey,
        incoming: &Incoming,
        admitted: Result<&Admitted<'_>, &Error>,
    ) -> Origin {
        let mut origin = Origin::new(core.env.shard, ReplyTo::Session(key), incoming.request_id, incoming.op);
        (origin.publish, origin.access_version) = (crate::api::is_append(incoming.op), core.view.access.version);
        origin.first_shard = core.sessions.reference(&core.env, key).shard;
        origin.is_long_poll = matches!(&incoming.request, Ok(Request::Fetch(fetch)) if fetch.max_wait_ms > 0)
            && (key.is_forwarded() || core.sessions.get(key).is_some_and(|session| session.is_typed));
        origin.charge = match admitted {
            Ok(admitted) => incoming.bytes.saturating_add(admitted.response_bytes()),
            Err(error) if self.refresh.is_needed(&core.env, error) => incoming.bytes,
            Err(_) => 0,
        };
        match admitted {
            Ok(&Admitted::Partition(_, PartitionRequest::Stream(StreamRequest::Publish { ack, .. }))) => {
                origin.timed = Some((ack, core.env.now.mono));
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
        core: &mut Core,
        origin: Origin,
        request: &Request,
        admitted: Admitted<'_>,
    ) -> Result<(), Error> {
        if core.sessions.is_draining && admitted.is_new_work() {
            let message = "the broker is shutting down; connect to another broker or retry shortly";
            return Err(Error::new(ErrorKind::ShuttingDown, message));
        }
        let (env, outbox, raft, view, sessions, key) =
            (&core.env, &mut core.outbox, &core.raft, &*core.view, &mut core.sessions, origin.key());
        if !matches!(admitted, Admitted::Amqp(_)) {
            sessions.audit(view, origin, request);
        }
        match admitted {
            Admitted::Amqp(change) => amqp::change(core, origin, request, change),
            Admitted::AmqpReply => outbox.leader_rpc.relay(env.now.mono, origin, CATALOG, request.clone()),
            Admitted::Partition(partition, admitted) => {
                return dispatch::partition_request(core, origin, partition, request, admitted);
            }
            Admitted::Hello(hello) => sessions.hello(env, outbox, view, origin, hello),
            Admitted::Reconcile(listed) => return self.reconcile(core, origin, listed),
            Admitted::Secret(request) => {
                return self.authenticator.request(env, outbox, (sessions, &view.access), origin, request);
            }
            Admitted::Ping => sessions.respond(env, outbox, origin, proto::PingOk {}),
            Admitted::CheckTopic if origin.may_be_stale => return Err(unchecked_change()),
            Admitted::CheckTopic => sessions.respond(env, outbox, origin, proto::CheckTopicOk {}),
            Admitted::Close => sessions.close(env, outbox, origin),
            Admitted::Controller(request) => core.controller_request(origin, request),
            Admitted::Describe { name } => {
                for (gather, partition) in
                    core.router.describe(env, outbox, (view, core.peers.as_mut()), origin, &name)?
                {
                    let description = core.replicas.describe(env, raft, view, partition);
                    core.router.descriptions.add(outbox, gather, description);
                }
            }
            Admitted::Topology(topics) => {
                let Some(session) = sessions.get_mut(key) else { return Ok(()) };
                let mut topology = core.router.topology(env, outbox, view, session, topics)?;
                self.refresh.check_topology(env, &mut topology)?;
                core.router.awaited.observe(env, outbox, &session.client, &topology);
                sessions.respond(env, outbox, origin, topology);
            }
            Admitted::Inspect(request) => return node_inspection::start(core, origin, request),
            Admitted::Quotas { tenant } => {
                sessions.respond(env, outbox, origin, core.quotas.ledger.describe(env, tenant))
            }
            Admitted::CheckQuota(check) => {
                core.quotas.ledger.check(env, outbox, check)?;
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
                let (router, peers) = (&core.router, core.peers.as_ref());
                let queries =
                    Queries { env, view, router, peers, identity: &session.identity, listener: &session.listener };
                let response = queries.run(&query);
                sessions.respond(env, outbox, origin, response);
            }
            Admitted::Credit { subscription, bytes } => {
                let Some(session) = sessions.get(key) else { return Ok(()) };
                let partition = session.subscriptions.partition(subscription)?;
                if core.gateway.relays(key, partition, subscription) {
                    core.gateway.credit(key, partition, subscription, bytes);
                    outbox.done(origin);
                } else {
                    dispatch::serve(
                        core,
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
                dispatch::unsubscribe(core, origin, partition, subscription);
            }
        }
        Ok(())
    }

    fn reconcile(&mut self, core: &mut Core, origin: Origin, listed: &proto::Reconcile) -> Result<(), Error> {
        let key = origin.key();
        let Some(session) = core.sessions.get(key) else { return Ok(()) };
        if !session.subscriptions.is_unused() {
            let message = "Reconcile may be sent only once per connection, before the first Subscribe";
            return Err(Error::new(ErrorKind::InvalidRequest, message));
        }
        let remembered = session.remembered.clone();
        let Some(mut admission) = core.admission(key) else { return Ok(()) };
        let (mut response, continued) = reconcile(listed, remembered, &mut admission)?;
        self.refresh.check_reconcile(&core.env, &mut response)?;
        // Only now: after an error, the client may correct its list.
        if let Some(session) = core.sessions.get_mut(key) {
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
            dispatch::check_partitioning(core, key, one.partition.topic, entry.partitioning_version);
        }
        core.sessions.respond(&core.env, &mut core.outbox, origin, response);
        continued.into_iter().for_each(|one| dispatch::resubscribe(core, key, one));
        Ok(())
    }

    /// Retries a request after a refresh. The refresh carries its charge, and later requests wait behind it.
    fn refresh_for(&mut self, core: &mut Core, origin: Origin, incoming: Incoming) {
        let Some(session) = core.sessions.get_mut(origin.key()) else { return core.outbox.done(origin) };
        if session.refreshing.is_some() {
            let error =
                Error::new(ErrorKind::Recovering, "this connection is already waiting for a metadata refresh; retry");
            return core.outbox.reject(origin, &error);
        }
        session.refreshing = Some(Box::new(incoming));
        let origin = Origin { is_refresh: true, request_id: 1, timed: None, subscription: None, ..origin };
        core.controller_request(origin, ControllerRequest::Newest);
    }

    pub(super) fn refreshed(&mut self, core: &mut Core, origin: Origin, outcome: Option<&Outcome>) {
        let (key, succeeded) = (origin.key(), outcome.is_some_and(Result::is_ok));
        self.refresh.completed(core.env.now.mono, succeeded);
        // A refresh for failed logins has no charge.
        if origin.op == Op::Auth.number() {
            if succeeded {
                self.authenticator.refreshed(
                    &core.env,
                    &mut core.outbox,
                    (&mut core.sessions, &core.view.access),
                    origin.request_id,
                );
            }
            return;
        }
        match core.sessions.get_mut(key).and_then(|session| Some((session.refreshing.take()?, session.phase))) {
            Some((incoming, Phase::Open)) => {
                self.refresh.retrying = Some(succeeded);
                self.request(core, key, *incoming);
                self.refresh.retrying = None;
            }
            // It is closing, and waits for its responses.
            Some((incoming, _)) => {
                let error = Error::new(ErrorKind::Recovering, "the connection is closing; retry on another one");
                core.sessions.reject_uncharged(key, incoming.op, incoming.request_id, error);
            }
            None => {}
        }
        core.sessions.complete(&core.env, &mut core.outbox, origin, None);
    }

    pub(super) fn secret_done(&mut self, core: &mut Core, token: SecretToken, result: SecretResult) {
        let done = self.authenticator.job_done(
            &core.env,
            &mut core.outbox,
            (&mut core.sessions, &core.view.access),
            token,
            result,
        );
        let Some((origin, request)) = done else { return };
        // It must not wait: the permission that was just checked could be revoked meanwhile.
        if !can_reach_controller(core) {
            let message = "too many catalog requests are in flight; nothing was changed, retry shortly";
            return core.outbox.reject(origin, &Error::new(ErrorKind::Overloaded, message));
        }
        controller_request_now(core, origin, request);
    }

    pub(super) fn refresh_for_logins(&mut self, core: &mut Core) {
        if can_reach_controller(core)
            && !self.refresh.is_in_doubt(&core.env)
            && let Some(origin) = self.authenticator.next_refresh(core.env.now.mono)
        {
            controller_request_now(core, origin, ControllerRequest::Newest);
        }
    }
}

/// Bypasses the session's parked requests. The caller has checked that there is a slot.
fn controller_request_now(core: &mut Core, origin: Origin, request: ControllerRequest) {
    match core.metadata {
        Some(_) => core.controller_request(origin, request),
        None => core.router.mesh.send(&mut core.outbox, METADATA_SHARD, Message::Controller { origin, request }),
    }
}

fn can_reach_controller(core: &Core) -> bool {
    core.metadata.is_some() || core.router.mesh.has_slot(&core.env, METADATA_SHARD)
}
