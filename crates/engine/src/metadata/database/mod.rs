//! The catalog's log in an external database.
//!
//! Every node follows the catalog and stores its own copy; none votes. The controller that holds the database's
//! [lease] is the active one, and feeds its own follower like any other.

mod candidacy;
mod chain;
mod lease;
pub mod protocol;
mod queue;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_catalog::Catalog;
use lockgate_catalog::change::{ClusterChange, StateChange};
use lockgate_catalog::node::NodeState;
use lockgate_consensus::{Entry, EntryKind};
use lockgate_wire::{Error, ErrorKind, LogIndex, MonoTime, NodeId, Term, proto};

use self::lease::{Activation, Event, LEASE_MS, Lease};
use self::protocol::{Failure, Response, Row};
pub(crate) use self::queue::Queue;
use super::follower::store::Copy;
use super::{Context, Metadata};
use crate::api::{self, Origin};
use crate::controller::METADATA_GROUP;
use crate::core::Core;
use crate::limits::BOUND_TOLD_EVERY_MS;
use crate::output::{Level, Output};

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

/// A change of this node's leadership of the catalog.
pub(crate) enum Leadership {
    Began(Term),
    Ended(Term),
}

impl Database {
    /// `None` unless this node is a controller with a database.
    pub(super) fn open(core: &Core) -> Option<Self> {
        let own = core.node.peers.as_ref().filter(|own| own.member.uses_database)?;
        (!own.member.profile.lacks_controller_role).then(|| Self {
            lease: Lease::new(core.node.node, own.starts.first().copied().unwrap_or_default()),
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
    fn log_state(&mut self, core: &mut Core) {
        let (now, problem) = (core.now.mono, self.impairment(core.now.mono));
        let is_first_report = self.logged.is_none() || self.inconsistency.is_some() && self.logged != problem;
        match &problem {
            Some(problem) if is_first_report || self.next_log <= now => core.log(Level::Error, problem.clone()),
            None if self.logged.is_some() => core.log(Level::Info, "the metadata database is usable again"),
            _ => return,
        }
        (self.logged, self.next_log) = (problem, now.plus_ms(BOUND_TOLD_EVERY_MS));
    }
}

impl Metadata {
    /// Handles the result of the request in flight.
    pub(crate) fn database_done(&mut self, cx: &mut Context<'_>, result: Result<Response, Failure>) {
        let Some(database) = &mut self.database else { return };
        if let Err(failure) = &result {
            cx.core.metrics.cluster.database.errors += 1;
            // A broker that has a view can serve its partitions without a controller.
            let is_useful = cx.view.is_initialised() && cx.core.node.has_broker_role();
            if failure.is_misconfigured && !database.lease.has_responded() && !is_useful {
                let reason = format!("cannot use the metadata database: {}", failure.message);
                return cx.core.out.push(Output::StartRefused(reason));
            }
        }
        match database.lease.completed(cx.core.now.mono, result) {
            None => {}
            Some(Event::Activated(activation)) => {
                (database.activation, database.activated_at) = (Some(activation), cx.core.now.mono)
            }
            Some(Event::Committed(rows)) => {
                if let Some((queue, until)) = self.controller.queue().zip(database.lease.valid_until()) {
                    queue.valid_until = until;
                }
                if let Err(why) = self.controller.committed(cx.core, rows.into_iter().map(entry).collect()) {
                    cx.core.bug(&format!("this controller cannot decode its own command: {why}"));
                }
            }
            Some(Event::Deposed) => {
                self.step_down(cx.core, "another controller took over, or the database lost writes")
            }
            Some(Event::Replaced(result)) => {
                let Some((origin, response)) = database.replacing.take() else { return };
                let error = |failure: Option<Failure>| match failure {
                    Some(Failure { message, .. }) => {
                        Error::new(ErrorKind::OutcomeUnknown, format!("writing to the database failed: {message}"))
                    }
                    None => Error::new(ErrorKind::Recovering, "another controller has written to the database; retry"),
                };
                cx.core.reply(origin, result.map(|()| response).map_err(error));
            }
        }
    }

    /// Advances the candidacy or the tenure, and sends the next request.
    pub(super) fn tick_database(&mut self, cx: &mut Context<'_>) {
        let Some(database) = &mut self.database else { return };
        let now = cx.core.now.mono;
        if database.lease.expire(now) {
            self.step_down(cx.core, "the database is not responding");
        }
        self.campaign(cx);
        self.start_controller(cx);
        self.write_commands(cx);
        self.follower.follow_own(cx.core, &self.controller);
        let Some(database) = &mut self.database else { return };
        database.log_state(cx.core);
        if !cx.is_stopping || database.is_active() || database.lease.is_writing() {
            cx.core.out.extend(database.lease.poll(now).map(Output::Database));
        }
    }

    /// Storing the catalog first makes a former Raft voter delete its replica.
    fn start_controller(&mut self, cx: &mut Context<'_>) {
        let Some(database) = self.database.as_mut().filter(|_| self.follower.may_save(cx.core.now.mono)) else {
            return;
        };
        let (Some(activation), Some(valid_until)) = (&database.activation, database.lease.valid_until()) else {
            return;
        };
        let (catalog, epoch) = (&activation.catalog, activation.catalog.applied());
        if self.follower.copy().catalog.applied() != epoch {
            return self.follower.save(cx.core, Copy { catalog: catalog.clone(), term: Term(epoch.0) }, None);
        }
        if cx.core.host.replica(METADATA_GROUP).is_none()
            && let Some(activation) = database.activation.take()
        {
            let Activation { catalog, command } = *activation;
            self.controller.take_over(cx.core, catalog, &command, Queue::new(epoch, valid_until));
            cx.core.metrics.cluster.database.activations += 1;
            cx.core.log(Level::Info, format!("this node is now the active controller, in epoch {epoch}"));
        }
    }

    fn write_commands(&mut self, cx: &mut Context<'_>) {
        let Some(database) = self.database.as_mut().filter(|database| database.is_active()) else { return };
        let (now, own) = (cx.core.now.mono, cx.core.node.node);
        database.has_yielded &= cx.core.is_drained;
        if database.activation.is_some() {
            let is_stuck = now.ms_since(database.activated_at) >= ACTIVATION_MS;
            if (cx.is_stopping || is_stuck) && !database.lease.is_writing() {
                if is_stuck {
                    database.unfit_until = now.plus_ms(UNFIT_MS);
                    let message =
                        "this controller cannot store the catalog, and leaves the lease to another; check its disk";
                    cx.core.log(Level::Error, message);
                }
                database.activation = None;
                database.lease.release(now);
            }
            return;
        }
        let is_open = self.controller.queue().is_some_and(|queue| !queue.is_closed);
        if is_open && cx.is_stopping {
            // The successor may get no heartbeat from this node, and would take the shutdown for a failure.
            let change =
                StateChange { node: own.0, incarnation: cx.core.node.incarnation, state: NodeState::Draining as i32 };
            drop(self.controller.reconcile(cx.core, ClusterChange::State(change)));
        }
        let mut others = cx.view.nodes.iter().filter(|(node, known)| **node != own && known.is_running());
        let yields = cx.core.is_drained
            && !database.has_yielded
            && others.any(|(_, known)| !known.profile.lacks_controller_role && !known.is_drained());
        database.has_yielded |= yields;
        if !database.lease.is_writing() {
            database.lease.compact(now, self.controller.catalog());
        }
        let Some(queue) = self.controller.queue() else { return };
        queue.is_closed |= cx.is_stopping || yields;
        if database.lease.is_writing() {
        } else if !queue.is_empty() {
            database.lease.append(now, queue.take());
        } else if queue.is_closed {
            database.lease.release(now);
            self.controller.stepped_down(cx.core);
            cx.core.log(Level::Info, "this node has released the metadata database's lease");
        }
    }

    /// A node has changes that this controller's catalog lacks. The next candidacy reports that.
    pub(super) fn halt(&mut self, node: NodeId, position: proto::CatalogPosition) {
        if let Some(database) = &mut self.database {
            database.positions.insert(node, position);
        }
        self.controller.queue().into_iter().for_each(Queue::abandon);
    }

    fn step_down(&mut self, core: &mut Core, why: &str) {
        self.database.iter_mut().for_each(|database| database.activation = None);
        self.controller.queue().into_iter().for_each(|queue| queue.valid_until = MonoTime(0));
        self.controller.stepped_down(core);
        core.log(Level::Warn, format!("this node is no longer the active controller: {why}"));
    }

    /// Writes an imported or recovered catalog to the database, and then responds.
    pub(super) fn replace_database(&mut self, core: &Core, catalog: &Catalog, origin: Origin, response: api::Response) {
        if let Some(database) = &mut self.database {
            database.lease.replace(core.now.mono, catalog);
            database.replacing = Some((origin, response));
        }
    }

    /// The next change that the shard has to announce. Raft's are announced with its events.
    pub(crate) fn leadership_change(&mut self) -> Option<Leadership> {
        let term = self.controller.leads_in().filter(|_| self.controller.is_external());
        let announced = &mut self.database.as_mut()?.announced;
        if *announced == term {
            return None;
        }
        announced.take().map(Leadership::Ended).or_else(|| {
            *announced = term;
            term.map(Leadership::Began)
        })
    }

    pub(super) fn database_deadline(&self, core: &Core, is_stopping: bool) -> Option<MonoTime> {
        let database = self.database.as_ref().filter(|_| !is_stopping || !self.is_database_settled())?;
        let has_commands = database.is_active() && !database.lease.is_writing() && self.controller.has_proposals();
        if has_commands { Some(core.now.mono) } else { database.lease.deadline() }
    }

    /// Whether a shutdown has released the lease.
    pub(crate) fn is_database_settled(&self) -> bool {
        self.database.as_ref().is_none_or(|database| !database.is_active() && !database.lease.is_writing())
    }

    /// Why this node is not ready because of its database. A broker stays ready once it serves, or a database outage
    /// would take every broker out of its load balancer.
    pub(crate) fn database_unreadiness(&self, core: &Core, has_started: bool) -> Option<String> {
        let (database, now) = (self.database.as_ref()?, core.now.mono);
        match has_started {
            true => database.unavailability(now).filter(|_| !core.node.has_broker_role()),
            false => database.impairment(now),
        }
    }

    pub(super) fn gauge_database(&self, core: &mut Core) {
        let (Some(database), metrics) = (&self.database, &mut core.metrics.cluster.database) else { return };
        metrics.is_unavailable = database.lease.problem(core.now.mono).is_some();
        metrics.is_inconsistent = database.inconsistency.is_some();
        metrics.is_active = database.is_active() && database.activation.is_none();
    }
}

fn entry(Row { index, epoch, command, .. }: Row) -> Entry {
    Entry { index: LogIndex(index), term: Term(epoch), kind: EntryKind::Normal, context: Bytes::new(), data: command }
}
