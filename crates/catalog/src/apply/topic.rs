//! Topics: create, alter, delete. Nothing in a command is trusted: it may have been decided on an older view.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockgate_wire::name::TopicName;
use lockgate_wire::{Error, ErrorKind, Generation, NodeId, PartitionId};

use crate::access::quota;
use crate::ids::Ids;
use crate::limits::{MAX_PARTITIONS, MAX_TOPICS};
use crate::manual::ManualPlacement;
use crate::settings::{self, TopicConfig, TopicLimits};
use crate::{Assignment, Catalog, ClusterView, Command, Outcome, ReplicaPlacement, TopicView, placement, work_group};

impl Catalog {
    /// Takes the whole command: it has as many parts as a topic.
    pub(crate) fn create_topic(&mut self, command: &Command) -> Result<Outcome, Error> {
        let Command::CreateTopic { name, kind, partitions, replication_factor, settings, placement, is_manual, .. } =
            command
        else {
            unreachable!("dispatched by its kind");
        };
        let name = TopicName::parse(name)?;
        check_absent(&self.view, name.as_str())?;
        placement::check_counts(*partitions, *replication_factor)?;
        check_placement(&self.view, *partitions, *replication_factor, placement)?;
        let config = settings::parse(*kind, settings, &TopicLimits::WIDEST)?;
        check_dead_letter(&name, &config)?;
        check_constraints(&self.view, &config, placement)?;
        check_room(&self.view, placement.len())?;
        quota::check_partitions(&self.view, name.as_str(), placement.len())?;

        let mut ids = self.ids;
        let id = ids.topic()?;
        let assigned = (0..).zip(placement).map(|(partition, nodes)| {
            let partition = PartitionId { topic: id, partition };
            assign(&mut ids, partition, nodes, *is_manual)
        });
        let partitions = assigned.collect::<Result<_, _>>()?;
        self.ids = ids;
        let topic = TopicView {
            id,
            name: name.to_string(),
            kind: *kind,
            config,
            partitioning_version: 1,
            version: self.applied.0,
            replication_factor: *replication_factor,
            created: command.time(),
            partitions,
            growths: Vec::new(),
            work_groups: work_group::initial(),
            amqp: None,
            policies: None,
        };
        self.view.put_topic(topic.with_suspension());
        Ok(Outcome::TopicCreated { topic: id })
    }

    pub(crate) fn alter_topic(
        &mut self,
        name: &str,
        set: &BTreeMap<String, String>,
        if_version: Option<u64>,
    ) -> Result<Outcome, Error> {
        let name = TopicName::parse(name)?;
        let topic = find(&self.view, &name)?;
        if let Some(wanted) = if_version.filter(|&wanted| wanted != topic.version) {
            let message = format!("topic {name} has version {}, not {wanted}: read it again", topic.version);
            let mut error = Error::new(ErrorKind::VersionMismatch, message);
            error.details.version = Some(topic.version);
            return Err(error);
        }
        let config = settings::alter(topic.kind, topic.own_config(), set, &TopicLimits::WIDEST)?;
        check_dead_letter(&name, &config)?;
        if config.hash_tags != topic.config.hash_tags {
            let message = "hash_tags is fixed at creation, because a change would move keys; create a new cache";
            return Err(Error::new(ErrorKind::InvalidSetting, message));
        }
        let version = self.applied.0;
        let altered = TopicView { version, ..TopicView::clone(topic) }.with_own_config(config);
        self.view.put_topic(altered);
        Ok(Outcome::TopicAltered { version })
    }

    pub(crate) fn delete_topic(&mut self, name: &str) -> Result<Outcome, Error> {
        let topic = find(&self.view, &TopicName::parse(name)?)?.id;
        self.view.delete_topic(topic);
        Ok(Outcome::TopicDeleted { topic })
    }
}

fn check_absent(view: &ClusterView, name: &str) -> Result<(), Error> {
    let Some(topic) = view.topic_by_name(name) else { return Ok(()) };
    Err(Error::new(ErrorKind::TopicExists, format!("topic {name} already exists (id {})", topic.id)))
}

/// For a dry run: checks the name and the capacity, which planning a topic's change leaves to the catalog.
pub fn check_planned(view: &ClusterView, command: &Command) -> Result<(), Error> {
    match command {
        Command::CreateTopic { name, placement, .. } => {
            check_absent(view, name)?;
            check_room(view, placement.len())?;
            quota::check_partitions(view, name, placement.len())
        }
        Command::AddPartitions { name, placement, .. } => {
            check_partitions_room(view, placement.len())?;
            quota::check_partitions(view, name, placement.len())
        }
        _ => Ok(()),
    }
}

/// The topic of this name, or the error that there is none.
pub(crate) fn find<'a>(view: &'a ClusterView, name: &TopicName) -> Result<&'a Arc<TopicView>, Error> {
    view.topic_by_name(name.as_str())
        .ok_or_else(|| Error::new(ErrorKind::TopicNotFound, format!("topic {name} does not exist")))
}

