//! The catalog's log in an external database.
//!
//! Every node follows the catalog and stores its own copy; none votes. The controller that holds the database's
//! [lease] is the active one, and feeds its own follower like any other.

mod candidacy;
mod chain;
mod lease;
mod queue;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_catalog::Catalog;
use lockgate_catalog::change::{ClusterChange, StateChange};
use lockgate_catalog::features::LEVEL_1;
use lockgate_catalog::node::NodeState;
use lockgate_consensus::{Entry, EntryKind};
use lockgate_engine_base::api::database::{Failure, Response, Row};
use lockgate_engine_base::api::output::{Level, Output};
use lockgate_engine_base::api::{self, Origin};
use lockgate_engine_base::config::limits::REPEAT_WARNING_MS;
use lockgate_engine_base::config::placement::METADATA_GROUP;
use lockgate_engine_base::recovered::Copy;
use lockgate_engine_base::runtime::{Env, Outbox, Raft};
use lockgate_wire::{Error, ErrorKind, LogIndex, MonoTime, NodeId, Term, proto};

use self::lease::{Activation, Event, LEASE_MS, Lease};
pub(crate) use self::queue::Queue;
use super::Context;
use super::controller::Controller;
use super::follower::Follower;
use super::heartbeat::Heartbeats;

/// How long a controller may hold the lease without being able to store the catalog.
const ACTIVATION_MS: u64 = 2 * LEASE_MS;
/// How long it then leaves the lease to the others.
const UNFIT_MS: u64 = 5 * LEASE_MS;

/// The state of a controller that has a database.
pub(super) struct Database {
    lease: Lease,
    /// The lease is held, and the controller starts once this node has stored the catalog.
    activation: Option<Box<Activation>>,
    activated_at: MonoTime,
    /// This node is no candidate until then.
    unfit_until: MonoTime,
    /// The last position that each node has reported. Evidence of lost rows must outlast the node's connection.
    positions: BTreeMap<NodeId, proto::CatalogPosition>,
    /// The term that the shard has announced.
    announced: Option<Term>,
    /// The vacancy for which the other nodes were asked for their positions.
    surveyed: Option<MonoTime>,
    /// Since when the vacant database has seemed inconsistent.
    suspected_at: Option<MonoTime>,
    /// Why the database's catalog must not be continued.
    inconsistency: Option<String>,
    /// The import or recovery that is being written, with its response.
    replacing: Option<(Origin, api::Response)>,
    /// A drained controller steps down once. If it is activated again, no other one could take over.
    has_yielded: bool,
    logged: Option<String>,
    next_log: MonoTime,
}

/// The node's other metadata components, as the database uses them.
pub(super) struct Local<'a> {
    pub(super) controller: &'a mut Controller,
    pub(super) follower: &'a mut Follower,
    pub(super) heartbeats: &'a mut Heartbeats,
}

/// A change of this node's leadership of the catalog.
pub enum Leadership {
    Began(Term),
    Ended(Term),
}

impl Database {
    /// `None` unless this node is a controller with a database.
    pub(super) fn open(env: &Env) -> Option<Self> {
        let own = env.node.peers.as_ref().filter(|own| own.member.uses_database)?;
        (!own.member.profile.lacks_controller_role).then(|| Self {
            lease: Lease::new(env.node.node, own.starts.first().copied().unwrap_or_default()),
            activation: None,
            activated_at: MonoTime(0),
            unfit_until: MonoTime(0),
            positions: BTreeMap::new(),
            announced: None,
            surveyed: None,
            suspected_at: None,
            inconsistency: None,
            replacing: None,
            has_yielded: false,
            logged: None,
            next_log: MonoTime(0),
        })
    }

    pub(super) fn is_active(&self) -> bool {
        self.lease.valid_until().is_some()
    }

    fn unavailability(&self, now: MonoTime) -> Option<String> {
        self.lease.problem(now).map(|problem| format!("the metadata database is unavailable: {problem}"))
    }

    pub(super) fn impairment(&self, now: MonoTime) -> Option<String> {
        self.unavailability(now).or_else(|| self.inconsistency.clone())
    }

    /// Logs a problem when it begins, then at intervals, and when it ends.
    fn log_state(&mut self, env: &Env, outbox: &mut Outbox) {
        let now = env.now.mono;
        let problem = self.impairment(env.now.mono);
        let is_first_report = self.logged.is_none() || self.inconsistency.is_some() && self.logged != problem;
        match &problem {
            Some(problem) if is_first_report || self.next_log <= now => outbox.log(Level::Error, problem.clone()),
            None if self.logged.is_some() => outbox.log(Level::Info, "the metadata database is usable again"),
            _ => return,
        }
        (self.logged, self.next_log) = (problem, now.plus_ms(REPEAT_WARNING_MS));
    }

