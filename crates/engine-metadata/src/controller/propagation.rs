//! Holds the confirmation of a change that may protect data until no node can delete by the earlier rules.
//!
//! Once the brokers that lack the change are no majority, they cannot renew their
//! [view leases](crate::view_lease). The change is confirmed when every affected node has it, or when those
//! leases have expired.
//!
//! A change of AMQP's definitions is held likewise, because a node routes only under its view lease.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockgate_catalog::Command;
use lockgate_catalog::features::{LASTING_FAULTS, MEMBERSHIP};
use lockgate_catalog::view::{ClusterView, TopicView};
use lockgate_engine_base::api::{Origin, Outcome};
use lockgate_engine_base::config::limits::{CONTROLLER_TIMEOUT_MS, NAMED_MAX, VIEW_LEASE_MS};
use lockgate_engine_base::runtime::{Env, Outbox, brokers, may_route};
use lockgate_wire::proto::AmqpPolicy;
use lockgate_wire::{Error, ErrorKind, MonoTime, NodeId, Term, TopicId};

use super::view_barrier::ViewBarrier;

/// A view lease on a slower clock.
const LEASE_EXPIRY_MS: u64 = VIEW_LEASE_MS * 5 / 4;
/// The time in which a leader without a view lease yields to a follower that has one.
const YIELD_MS: u64 = 1_500;
const TIMEOUT_MS: u64 = 8_000;
const _: () = assert!(LEASE_EXPIRY_MS + YIELD_MS < TIMEOUT_MS && TIMEOUT_MS < CONTROLLER_TIMEOUT_MS);

/// The runtime settings by which brokers delete data.
const DELETION_SETTINGS: [&str; 3] = ["cache.max_memory_bytes", "groups.expire_after", "groups.expire_kafka"];
/// The topic settings that protect each write as it is made. A leader cannot postpone that, so it has to be replaced.
const WRITE_SETTINGS: [&str; 5] = ["fsync", "min_ack", "ttl_ms", "dedup_window_ms", "dedup_max_ids"];

/// The nodes that have to know a catalog version.
pub(super) struct Audience {
    version: u64,
    topic: Option<Arc<TopicView>>,
    affected: BTreeSet<NodeId>,
    brokers: Vec<NodeId>,
    concerns_writes: bool,
    /// For a change of AMQP's definitions: the nodes that may not route, each with the time at which it stopped.
    stopped: Option<Vec<(NodeId, i64)>>,
    /// The policy that has been set or deleted.
    pub(super) policy: Option<Box<AmqpPolicy>>,
}

/// Sessions' limits on requests in flight bound the number of these.
struct Held {
    audience: Audience,
    origin: Origin,
    outcome: Outcome,
    leases_end: Option<MonoTime>,
    deadline: MonoTime,
}

/// The catalog version that each node has applied, and the confirmations that wait for those nodes.
#[derive(Default)]
pub(super) struct Propagation {
    /// The catalog version that each node last reported for all of its shards.
    applied: BTreeMap<NodeId, u64>,
    /// The brokers in each node's view when that was last current. It renews its lease with a majority of these.
    known_brokers: BTreeMap<NodeId, Vec<NodeId>>,
    /// The last confirmed state of each topic, so that a request that changes nothing does not wait again.
    confirmed: BTreeMap<TopicId, Arc<TopicView>>,
    /// The term of those confirmations. Another controller may have changed the rules between two terms.
    term: Option<Term>,
    /// The version of the last confirmed change of AMQP's definitions.
    pub(super) routed_version: u64,
    /// The stopped nodes that such a change has waited for. Any view that they can get a lease for shows them as stopped
    /// or is newer than every change so far, so they need not be waited for again.
    fenced: BTreeMap<NodeId, i64>,
    /// The same holds for these incarnations, which have reported a view that shows them as shutting down.
    departed: BTreeMap<NodeId, u64>,
    held: Vec<Held>,
}