/// A new partition's first assignment.
pub(super) fn assign(
    ids: &mut Ids,
    partition: PartitionId,
    nodes: &[NodeId],
    is_manual: bool,
) -> Result<Arc<Assignment>, Error> {
    let group = ids.group()?;
    let replicas = nodes
        .iter()
        .map(|&node| Ok(ReplicaPlacement { node, replica: ids.replica()? }))
        .collect::<Result<Vec<_>, Error>>()?;
    let founders = replicas.iter().map(|placed| placed.replica).collect();
    let (generation, preferred_leader) = (Generation(1), nodes[0]);
    Ok(Arc::new(Assignment {
        partition,
        group,
        generation,
        replicas,
        founders,
        first_leader: preferred_leader,
        joining: None,
        preferred_leader,
        movement: None,
        recovery: None,
        pinned_until: None,
        manual: is_manual.then(|| Box::new(ManualPlacement { replicas: nodes.len() as u32, reassignment: None })),
    }))
}

/// The placement has what the command says, on nodes that are there.
pub(super) fn check_placement(
    view: &ClusterView,
    partitions: u32,
    replication_factor: u32,
    placement: &[Vec<NodeId>],
) -> Result<(), Error> {
    let refuse = |message: String| Err(Error::new(ErrorKind::InvalidRequest, message));
    if placement.len() != partitions as usize {
        return refuse(format!("a placement of {} partitions for a topic of {partitions}", placement.len()));
    }
    let mut added: BTreeMap<NodeId, usize> = BTreeMap::new();
    placement.iter().flatten().for_each(|node| *added.entry(*node).or_default() += 1);
    if let Some((node, _)) = added.into_iter().find(|(node, added)| placement::exceeds_cap(view, *node, *added)) {
        let message = format!("node {node} has reached its node.max_replicas meanwhile; retry");
        return Err(Error::new(ErrorKind::Overloaded, message));
    }
    for (partition, nodes) in placement.iter().enumerate() {
        if nodes.len() != replication_factor as usize {
            let placed = nodes.len();
            return refuse(format!(
                "partition {partition} is placed on {placed} nodes instead of {replication_factor}"
            ));
        }
        if let Some(node) = nodes.iter().find(|node| !view.nodes.contains_key(node)) {
            return refuse(format!(
                "partition {partition} is placed on node {node}, which is not a member of this cluster"
            ));
        }
        if nodes.iter().collect::<BTreeSet<_>>().len() != nodes.len() {
            return refuse(format!("partition {partition} is placed on one node twice"));
        }
    }
    Ok(())
}

/// A node's labels or the topic's `require` may have changed since the placement was planned.
pub(super) fn check_constraints(
    view: &ClusterView,
    config: &TopicConfig,
    placement: &[Vec<NodeId>],
) -> Result<(), Error> {
    let is_excluded = |node: &&NodeId| view.nodes.get(node).is_some_and(|known| !known.may_hold(config));
    let Some(node) = placement.iter().flatten().find(is_excluded) else { return Ok(()) };
    Err(Error::new(ErrorKind::Overloaded, format!("node {node} no longer matches the topic's `require`; retry")))
}

fn check_room(view: &ClusterView, partitions: usize) -> Result<(), Error> {
    if view.topics().len() >= MAX_TOPICS {
        let message = format!("the cluster has reached the limit of {MAX_TOPICS} topics; delete unused ones");
        return Err(Error::new(ErrorKind::LimitReached, message).with_limit(MAX_TOPICS as u64));
    }
    check_partitions_room(view, partitions)
}

/// The cluster may have so many partitions more.
pub(super) fn check_partitions_room(view: &ClusterView, partitions: usize) -> Result<(), Error> {
    let there = view.partition_count();
    if there + partitions > MAX_PARTITIONS {
        let message =
            format!("cannot add {partitions} partitions: the cluster has {there} of at most {MAX_PARTITIONS}");
        return Err(Error::new(ErrorKind::LimitReached, message).with_limit(MAX_PARTITIONS as u64));
    }
    Ok(())
}

/// Dead messages stay within their tenant, and go elsewhere.
pub(crate) fn check_dead_letter(name: &TopicName, config: &TopicConfig) -> Result<(), Error> {
    let Some(target) = &config.dead_letter else { return Ok(()) };
    let target = TopicName::parse(target)?;
    let problem = if target == *name {
        "that is the topic itself"
    } else if target.tenant() != name.tenant() {
        "that topic belongs to another tenant"
    } else {
        return Ok(());
    };
    let message = format!("dead_letter = {target}: {problem}; allowed: another topic of the same tenant, or none");
    Err(Error::new(ErrorKind::InvalidSetting, message))
}
