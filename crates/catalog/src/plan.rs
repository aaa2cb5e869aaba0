//! From what somebody asked for to a command that can be written to the log.
//!
//! Here everything is decided that applying must not decide: defaults that depend on the brokers at hand, the placement,
//! what this broker's limits allow. A request that cannot succeed is refused here, before it costs a log entry; what may
//! change until the command is applied (does the name exist?) is left to the catalog.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::group::{GROUPS_PARTITIONS, GROUPS_TOPIC, MAX_GROUPS_PARTITIONS};
use lockgate_wire::name::TopicName;
use lockgate_wire::{Error, ErrorKind, NodeId, WallMs};

use crate::access::{Grant, in_words};
use crate::amqp::{QueueDeclaration, topic_name};
pub use crate::apply::check_planned;
use crate::apply::{check_growth, find};
use crate::change::ClusterChange;
use crate::limits::{DEFAULT_REPLICATION_FACTOR, MAX_REPLICATION_FACTOR};
use crate::placement::{check_required, exceeds_cap, extend, place};
use crate::settings::{self, TopicLimits};
use crate::view::{CATALOG, catalog_replica_parts};
use crate::work_group::{WorkGroupChange, with_overrides};
use crate::{ClusterView, Command, NodeView, TopicKind};

/// A topic that somebody wants.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewTopic {
    /// Its name, in any form.
    pub name: String,
    /// What it is.
    pub kind: TopicKind,
    /// How many partitions; 0: one.
    pub partitions: u32,
    /// How many replicas; 0: three, or as many as there are brokers.
    pub replication_factor: u32,
    /// What differs from the defaults.
    pub settings: BTreeMap<String, String>,
}

/// The command that creates the topic.
pub fn create_topic(view: &ClusterView, limits: &TopicLimits, topic: NewTopic, time: WallMs) -> Result<Command, Error> {
    let NewTopic { name, kind, partitions, replication_factor, settings } = topic;
    let name = users_topic(&name)?;
    let partitions = if partitions == 0 { 1 } else { partitions };
    let replication_factor =
        if replication_factor == 0 { default_replication_factor(view) } else { replication_factor };
    // Callers that create a topic unless it exists must get that error before any other.
    let exists = |error| match view.topic_by_name(name.as_str()) {
        Some(topic) => Error::new(ErrorKind::TopicExists, format!("topic {name} already exists (id {})", topic.id)),
        None => error,
    };
    let config = settings::parse(kind, &settings, limits);
    let placement =
        extend(view, name.as_str(), config.as_ref().ok(), &[], partitions, replication_factor).map_err(exists)?;
    let settings = config.map_err(exists)?.canonical(settings);
    let name = name.to_string();
    Ok(Command::CreateTopic { name, kind, partitions, replication_factor, settings, placement, time, is_manual: false })
}

/// The command that creates a declared queue's topic, with these settings.
///
/// An exclusive queue ends with its owner's node, so one replica there is enough, and needs no election. If that node
/// cannot hold it, it is replicated, so that it outlives a restart of another one.
pub fn create_queue(
    view: &ClusterView,
    limits: &TopicLimits,
    declaration: &QueueDeclaration,
    settings: BTreeMap<String, String>,
    time: WallMs,
) -> Result<Command, Error> {
    let QueueDeclaration { queue, owner, .. } = declaration;
    let is_constrained = settings.contains_key("require");
    let is_fit = |node: &NodeId| {
        view.nodes.get(node).is_some_and(|known| known.is_lasting_broker() && !known.is_drained())
            && !(is_constrained || view.away.contains(node) || view.filling.contains(node))
            && !exceeds_cap(view, *node, 1)
    };
    let host = owner.map(|owner| NodeId(owner.node_id)).filter(is_fit);
    let create = |replication_factor| {
        let (name, settings) = (topic_name(&queue.namespace, &queue.name), settings.clone());
        create_topic(
            view,
            limits,
            NewTopic { name, kind: TopicKind::Queue, partitions: 1, replication_factor, settings },
            time,
        )
    };
    if owner.is_none() {
        let group_size = queue.arguments.get("x-quorum-initial-group-size").and_then(|size| size.as_integer());
        let most = view.lasting_brokers().count().clamp(1, MAX_REPLICATION_FACTOR as usize) as i64;
        return create(group_size.map_or(0, |size| size.clamp(1, most) as u32));
    }
    let Some(host) = host else { return create(DEFAULT_REPLICATION_FACTOR).or_else(|_| create(1)) };
    let mut command = create(1)?;
    if let Command::CreateTopic { placement, .. } = &mut command {
        *placement = vec![vec![host]];
    }
    Ok(command)
}

