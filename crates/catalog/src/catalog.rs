//! The state machine: commands in log order go in, the state moves, an outcome comes out.
//!
//! A command that is refused changes nothing but the position up to which the log is applied. A refusal depends on the
//! state and the command alone, so every replica refuses alike. Lives on shard 0 of a node with role controller.

use std::sync::Arc;

use lockgate_wire::{Error, ErrorKind, LogIndex, ProducerId, ReplicaId, TopicId};

use crate::ids::Ids;
use crate::view::CATALOG;
use crate::{Access, ClusterView, Command, NodeView};

/// The cluster's metadata. The default is that of a cluster before its first command.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Catalog {
    /// The state that everybody sees.
    pub(crate) view: ClusterView,
    /// The last command that was handled, refused or not.
    pub(crate) applied: LogIndex,
    pub(crate) ids: Ids,
}

/// What an applied command did.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The cluster has its identity and its first node.
    ClusterInitialised,
    /// Everybody knows how the node is reached.
    NodeRegistered,
    /// The features are enabled.
    FeaturesFinalized,
    /// Membership or placement has changed.
    ClusterChanged,
    /// The topic is there.
    TopicCreated {
        /// Its id.
        topic: TopicId,
    },
    /// The topic has its new settings.
    TopicAltered {
        /// The topic's new version.
        version: u64,
    },
    /// The work group was created, changed or deleted.
    WorkGroupChanged,
    /// An AMQP definition is as requested.
    AmqpChanged,
    /// The topic is gone for good.
    TopicDeleted {
        /// The id that it had.
        topic: TopicId,
    },
    /// The topic has its new partitions, which wait for the old ones' fences.
    PartitionsAdded {
        /// Its id.
        topic: TopicId,
    },
    /// The new partitions take publishes.
    PartitionsOpened {
        /// The topic's id.
        topic: TopicId,
    },
    /// The replica has another id, or has joined under it.
    ReplicaReplaced,
    /// All replicas of the node have other ids.
    NodeReplaced,
    /// A block of producer ids, nobody else's.
    ProducerIds {
        /// The first one.
        first: ProducerId,
        /// How many follow each other from there.
        count: u32,
    },
    /// The nodes' settings are as wished.
    SettingsChanged {
        /// Their new version.
        version: u64,
    },
    /// A user or an API key is there, has another password or other grants, or is gone.
    AccessChanged,
}

impl Catalog {
    /// Applies the command at this index of the log.
    ///
    /// # Panics
    /// If the index is not above the last one: the log was fed out of order.
    pub fn apply(&mut self, index: LogIndex, command: &Command) -> Result<Outcome, Error> {
        assert!(index > self.applied, "log index {index} is applied after {}", self.applied);
        self.applied = index;
        let nodes = self.view.nodes.clone();
        let outcome = self.dispatch(command)?;
        if !Arc::ptr_eq(&nodes, &self.view.nodes) {
            self.release_lost_connections(&nodes);
        }
        (self.view.version, self.view.last_replica) = (index.0, self.last_replica());
        Ok(outcome)
    }

    fn dispatch(&mut self, command: &Command) -> Result<Outcome, Error> {
        match command {
            Command::InitCluster { cluster_id, node, defaults_version, time } => {
                self.init_cluster(*cluster_id, *node, *defaults_version, *time)
            }
            _ if !self.view.is_initialised() => {
                Err(Error::new(ErrorKind::InvalidRequest, "the cluster is not initialised yet; nothing can be changed"))
            }
            Command::RegisterNode { node, disk, incarnation, start, listeners, zone, is_private, time } => {
                let said = NodeView {
                    registered: *time,
                    disk: *disk,
                    incarnation: *incarnation,
                    start: *start,
                    listeners: listeners.clone(),
                    zone: zone.clone(),
                    is_private: *is_private,
                    ..NodeView::default()
                };
                self.register_node(*node, said)
            }
            Command::FinalizeFeatures { features, defaults_version, .. } => {
                if features & !self.view.features & crate::features::NEGATIVE_OFFSETS != 0 {
                    self.view.defaults_version = *defaults_version;
                }
                self.view.features = crate::features::union(self.view.features, *features);
                Ok(Outcome::FeaturesFinalized)
            }
            Command::ChangeCluster { change, time } => {
                self.change_cluster(change, *time).map(|()| Outcome::ClusterChanged)
            }
            Command::CreateTopic { name, .. } => {
                self.view.backups.check_unreserved(name)?;
                self.create_topic(command)
            }
            Command::AlterTopic { name, set, if_version, .. } => self.alter_topic(name, set, *if_version),
            Command::ChangeWorkGroup { change, .. } => self.change_work_group(change),
            Command::ChangeAmqp { change, .. } => self.change_amqp(change),
            Command::RestoreAmqp { definitions, .. } => Ok(self.restore_amqp(definitions)),
            Command::DeleteTopic { name, .. } => self.delete_topic(name),
            Command::AddPartitions { name, partitions, placement, is_manual, .. } => {
                self.add_partitions(name, *partitions, placement, *is_manual)
            }
            Command::OpenPartitions { topic, version, fences, .. } => self.open_partitions(*topic, *version, fences),
            Command::ReplaceReplica { partition: CATALOG, replica, .. } => self.replace_catalog_replica(*replica),
            Command::ReplicaJoined { partition: CATALOG, replica, .. } => Ok(self.catalog_replica_joined(*replica)),
            Command::ReplaceReplica { partition, replica, .. } => self.replace_replica(*partition, *replica),
            Command::ReplicaJoined { partition, replica, .. } => Ok(self.replica_joined(*partition, *replica)),
            Command::ReplaceNode { node, .. } => self.replace_node(*node),
            Command::AllocateProducerIds { count, time } => self.allocate_producer_ids(*count, *time),
            Command::ChangeSettings { set, if_version, .. } => self.change_settings(set, *if_version),
            Command::ChangeTenancy { change, time } => self.change_tenancy(change, *time),
            Command::CreatePrincipal { .. }
            | Command::SetPassword { .. }
            | Command::DeletePrincipal { .. }
            | Command::ChangeGrants { .. } => self.change_access(command),
        }
    }

    /// The state as an immutable value; shares with earlier ones what did not change.
    pub fn view(&self) -> ClusterView {
        self.view.clone()
    }

    /// Who there is, and what each may do.
    #[inline]
    pub fn access(&self) -> &Access {
        &self.view.access
    }

    /// The log index of the last command that changed anything.
    #[inline]
    pub fn version(&self) -> u64 {
        self.view.version
    }

    /// The newest replica of a partition: ids only grow.
    pub fn last_replica(&self) -> ReplicaId {
        ReplicaId(self.ids.replicas)
    }

    /// The log index of the last command that was handled, refused or not.
    pub fn applied(&self) -> LogIndex {
        self.applied
    }
}

#[cfg(test)]
mod tests;
