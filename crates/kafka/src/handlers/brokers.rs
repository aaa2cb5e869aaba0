//! The brokers as Kafka clients see them: one per address.
//!
//! Brokers that share an address, such as a load balancer's, appear as one virtual broker, because several ids on one
//! address break some clients. A private broker appears as the gateway that the engine has chosen for it. As in
//! Kafka, a broker that accepts no clients is not listed: some clients keep trying it for as long as it is.

use std::collections::BTreeMap;

use lockgate_catalog::ClusterView;
use lockgate_catalog::view::{Assignment, NodeView};
use lockgate_wire::partitioner::murmur2;
use lockgate_wire::{HostPort, NodeId, PartitionId, TopicId, proto};

use crate::context::Cx;
use crate::errors::NativeResult;

/// The ids of virtual brokers start above every node id.
const FIRST_VIRTUAL_ID: i32 = 1_000_000;

/// A drained node keeps its listeners open until it shuts down.
pub(super) fn accepts_clients(node: &NodeView) -> bool {
    node.is_running() && !node.is_stopping()
}

#[derive(Clone)]
pub(super) struct Broker {
    pub(super) id: i32,
    pub(super) address: HostPort,
    /// The zone of all of its nodes, if they have one in common.
    pub(super) rack: Option<String>,
    /// At least one of its nodes [accepts clients](accepts_clients).
    pub(super) is_running: bool,
}

impl Broker {
    fn of(view: &ClusterView, node: u32, address: HostPort) -> Self {
        let known = view.nodes.get(&NodeId(node));
        Self {
            id: node as i32,
            address,
            rack: known.map(|known| known.zone.clone()).filter(|zone| !zone.is_empty()),
            is_running: known.is_none_or(accepts_clients),
        }
    }

    /// Adds another node with the same address.
    fn merge(&mut self, address: &str, other: &Self) {
        self.id = FIRST_VIRTUAL_ID + (murmur2(address.as_bytes()) % FIRST_VIRTUAL_ID as u32) as i32;
        self.rack.take_if(|rack| other.rack.as_ref() != Some(rack));
        self.is_running |= other.is_running;
    }
}

pub(super) struct Brokers {
    /// The one that the client has reached.
    pub(super) own: Broker,
    /// By the first address that they advertise.
    pub(super) advertised: BTreeMap<String, Broker>,
}

impl Brokers {
    /// Only this broker, for a client that may not see the others.
    pub(super) fn local(cx: &Cx) -> Self {
        let node = cx.with(|state| state.hello.as_ref().map_or(0, |hello| hello.node_id));
        Self { own: Broker::of(&cx.view(), node, cx.environment.local_address.clone()), advertised: BTreeMap::new() }
    }

    pub(super) async fn load(cx: &Cx) -> NativeResult<Self> {
        let topology: proto::TopologyOk = cx.call(proto::Topology::default()).await?;
        let mut brokers = Self::local(cx);
        let view = cx.view();
        for proto::Broker { node_id, endpoints } in &topology.brokers {
            let Some((text, address)) = endpoints.first().and_then(|text| Some((text, HostPort::parse(text).ok()?)))
            else {
                continue;
            };
            let broker = Broker::of(&view, *node_id, address);
            brokers.advertised.entry(text.clone()).and_modify(|known| known.merge(text, &broker)).or_insert(broker);
        }
        let own = topology.brokers.iter().find(|broker| broker.node_id as i32 == brokers.own.id);
        brokers.own = brokers.at(own.map_or(&[], |own| &own.endpoints)).clone();
        Ok(brokers)
    }

    /// Where clients send a partition's requests. With a single address, that does not depend on who the leader is.
    pub(super) fn leader_of(&self, partition: &proto::PartitionTopology) -> Option<&Broker> {
        (partition.leader_node != 0 || self.advertised.len() <= 1).then(|| self.at(&partition.endpoints))
    }

    /// The partitions of the groups' topic whose groups and transactions this broker lists.
    pub(super) fn own_coordinators(&self, view: &ClusterView, topic: &proto::TopicTopology) -> Vec<u32> {
        let is_own = |one: &&proto::PartitionTopology| {
            let assignment = view.assignment(PartitionId { topic: TopicId(topic.topic_id), partition: one.partition });
            self.lists(one, assignment.is_some_and(|assignment| view.lacks_majority(assignment)))
        };
        topic.partitions.iter().filter(is_own).map(|one| one.partition).collect()
    }