impl Propagation {
    pub(super) fn reported(&mut self, view: &ClusterView, node: NodeId, version: u64) {
        if version == view.version {
            self.known_brokers.insert(node, brokers(view).collect());
            // Stopping brokers that are a majority could restart with older views, and renew each other's leases.
            let routing = || brokers(view).filter(|broker| may_route(view, &view.nodes[broker])).count();
            if let Some(known) = view.nodes.get(&node).filter(|known| known.is_running() && !may_route(view, known))
                && 2 * routing() > brokers(view).count()
            {
                self.departed.insert(node, known.incarnation);
            }
        }
        self.applied.insert(node, version);
    }

    /// `None`: the command, which the view includes, can be confirmed at once. The direction of a change does not
    /// matter, because its retry would look like no change at all.
    pub(super) fn audience(&mut self, view: &ClusterView, term: Option<Term>, command: &Command) -> Option<Audience> {
        if std::mem::replace(&mut self.term, term) != term {
            self.confirmed.clear();
        }
        let topic = match command {
            _ if !view.has_features(MEMBERSHIP | LASTING_FAULTS) || view.nodes.len() == 1 => return None,
            Command::AlterTopic { name, .. } => Some(view.topic_by_name(name)?),
            Command::ChangeWorkGroup { change, .. } => Some(view.topic_by_name(&change.topic)?),
            Command::ChangeSettings { set, .. } if DELETION_SETTINGS.iter().any(|name| set.contains_key(*name)) => None,
            _ => return None,
        };
        self.applied.retain(|node, _| view.nodes.contains_key(node));
        self.confirmed.retain(|id, _| view.topic(*id).is_some());
        self.known_brokers.retain(|node, _| view.nodes.contains_key(node));
        let concerns_writes = matches!(command, Command::AlterTopic { set, .. } if WRITE_SETTINGS.iter().any(|name| set.contains_key(*name)));
        let affected = match topic {
            Some(topic)
                if !concerns_writes
                    && self.confirmed.get(&topic.id).is_some_and(|known| has_same_rules(known, topic)) =>
            {
                return None;
            }
            Some(topic) => topic.partitions.iter().flat_map(|one| &one.replicas).map(|placed| placed.node).collect(),
            None => brokers(view).collect(),
        };
        // A later change may restore the confirmed rules while some nodes have these.
        topic.and_then(|topic| self.confirmed.remove(&topic.id));
        Some(Audience {
            version: view.version,
            topic: topic.cloned(),
            affected,
            brokers: brokers(view).collect(),
            concerns_writes,
            stopped: None,
            policy: None,
        })
    }

    /// The nodes that have to know this view before a change of AMQP's definitions is confirmed.
    pub(super) fn routing_audience(&mut self, view: &ClusterView) -> Audience {
        let stopped = view.nodes.iter().filter(|(_, known)| !may_route(view, known));
        let stopped: Vec<_> = stopped.map(|(node, known)| (*node, known.membership.since_ms)).collect();
        self.fenced.retain(|node, since_ms| stopped.contains(&(*node, *since_ms)));
        self.departed.retain(|node, incarnation| {
            view.nodes.get(node).is_some_and(|known| known.incarnation == *incarnation && !may_route(view, known))
        });
        let is_awaited = |node: &NodeId| !self.fenced.contains_key(node) && !self.departed.contains_key(node);
        Audience {
            version: view.version,
            topic: None,
            affected: view.nodes.keys().copied().filter(is_awaited).collect(),
            brokers: brokers(view).collect(),
            concerns_writes: false,
            stopped: Some(stopped),
            policy: None,
        }
    }

    pub(super) fn hold(&mut self, now: MonoTime, audience: Audience, origin: Origin, outcome: Outcome) {
        self.held.push(Held { audience, origin, outcome, leases_end: None, deadline: now.plus_ms(TIMEOUT_MS) });
    }