/// The command that creates the system topic of consumer groups, for a cluster with this many shards in total.
pub fn create_groups_topic(view: &ClusterView, shards: u32, time: WallMs) -> Result<Command, Error> {
    let most = if view.uses_features(crate::features::SHARD_MOVES) { MAX_GROUPS_PARTITIONS } else { GROUPS_PARTITIONS };
    let partitions = 1 << shards.clamp(GROUPS_PARTITIONS, most).ilog2();
    let (kind, replication_factor) = (TopicKind::Stream, default_replication_factor(view));
    let placement = match place(view, GROUPS_TOPIC, partitions, replication_factor) {
        // The nodes' replica limits may still allow fewer.
        Err(_) if partitions > GROUPS_PARTITIONS => return create_groups_topic(view, GROUPS_PARTITIONS, time),
        placed => placed?,
    };
    let (name, settings) = (GROUPS_TOPIC.to_owned(), BTreeMap::new());
    Ok(Command::CreateTopic { name, kind, partitions, replication_factor, settings, placement, time, is_manual: false })
}

/// The command that creates, changes or deletes a work group.
pub fn change_work_group(view: &ClusterView, change: WorkGroupChange, time: WallMs) -> Result<Command, Error> {
    let topic = find(view, &users_topic(&change.topic)?)?;
    if topic.kind == TopicKind::Cache {
        return Err(Error::new(ErrorKind::InvalidRequest, format!("{} is a cache and has no work groups", topic.name)));
    }
    let set = with_overrides(topic, &change.set)?.canonical(change.set);
    Ok(Command::ChangeWorkGroup { change: WorkGroupChange { topic: topic.name.clone(), set, ..change }, time })
}

/// The command that changes the topic's settings.
pub fn alter_topic(
    view: &ClusterView,
    limits: &TopicLimits,
    name: &str,
    set: BTreeMap<String, String>,
    if_version: Option<u64>,
    time: WallMs,
) -> Result<Command, Error> {
    let name = users_topic(name)?;
    let topic = find(view, &name)?;
    // A limit that another broker accepted must not prevent unrelated changes.
    let limits = if set.contains_key("max_batch_bytes") { limits } else { &TopicLimits::WIDEST };
    let config = settings::alter(topic.kind, topic.own_config(), &set, limits)?;
    if config.require != topic.config.require {
        check_required(view, &config, topic.replication_factor)?;
    }
    let set = config.canonical(set);
    Ok(Command::AlterTopic { name: name.to_string(), set, if_version, time })
}

/// The command that gives the topic more partitions.
pub fn add_partitions(view: &ClusterView, name: &str, partitions: u32, time: WallMs) -> Result<Command, Error> {
    let name = users_topic(name)?;
    let topic = find(view, &name)?;
    check_growth(topic, partitions)?;
    let placement =
        extend(view, name.as_str(), Some(&topic.config), &topic.partitions, partitions, topic.replication_factor)?;
    Ok(Command::AddPartitions { name: name.to_string(), partitions, placement, time, is_manual: false })
}

/// The command that deletes the topic.
pub fn delete_topic(name: &str, time: WallMs) -> Result<Command, Error> {
    Ok(Command::DeleteTopic { name: users_topic(name)?.to_string(), time })
}