    /// Handles the result of the request in flight.
    pub(super) fn done(&mut self, cx: &mut Context<'_>, local: &mut Local<'_>, result: Result<Response, Failure>) {
        if let Err(failure) = &result {
            cx.outbox.metrics.cluster.database.errors += 1;
            // A broker that has a view can serve its partitions without a controller.
            let is_useful = cx.view.is_initialised() && cx.env.node.has_broker_role();
            if failure.is_misconfigured && !self.lease.has_responded() && !is_useful {
                let reason = format!("cannot use the metadata database: {}", failure.message);
                return cx.outbox.outputs.push(Output::StartRefused(reason));
            }
        }
        match self.lease.completed(cx.env.now.mono, result) {
            None => {}
            Some(Event::Activated(activation)) => {
                (self.activation, self.activated_at) = (Some(activation), cx.env.now.mono)
            }
            Some(Event::Committed(rows)) => {
                if let Some((queue, until)) = local.controller.queue().zip(self.lease.valid_until()) {
                    queue.valid_until = until;
                }
                if let Err(why) =
                    local.controller.committed(cx.env, cx.outbox, cx.raft, rows.into_iter().map(entry).collect())
                {
                    cx.outbox.bug(&format!("this controller cannot decode its own command: {why}"));
                }
            }
            Some(Event::Deposed) => self.step_down(
                cx.outbox,
                cx.raft,
                local.controller,
                "another controller took over, or the database lost writes",
            ),
            Some(Event::Replaced(result)) => {
                let Some((origin, response)) = self.replacing.take() else { return };
                let error = |failure: Option<Failure>| match failure {
                    Some(Failure { message, .. }) => {
                        Error::new(ErrorKind::OutcomeUnknown, format!("writing to the database failed: {message}"))
                    }
                    None => Error::new(ErrorKind::Recovering, "another controller has written to the database; retry"),
                };
                cx.outbox.reply(origin, result.map(|()| response).map_err(error));
            }
        }
    }

    /// Advances the candidacy or the tenure, and sends the next request.
    pub(super) fn tick(&mut self, cx: &mut Context<'_>, local: &mut Local<'_>) {
        let now = cx.env.now.mono;
        if self.lease.expire(now) {
            self.step_down(cx.outbox, cx.raft, local.controller, "the database is not responding");
        }
        self.campaign(cx, local);
        self.start_controller(cx, local);
        self.write_commands(cx, local);
        local.follower.follow_own(cx.env, cx.outbox, local.controller);
        self.log_state(cx.env, cx.outbox);
        if !cx.is_stopping || self.is_active() || self.lease.is_writing() {
            cx.outbox.outputs.extend(self.lease.poll(now).map(Box::new).map(Output::Database));
        }
    }

    /// Storing the catalog first makes a former Raft voter delete its replica.
    fn start_controller(&mut self, cx: &mut Context<'_>, local: &mut Local<'_>) {
        if !local.follower.may_save(cx.env.now.mono) {
            return;
        }
        let (Some(activation), Some(valid_until)) = (&self.activation, self.lease.valid_until()) else {
            return;
        };
        let catalog = &activation.catalog;
        let epoch = activation.catalog.applied();
        if local.follower.copy().catalog.applied() != epoch {
            return local.follower.save(cx.outbox, Copy { catalog: catalog.clone(), term: Term(epoch.0) }, None);
        }
        if cx.raft.host.replica(METADATA_GROUP).is_none()
            && let Some(activation) = self.activation.take()
        {
            let Activation { catalog, command } = *activation;
            local.controller.take_over(cx.env, cx.outbox, cx.raft, catalog, &command, Queue::new(epoch, valid_until));
            cx.outbox.metrics.cluster.database.activations += 1;
            cx.outbox.log(Level::Info, format!("this node is now the active controller, in epoch {epoch}"));
        }
    }

