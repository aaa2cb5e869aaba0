//! Runs the backup [`Coordinator`] while this node leads the catalog, and serves the operator's backup requests.

use std::collections::BTreeMap;

use lockgate_backup::step::{Report, StepRequest};
use lockgate_backup::{Completion, Coordinator, Effect, Inputs, UniqueIds, store};
use lockgate_catalog::features::BACKUPS;
use lockgate_catalog::view::{CATALOG, ClusterView};
use lockgate_engine_base::api::metrics::BackupMetrics;
use lockgate_engine_base::api::output::{Level, ObjectToken};
use lockgate_engine_base::api::{Origin, Outcome, ReplyTo, Response};
use lockgate_engine_base::config::limits::{NAMED_MAX, SLOW_OBJECT_MS};
use lockgate_engine_base::runtime::{Env, ObjectOwner, Ticket};
use lockgate_wire::{Error, ErrorKind, MonoTime, Op, Term, proto};
use prost::Message;

use super::Context;
use super::controller::Controller;

/// Holds the backup coordinator, which exists only on the catalog's leader.
#[derive(Default)]
pub struct Backups {
    running: Option<Running>,
}

/// The coordinator of one term, with its effects in flight.
struct Running {
    term: Term,
    coordinator: Coordinator,
    /// With the time at which each was sent.
    objects: BTreeMap<ObjectToken, (lockgate_backup::Ticket, MonoTime)>,
    steps: BTreeMap<Ticket, lockgate_backup::Ticket>,
    proposals: BTreeMap<Ticket, lockgate_backup::Ticket>,
}

impl Backups {
    /// The term in which a coordinator may run.
    fn term(env: &Env, controller: &Controller) -> Option<Term> {
        let is_usable = env.view.is_initialised() && env.has_features(BACKUPS) && !env.node.is_source_view(&env.view);
        controller.leads_in().filter(|_| is_usable && !env.is_draining)
    }

    #[inline]
    fn is_needed(env: &Env) -> bool {
        env.node.limits.backup.has_store || env.view.backups.running_restore().is_some()
    }

    /// Ends the coordinator of an earlier term, and starts one if it is needed.
    fn follow(&mut self, cx: &Context<'_>, controller: &mut Controller, is_needed: bool) -> Option<&mut Running> {
        if self.running.is_none() && !is_needed {
            return None;
        }
        let env = cx.env;
        let term = Self::term(cx.env, controller);
        self.running.take_if(|running| Some(running.term) != term);
        if let Some(term) = term.filter(|_| is_needed && self.running.is_none()) {
            let cluster = u128::from_le_bytes(env.view.cluster_id.0);
            let seed = [env.node.incarnation, cluster as u64, env.node.node.0.into(), term.0, env.now.wall.0 as u64];
            let coordinator = Coordinator::new(env.node.limits.backup, UniqueIds::new(&seed), inputs(cx, controller));
            let (objects, steps, proposals) = Default::default();
            self.running = Some(Running { term, coordinator, objects, steps, proposals });
        }
        self.running.as_mut()
    }

    #[inline]
    pub(super) fn tick(&mut self, cx: &mut Context<'_>, controller: &mut Controller) {
        if self.running.is_some() || Self::is_needed(cx.env) {
            self.run(cx, controller);
        }
    }

    fn run(&mut self, cx: &mut Context<'_>, controller: &mut Controller) {
        let env = cx.env;
        let version = controller.catalog().version();
        let Some(running) = self.follow(cx, controller, Self::is_needed(env)) else { return };
        if running.coordinator.deadline(env.now.mono, version).is_none_or(|at| at > env.now.mono) {
            return;
        }
        for (ticket, effect) in running.coordinator.poll(inputs(cx, controller)) {
            match effect {
                Effect::Store(request) => {
                    running.objects.insert(cx.outbox.object(ObjectOwner::Coordinator, request), (ticket, env.now.mono));
                }
                Effect::Step(id, step) => {
                    let step = StepRequest { step: Some(step) }.encode_to_vec().into();
                    let request = proto::ArchivePartition { topic_id: id.topic.0, partition: id.partition, step };
                    running
                        .steps
                        .insert(cx.outbox.leader_rpc.send(env.now.mono, (CATALOG, id), request.into()), ticket);
                }
                Effect::Propose(command) => {
                    let rpc = cx.outbox.leader_rpc.expect(env.now.mono, CATALOG);
                    running.proposals.insert(rpc, ticket);
                    let origin = Origin::new(env.shard, ReplyTo::LeaderRpc, rpc.0, Op::Backup.number());
                    let planned = Ok((Some(command), proto::BackupOk::default().into()));
                    controller.execute(env, cx.outbox, cx.raft, origin, planned);
                }
            }
        }
        running.coordinator.take_logs().into_iter().for_each(|line| cx.outbox.log(Level::Info, line));
    }

    pub fn object_done(&mut self, token: ObjectToken, outcome: store::Outcome) {
        if let Some(running) = &mut self.running
            && let Some((ticket, _)) = running.objects.remove(&token)
        {
            running.coordinator.complete(ticket, Completion::Store(outcome));
        }
    }

    pub fn rpc_done(&mut self, rpc: Ticket, outcome: Outcome) {
        let Some(Running { coordinator, steps, proposals, .. }) = &mut self.running else { return };
        if let Some(ticket) = steps.remove(&rpc) {
            let report = outcome.and_then(|response| match response {
                Response::ArchivePartition(body) => Report::decode(&body.report[..]).map_err(|_| unexpected()),
                _ => Err(unexpected()),
            });
            coordinator.complete(ticket, Completion::Step(report));
        } else if let Some(ticket) = proposals.remove(&rpc) {
            coordinator.complete(ticket, Completion::Proposed(outcome.map(drop)));
        }
    }

