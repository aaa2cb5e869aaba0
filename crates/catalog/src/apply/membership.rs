//! Nodes: registration, states, the operator's intent, voters, and removal.

use std::sync::Arc;

use lockgate_wire::{Error, ErrorKind, HostPort, NodeId, Uid, WallMs};

use crate::change::{ClusterChange, IntentChange, Registration, StateChange};
use crate::features::MEMBERSHIP;
use crate::limits::{MAX_LABEL_BYTES, MAX_LABELS, MAX_NODE_ID, MAX_WEIGHT};
use crate::node::{NodeIntent, NodeProfile, NodeState, RemovedNode};
use crate::{Catalog, NodeView};

/// How many earlier removed disks of a reused node id stay refused.
const EARLIER_DISKS: usize = 8;

impl Catalog {
    pub(crate) fn change_cluster(&mut self, change: &ClusterChange, time: WallMs) -> Result<(), Error> {
        match change {
            ClusterChange::Enable(_) if self.view.has_features(MEMBERSHIP) => Ok(()),
            ClusterChange::Enable(founders) => {
                self.view.features |= MEMBERSHIP;
                // Not this command's time: two leaders of one cluster may each have proposed it.
                let created = self.view.nodes.values().map(|known| known.registered).min().unwrap_or(time);
                self.view.lineage = created.0.unsigned_abs().max(1);
                self.view.founders = founders.nodes.iter().copied().map(NodeId).collect();
                Ok(())
            }
            ClusterChange::RestoreAccess(snapshot) => self.restore_access(snapshot),
            ClusterChange::Separate(cluster_id) => self.separate(cluster_id),
            ClusterChange::Backup(change) => {
                change.action.iter().try_for_each(|action| self.change_backups(action, time))
            }
            _ if !self.view.has_features(MEMBERSHIP) => {
                Err(invalid("the feature \"membership\" is not enabled".into()))
            }
            ClusterChange::Register(registration) => self.register(registration, time),
            ClusterChange::State(change) => self.change_state(*change, time),
            ClusterChange::Intent(change) => self.change_intent(*change, time),
            ClusterChange::Promote(node) => self.promote(NodeId(*node)),
            ClusterChange::Demote(node) => self.demote(NodeId(*node)),
            ClusterChange::Delete(node) => self.delete_node(NodeId(*node), time),
            ClusterChange::Partitions(all) => self.change_partitions(&all.changes, time),
            ClusterChange::Assign(change) => self.change_assignments(change),
            ClusterChange::Replication(change) => self.change_replication(*change),
            ClusterChange::RecoverCatalog(node) => self.recover(NodeId(*node)),
            ClusterChange::Activate(tenure) => {
                self.activate(*tenure);
                Ok(())
            }
            ClusterChange::Import(import) => self.import(*import),
        }
    }

    fn register(&mut self, registration: &Registration, time: WallMs) -> Result<(), Error> {
        let (node, own) = (NodeId(registration.node), NodeView { registered: time, ..registration.to_node() });
        check_profile(node, &own.profile)?;
        self.check_not_removed(node, own.disk)?;
        let (is_new, address) = (!self.view.nodes.contains_key(&node), &own.profile.peer_address);
        // The address of a node that is down may have been given to another machine.
        let has_address = |(other, known): &(&NodeId, &NodeView)| {
            **other != node && known.is_running() && known.profile.peer_address == *address
        };
        if let Some((other, _)) = self.view.nodes.iter().find(has_address) {
            let message = format!(
                "the peer address {address} of node {node} belongs to node {other}; set broker.peer_advertise to an \
                 address of its own"
            );
            // Members that have swapped addresses succeed once the other's old incarnation has expired.
            return Err(Error::new(if is_new { ErrorKind::InvalidRequest } else { ErrorKind::Overloaded }, message));
        }
        let is_founder =
            self.view.founders.contains(&node) && !self.view.removed_nodes.contains_key(&node) && self.view.epoch == 0;
        let profile = own.profile.clone();
        self.register_node(node, own)?;
        self.update(node, |known| {
            known.profile = profile;
            known.membership.is_follower |= is_new && !is_founder;
            known.membership.has_begun_shutdown = false;
            set_running(known, time);
        })
    }

    fn change_state(&mut self, change: StateChange, time: WallMs) -> Result<(), Error> {
        self.update(NodeId(change.node), |known| {
            // Only a registration revives a node.
            if known.incarnation == change.incarnation && known.is_running() {
                // The time tells one shutdown from the next, also while the state stays the same.
                if change.is_stopping && !std::mem::replace(&mut known.membership.has_begun_shutdown, true) {
                    known.membership.since_ms = time.0;
                }
                set_state(known, change.state(), time);
            }
        })
    }