    fn write_commands(&mut self, cx: &mut Context<'_>, local: &mut Local<'_>) {
        if !self.is_active() {
            return;
        }
        let now = cx.env.now.mono;
        let own = cx.env.node.node;
        self.has_yielded &= cx.env.is_drained;
        if self.activation.is_some() {
            let is_stuck = now.ms_since(self.activated_at) >= ACTIVATION_MS;
            if (cx.is_stopping || is_stuck) && !self.lease.is_writing() {
                if is_stuck {
                    self.unfit_until = now.plus_ms(UNFIT_MS);
                    let message =
                        "this controller cannot store the catalog, and leaves the lease to another; check its disk";
                    cx.outbox.log(Level::Error, message);
                }
                self.activation = None;
                self.lease.release(now);
            }
            return;
        }
        let is_open = local.controller.queue().is_some_and(|queue| !queue.is_closed);
        if is_open && cx.is_stopping {
            // The successor may get no heartbeat from this node, and would take the shutdown for a failure.
            let change = StateChange {
                node: own.0,
                incarnation: cx.env.node.incarnation,
                state: NodeState::Draining as i32,
                is_stopping: cx.view.has_features(LEVEL_1),
            };
            drop(local.controller.reconcile(cx.env, cx.raft, ClusterChange::State(change)));
        }
        let mut others = cx.view.nodes.iter().filter(|(node, known)| **node != own && known.is_running());
        let yields = cx.env.is_drained
            && !self.has_yielded
            && others.any(|(_, known)| !known.profile.lacks_controller_role && !known.is_drained());
        self.has_yielded |= yields;
        if !self.lease.is_writing() {
            self.lease.compact(now, local.controller.catalog());
        }
        let Some(queue) = local.controller.queue() else { return };
        queue.is_closed |= cx.is_stopping || yields;
        if self.lease.is_writing() {
        } else if !queue.is_empty() {
            self.lease.append(now, queue.take());
        } else if queue.is_closed {
            self.lease.release(now);
            local.controller.stepped_down(cx.outbox, cx.raft);
            cx.outbox.log(Level::Info, "this node has released the metadata database's lease");
        }
    }

    /// A node has changes that this controller's catalog lacks. The next candidacy reports that.
    pub(super) fn note_lost_changes(&mut self, node: NodeId, position: proto::CatalogPosition) {
        self.positions.insert(node, position);
    }

    fn step_down(&mut self, outbox: &mut Outbox, raft: &Raft, controller: &mut Controller, why: &str) {
        self.activation = None;
        controller.queue().into_iter().for_each(|queue| queue.valid_until = MonoTime(0));
        controller.stepped_down(outbox, raft);
        outbox.log(Level::Warn, format!("this node is no longer the active controller: {why}"));
    }

    /// Writes an imported or recovered catalog to the database, and then responds.
    pub(super) fn replace(&mut self, env: &Env, catalog: &Catalog, origin: Origin, response: api::Response) {
        self.lease.replace(env.now.mono, catalog);
        self.replacing = Some((origin, response));
    }

    /// The next change that the shard has to announce. Raft's are announced with its events.
    pub(super) fn leadership_change(&mut self, controller: &Controller) -> Option<Leadership> {
        let term = controller.leads_in().filter(|_| controller.is_external());
        if self.announced == term {
            return None;
        }
        self.announced.take().map(Leadership::Ended).or_else(|| {
            self.announced = term;
            term.map(Leadership::Began)
        })
    }

    #[inline]
    pub(super) fn deadline(&self, env: &Env, controller: &Controller, is_stopping: bool) -> Option<MonoTime> {
        if is_stopping && self.is_settled() {
            return None;
        }
        let has_commands = self.is_active() && !self.lease.is_writing() && controller.has_proposals();
        if has_commands { Some(env.now.mono) } else { self.lease.deadline() }
    }

    /// Whether a shutdown has released the lease.
    pub(super) fn is_settled(&self) -> bool {
        !self.is_active() && !self.lease.is_writing()
    }

    /// Why this node is not ready because of its database. A broker stays ready once it serves, or a database outage
    /// would take every broker out of its load balancer.
    pub(super) fn unreadiness(&self, env: &Env, has_started: bool) -> Option<String> {
        match has_started {
            true => self.unavailability(env.now.mono).filter(|_| !env.node.has_broker_role()),
            false => self.impairment(env.now.mono),
        }
    }

    pub(super) fn gauge(&self, env: &Env, outbox: &mut Outbox) {
        let metrics = &mut outbox.metrics.cluster.database;
        metrics.is_unavailable = self.lease.problem(env.now.mono).is_some();
        metrics.is_inconsistent = self.inconsistency.is_some();
        metrics.is_active = self.is_active() && self.activation.is_none();
    }
}

fn entry(Row { index, epoch, command, .. }: Row) -> Entry {
    Entry { index: LogIndex(index), term: Term(epoch), kind: EntryKind::Normal, context: Bytes::new(), data: command }
}