    /// A broker's listing can only fail as a whole, so just the first broker reports a coordinator that has lost its
    /// majority. During an election, brokers disagree about the leader, and each that knows none has to report it. A
    /// leader that is not listed counts as none, because clients do not ask it.
    fn lists(&self, coordinator: &proto::PartitionTopology, lacks_majority: bool) -> bool {
        match self.leader_of(coordinator) {
            Some(leader) if leader.id == self.own.id => true,
            Some(leader) if leader.is_running => false,
            _ => !lacks_majority || self.listed(|_| false).all(|broker| broker.id >= self.own.id),
        }
    }

    /// The broker with these addresses. Without any, this one serves or forwards the requests.
    pub(super) fn at(&self, endpoints: &[String]) -> &Broker {
        endpoints.first().and_then(|address| self.advertised.get(address)).unwrap_or(&self.own)
    }

    /// Including those that have stopped.
    pub(super) fn all(&self) -> impl Iterator<Item = &Broker> {
        let own = Some(&self.own).filter(|own| self.advertised.values().all(|other| other.id != own.id));
        own.into_iter().chain(self.advertised.values())
    }

    /// The brokers that a response lists. One can lead a partition before the catalog knows that it is back.
    pub(super) fn listed(&self, leads: impl Fn(i32) -> bool) -> impl Iterator<Item = &Broker> {
        self.all().filter(move |broker| broker.is_running || broker.id == self.own.id || leads(broker.id))
    }

    /// The id of each replica, in order. One without an address of its own takes the id of a broker in its zone, because
    /// Java follows a referral only to a broker that the metadata lists as a replica.
    pub(super) fn of_replicas(
        &self,
        view: &ClusterView,
        assignment: &Assignment,
        partition: &proto::PartitionTopology,
    ) -> Vec<i32> {
        let mut ids = Vec::from_iter(assignment.replicas.iter().map(|one| one.node.0 as i32));
        if self.all().count() <= 1 {
            return ids;
        }
        for (at, replica) in assignment.replicas.iter().enumerate() {
            let has_address = self.all().any(|broker| broker.id == ids[at]);
            let Some(node) = view.nodes.get(&replica.node).filter(|_| !has_address) else { continue };
            let is_free =
                |one: &&Broker| one.is_running && one.rack.as_ref() == Some(&node.zone) && !ids.contains(&one.id);
            let mut free = Vec::from_iter(self.all().filter(is_free));
            free.sort_by_key(|broker| broker.id);
            // The leader's gateway is listed anyway, and would otherwise displace another zone's.
            let shown = self.leader_of(partition).map(|broker| broker.id);
            if let Some(gateway) = free.iter().find(|broker| Some(broker.id) == shown) {
                ids[at] = gateway.id;
            } else if !free.is_empty() {
                let turn = assignment.partition.topic.0 as usize + assignment.partition.partition as usize;
                ids[at] = free[turn % free.len()].id;
            }
        }
        ids
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_running_broker_reports_a_coordinator_without_a_majority() {
        let address = |id: i32| format!("broker-{id}:7400");
        let broker =
            |id| Broker { id, address: HostPort::parse(&address(id)).unwrap(), rack: None, is_running: id != 1 };
        let listers = |coordinator: proto::PartitionTopology, lacks_majority| {
            let advertised: BTreeMap<_, _> = (1..=4).map(|id| (address(id), broker(id))).collect();
            let lists = |own: &i32| {
                Brokers { own: broker(*own), advertised: advertised.clone() }.lists(&coordinator, lacks_majority)
            };
            Vec::from_iter((2..=4).filter(lists))
        };
        assert_eq!(listers(proto::PartitionTopology::default(), true), [2]);
        assert_eq!(listers(proto::PartitionTopology::default(), false), [2, 3, 4]);
        let led_by = |id: i32| proto::PartitionTopology {
            leader_node: id as u32,
            endpoints: vec![address(id)],
            ..Default::default()
        };
        assert_eq!(listers(led_by(3), false), [3]);
        // Broker 1 is shutting down, or has stopped with the only replica.
        assert_eq!(listers(led_by(1), false), [2, 3, 4]);
        assert_eq!(listers(led_by(1), true), [2]);
    }
}