    fn change_intent(&mut self, change: IntentChange, time: WallMs) -> Result<(), Error> {
        let node = NodeId(change.node);
        self.node(node)?;
        if change.intent() == NodeIntent::Remove {
            let others = self.view.nodes.iter().filter(|(other, known)| **other != node && !known.is_being_removed());
            if others.clone().all(|(_, known)| known.profile.lacks_controller_role) {
                return Err(invalid(format!(
                    "node {node} cannot be removed: no other node has the controller role; add one first"
                )));
            }
        }
        self.update(node, |known| {
            known.membership.set_intent(change.intent());
            if known.is_running() {
                set_running(known, time);
            }
        })
    }

    fn promote(&mut self, node: NodeId) -> Result<(), Error> {
        if self.view.is_voter(node) || self.view.nodes.values().any(|known| known.is_joining) {
            return Err(invalid(format!("node {node} is a voter already, or another node is becoming one")));
        }
        let since = self.applied;
        self.update(node, |known| {
            (known.membership.is_follower, known.is_joining, known.catalog_since) = (false, true, since);
        })
    }

    /// The replica keeps its id: its vote may be needed for the change that removes it from the group.
    fn demote(&mut self, node: NodeId) -> Result<(), Error> {
        if !self.view.voters().any(|other| other != node && !self.view.nodes[&other].is_joining) {
            return Err(invalid(format!("node {node} is the catalog's last voter")));
        }
        self.update(node, |known| (known.membership.is_follower, known.is_joining) = (true, false))
    }

    fn delete_node(&mut self, node: NodeId, time: WallMs) -> Result<(), Error> {
        let known = self.node(node)?;
        let holds = self.view.load(node).held;
        if holds > 0 || self.view.is_voter(node) || !known.is_being_removed() {
            return Err(invalid(format!(
                "node {node} cannot be deleted: it holds {holds} replicas, votes on the catalog, or was resumed"
            )));
        }
        let earlier = self.view.removed_nodes.get(&node).into_iter().flat_map(RemovedNode::disks);
        let earlier_disks = earlier.take(EARLIER_DISKS).cloned().collect();
        let removed = RemovedNode { disk: known.disk.0.to_vec(), time_ms: time.0, earlier_disks };
        Arc::make_mut(&mut self.view.removed_nodes).insert(node, removed);
        Arc::make_mut(&mut self.view.nodes).remove(&node);
        Ok(())
    }

    pub(super) fn check_not_removed(&self, node: NodeId, disk: Uid) -> Result<(), Error> {
        if self.view.is_removed(node, &disk.0) {
            return Err(invalid(format!(
                "node {node} was removed from the cluster; to add it again, start it with an empty data directory"
            )));
        }
        Ok(())
    }

    pub(super) fn node(&self, node: NodeId) -> Result<&NodeView, Error> {
        let missing = || invalid(format!("node {node} is not a member of the cluster; see `lockgate node list`"));
        self.view.nodes.get(&node).ok_or_else(missing)
    }

    fn update(&mut self, node: NodeId, change: impl FnOnce(&mut NodeView)) -> Result<(), Error> {
        self.node(node)?;
        change(Arc::make_mut(&mut self.view.nodes).get_mut(&node).expect("it was just looked up"));
        Ok(())
    }
}

fn set_running(node: &mut NodeView, time: WallMs) {
    let is_draining = node.is_drained() || node.membership.has_begun_shutdown;
    set_state(node, if is_draining { NodeState::Draining } else { NodeState::Live }, time);
}

fn set_state(node: &mut NodeView, state: NodeState, time: WallMs) {
    if node.membership.state() != state {
        node.membership.set_state(state);
        node.membership.since_ms = time.0;
    }
}

fn check_profile(node: NodeId, profile: &NodeProfile) -> Result<(), Error> {
    let NodeProfile { peer_address, region, labels, weight, .. } = profile;
    let mut texts = labels.keys().chain(labels.values()).chain([region]);
    let problem = if node.0 > MAX_NODE_ID {
        format!("node ids go up to {MAX_NODE_ID}")
    } else if HostPort::parse(peer_address).is_err() {
        "its peer address is not a host and a port".to_owned()
    } else if labels.len() > MAX_LABELS || texts.any(|text| text.len() > MAX_LABEL_BYTES) {
        format!("it may have {MAX_LABELS} labels; a region, label name or value may have {MAX_LABEL_BYTES} bytes")
    } else if *weight > MAX_WEIGHT {
        format!("its weight {weight} exceeds {MAX_WEIGHT}")
    } else {
        return Ok(());
    };
    Err(invalid(format!("node {node} cannot be registered: {problem}")))
}

pub(super) fn invalid(message: String) -> Error {
    Error::new(ErrorKind::InvalidRequest, message)
}