/// Whether what a node says of itself would change nothing now, and is not worth an entry in the log: it says that until its own catalog
/// has it.
pub fn changes_nothing(view: &ClusterView, command: &Command) -> bool {
    match command {
        Command::RegisterNode { node, disk, incarnation, start, listeners, zone, is_private, time: _ } => {
            view.nodes.get(node).is_some_and(|known| {
                (known.disk, known.incarnation, known.start) == (*disk, *incarnation, *start)
                    && (&known.listeners, &known.zone, known.is_private) == (listeners, zone, *is_private)
            })
        }
        Command::FinalizeFeatures { features, .. } => view.has_features(*features),
        // Another replica has taken its place and is joining, or it is the turn of somebody else's.
        Command::ReplaceReplica { partition: CATALOG, replica, .. } => {
            let (node, _) = catalog_replica_parts(*replica);
            let is_before = |(other, known): (&NodeId, &NodeView)| {
                known.is_joining && (*other != node || *replica < view.catalog_replica(node))
            };
            !view.is_voter(node) || view.nodes.iter().any(is_before)
        }
        // The same. And it stays while others are away that it takes to go on without it: one that never comes back has to be replaced first.
        Command::ReplaceReplica { partition, replica, .. } => view.assignment(*partition).is_some_and(|assignment| {
            let others: Vec<_> = assignment.replicas.iter().filter(|other| other.replica != *replica).collect();
            let there = others.iter().filter(|other| !view.away.contains(&other.node)).count();
            if assignment.is_transient(*replica) || assignment.node_of(*replica).is_none() {
                return assignment.adding() != Some(*replica);
            }
            2 * there <= others.len() || assignment.joining.is_some_and(|joining| joining != *replica)
        }),
        Command::ChangeCluster { change: ClusterChange::Partitions(changes), .. } => {
            !changes.changes.iter().any(|change| change.applies_to(view).is_some())
        }
        _ => false,
    }
}

/// A change of access as it goes into the log. Whatever lies within what is revoked is taken, however it was granted. A grant that
/// goes beyond it is named: it would go on to allow what was revoked.
pub fn change_access(view: &ClusterView, command: Command) -> Result<Command, Error> {
    let Command::ChangeGrants { kind, name, grant, revoke, allows_many, time } = command else { return Ok(command) };
    let held = view.access.principal(kind, &name).map(|principal| principal.grants.clone()).unwrap_or_default();
    let is_taken = |held: &Grant| revoke.iter().any(|revoked| revoked.includes(held));
    let (taken, kept): (BTreeSet<Grant>, BTreeSet<Grant>) = held.into_iter().partition(is_taken);
    let meets = |revoked: &&Grant| kept.iter().any(|held| held.meets(revoked));
    if let Some(revoked) = revoke.iter().find(meets) {
        let still = kept.iter().filter(|held| held.meets(revoked)).map(Grant::to_string).collect::<Vec<_>>().join(" ");
        let message = format!(
            "{} would keep all or part of {revoked} through {still}; revoke that grant, then grant the permissions to \
             keep",
            in_words(kind, &name)
        );
        return Err(Error::new(ErrorKind::InvalidRequest, message));
    }
    Ok(Command::ChangeGrants { kind, name, grant, revoke: taken, allows_many, time })
}

/// The full name of a topic that a user may change.
fn users_topic(name: &str) -> Result<TopicName, Error> {
    let name = TopicName::parse(name)?;
    if name.is_system() {
        let message = format!("{name}: this name is reserved for the system; choose another");
        return Err(Error::new(ErrorKind::InvalidName, message));
    }
    Ok(name)
}

fn default_replication_factor(view: &ClusterView) -> u32 {
    // At least 1: without any broker the placement says so.
    let live = u32::try_from(view.lasting_brokers().count()).unwrap_or(u32::MAX).max(1);
    live.min(DEFAULT_REPLICATION_FACTOR)
}