    /// Passes the confirmations that are safe to the barrier, and fails those that have timed out.
    pub(super) fn release(&mut self, env: &Env, outbox: &mut Outbox, barrier: &mut ViewBarrier, gives_up: bool) {
        if self.held.is_empty() {
            return;
        }
        let now = env.now.mono;
        for mut held in std::mem::take(&mut self.held) {
            let Audience { version, topic, affected, brokers, concerns_writes, stopped, .. } = &held.audience;
            // The barrier waits for this node's own shards.
            let lacks = |node: &&NodeId| **node != env.node.node && self.applied.get(node) < Some(version);
            let can_renew = |node: &NodeId| {
                let known = self.known_brokers.get(node).cloned().unwrap_or_else(|| brokers_at_loss(&env.view, *node));
                [&known, brokers].iter().any(|set| 2 * set.iter().filter(lacks).count() > set.len())
            };
            let has_stale_majority = *concerns_writes
                && topic.iter().flat_map(|topic| &topic.partitions).any(|one| {
                    2 * one.replicas.iter().map(|placed| &placed.node).filter(lacks).count() > one.replicas.len()
                });
            if !has_stale_majority && !affected.iter().filter(lacks).any(can_renew) {
                held.leases_end.get_or_insert(now.plus_ms(LEASE_EXPIRY_MS + u64::from(*concerns_writes) * YIELD_MS));
            }
            if held.leases_end.is_some_and(|at| at <= now) || !affected.iter().any(|node| lacks(&node)) {
                let is_newest = |topic: &Arc<TopicView>| {
                    env.view.topic(topic.id).is_some_and(|newest| has_same_rules(newest, topic))
                };
                self.confirmed.extend(topic.clone().filter(is_newest).map(|topic| (topic.id, topic)));
                if let Some(stopped) = stopped {
                    self.routed_version = self.routed_version.max(*version);
                    self.fenced.extend(stopped.iter().copied());
                }
                barrier.wait(env, *version, held.origin, held.outcome, true);
            } else if gives_up || held.deadline <= now {
                let mut error = unconfirmed(affected.iter().filter(lacks), stopped.is_some());
                if let Some(policy) = &held.audience.policy {
                    error.message += &unconfirmed_queues(&env.view, policy, |node| lacks(&node));
                }
                outbox.reject(held.origin, &error);
            } else {
                self.held.push(held);
            }
        }
    }

    #[inline]
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.held.iter().flat_map(|held| held.leases_end.into_iter().chain([held.deadline])).min()
    }
}

/// The brokers that a node knows if it has never reported to this controller: those that joined before it was lost.
fn brokers_at_loss(view: &ClusterView, node: NodeId) -> Vec<NodeId> {
    let lost_at = view.nodes.get(&node).filter(|known| !known.is_running()).map(|known| known.membership.since_ms);
    brokers(view).filter(|other| lost_at.is_none_or(|at| view.nodes[other].registered.0 <= at)).collect()
}

/// Pausing a work group changes no rule of deletion.
fn has_same_rules(one: &TopicView, other: &TopicView) -> bool {
    let [own, others] =
        [one, other].map(|topic| topic.work_groups.values().map(|group| (group.id, &group.overrides, &group.share)));
    one.config == other.config && own.eq(others)
}

/// Names the queues that a policy may concern, and that a node without its change may lead.
fn unconfirmed_queues(view: &ClusterView, policy: &AmqpPolicy, lacks: impl Fn(&NodeId) -> bool) -> String {
    let mut queues = view
        .amqp
        .policies
        .queues_concerned(policy, view)
        .filter(|topic| topic.partitions.iter().flat_map(|one| &one.replicas).any(|placed| lacks(&placed.node)));
    let names = Vec::from_iter(queues.by_ref().take(NAMED_MAX).map(|topic| topic.amqp_name()));
    match (names.is_empty(), queues.count()) {
        (true, _) => String::new(),
        (false, 0) => format!("; these queues may lack it: {}", names.join(", ")),
        (false, more) => format!("; these queues may lack it: {}, and {more} more", names.join(", ")),
    }
}

fn unconfirmed<'a>(nodes: impl Iterator<Item = &'a NodeId>, concerns_routing: bool) -> Error {
    let risk =
        if concerns_routing { "use the earlier bindings and policies" } else { "delete data by the earlier settings" };
    let message = format!(
        "the change is committed, but these nodes have not applied it and may {risk}: {}; \
         reconnect them to the controller, and repeat the change, without a version condition, until it succeeds",
        nodes.map(ToString::to_string).collect::<Vec<_>>().join(", ")
    );
    Error::new(ErrorKind::OutcomeUnknown, message)
}