    pub(super) fn handle(
        &mut self,
        cx: &mut Context<'_>,
        controller: &mut Controller,
        origin: Origin,
        request: proto::Backup,
    ) {
        let env = cx.env;
        if request.action() == proto::BackupAction::Status {
            let mut status = self.status(env, &leading_view(cx, controller));
            let outdated = "this status may be outdated, because the node cannot reach the catalog leader";
            status.notices.extend(controller.leads_in().is_none().then(|| outdated.into()));
            let status = Some(status);
            return cx.outbox.respond(origin, proto::BackupOk { is_done: true, status, ..Default::default() });
        }
        let starting =
            || Error::new(ErrorKind::Recovering, "the catalog leader is starting or stopping; retry shortly");
        let result = controller.check_requester(origin).and_then(|()| {
            self.follow(cx, controller, true).ok_or_else(starting)?.coordinator.request(env.now.mono, request)
        });
        let status = Some(self.status(env, &leading_view(cx, controller)));
        let planned = result.map(|response| (None, proto::BackupOk { status, ..response }.into()));
        controller.execute(env, cx.outbox, cx.raft, origin, planned);
    }

    fn status(&self, env: &Env, view: &ClusterView) -> proto::BackupStatus {
        let mut status = lockgate_backup::status(view, &env.node.limits.backup, env.now.wall, env.uptime_ms());
        if let Some(Running { coordinator, objects, .. }) = &self.running {
            coordinator.complete_status(&mut status);
            let waited_ms = objects.values().next().map_or(0, |(_, sent)| env.now.mono.ms_since(*sent));
            if status.error.is_empty() && waited_ms >= SLOW_OBJECT_MS {
                status.error = format!("a request to the object store has not finished in {} s", waited_ms / 1_000);
            }
        }
        status
    }

    /// `None` for a cluster that has never used backups.
    pub(super) fn describe(&self, env: &Env, view: &ClusterView) -> Option<proto::BackupStatus> {
        Some(self.status(env, view)).filter(|status| *status != proto::BackupStatus::default())
    }

    pub(super) fn gauge(&self, env: &Env, metrics: &mut BackupMetrics) {
        let proto::BackupStatus { is_enabled, age_ms, is_overdue, held, .. } = self.status(env, &env.view);
        let losses = env.view.archive().and_then(|archive| archive.losses.as_ref());
        let lost_objects = losses.map_or(0, |losses| losses.objects.len() as u64);
        *metrics = BackupMetrics { lost_objects, is_enabled, age_ms, is_overdue, held_topics: held.into(), ..*metrics };
    }

    pub fn impairments(&self, env: &Env) -> Vec<(proto::Severity, String)> {
        let status = self.status(env, &env.view);
        let mut warnings = Vec::new();
        let cause = if status.error.is_empty() { "see `lockgate backup status`" } else { &status.error };
        match status.age_ms {
            Some(ms) if status.is_overdue => {
                warnings.push(format!("the last complete backup is {} s old: {cause}", ms / 1_000))
            }
            None if status.is_overdue => warnings.push(format!("no backup has completed: {cause}")),
            _ => {}
        }
        let failing = status.restore.filter(|restore| !restore.error.is_empty());
        warnings.extend(
            failing.map(|restore| format!("the restore of point {} is held up: {}", restore.point, restore.error)),
        );
        let held = (status.held > 0).then(|| {
            let count = status.held;
let names = status.held_topics[..status.held_topics.len().min(NAMED_MAX)].join(", ");
            format!("retention is on hold for restored or cloned topics ({count} in all: {names}); end that with `lockgate backup release`")
        });
        let warnings = warnings.into_iter().map(|message| (proto::Severity::Warning, message));
        warnings
            .chain(held.into_iter().chain(status.notices).map(|message| (proto::Severity::Notice, message)))
            .collect()
    }

    /// Why the coordinator cannot use the store.
    pub fn store_error(&self) -> Option<String> {
        self.running.as_ref()?.coordinator.store_error()
    }

    #[inline]
    pub(super) fn deadline(&self, env: &Env, controller: &Controller) -> Option<MonoTime> {
        match self.running.as_ref().filter(|running| Some(running.term) == Self::term(env, controller)) {
            Some(running) => running.coordinator.deadline(env.now.mono, controller.catalog().version()),
            None => (Self::is_needed(env) && Self::term(env, controller).is_some()).then_some(env.now.mono),
        }
    }
}

fn inputs<'a>(cx: &Context<'_>, controller: &'a mut Controller) -> Inputs<'a> {
    let limits = cx.env.node.topic_limits(cx.env.has_large_values());
    let view = controller.catalog().view();
    let capacity = controller.replica_capacity(cx.env, &view);
    let mut avoided = cx.unusable();
    avoided.extend(capacity.full_nodes());
    Inputs { now: cx.env.now, node: cx.env.node.node, catalog: controller.catalog(), limits, avoided, capacity }
}

fn leading_view(cx: &Context<'_>, controller: &Controller) -> ClusterView {
    if controller.leads_in().is_some() { controller.catalog().view() } else { cx.view.clone() }
}

fn unexpected() -> Error {
    Error::new(ErrorKind::Internal, "a partition's leader sent an unexpected response")
}
