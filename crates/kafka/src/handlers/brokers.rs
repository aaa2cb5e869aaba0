//! The brokers as Kafka clients see them: one per address.
//!
//! Brokers that share an address, such as a load balancer's, appear as one virtual broker, because several ids on one
//! address break some clients. A private broker appears as the gateway that the engine has chosen for it.

use std::collections::BTreeMap;

use lockgate_wire::partitioner::murmur2;
use lockgate_wire::{HostPort, NodeId, proto};

use crate::context::Cx;
use crate::errors::NativeResult;

/// The ids of virtual brokers start above every node id.
const FIRST_VIRTUAL_ID: i32 = 1_000_000;

#[derive(Clone)]
pub(super) struct Broker {
    pub(super) id: i32,
    pub(super) address: HostPort,
}

impl Broker {
    /// Its node's zone. A virtual broker has none.
    pub(super) fn rack(&self, cx: &Cx) -> Option<String> {
        Some(cx.view().nodes.get(&NodeId(self.id as u32))?.zone.clone()).filter(|zone| !zone.is_empty())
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
        let id = cx.hello.borrow().as_ref().map_or(0, |hello| hello.node_id as i32);
        Self { own: Broker { id, address: cx.environment.local_address.clone() }, advertised: BTreeMap::new() }
    }

    pub(super) async fn load(cx: &Cx) -> NativeResult<Self> {
        let topology: proto::TopologyOk = cx.call(proto::Topology::default()).await?;
        let mut brokers = Self::local(cx);
        for proto::Broker { node_id, endpoints } in &topology.brokers {
            let Some((text, address)) = endpoints.first().and_then(|text| Some((text, HostPort::parse(text).ok()?)))
            else {
                continue;
            };
            let shared_id = FIRST_VIRTUAL_ID + (murmur2(text.as_bytes()) % FIRST_VIRTUAL_ID as u32) as i32;
            let entry = brokers.advertised.entry(text.clone());
            entry.and_modify(|broker| broker.id = shared_id).or_insert(Broker { id: *node_id as i32, address });
        }
        let own = topology.brokers.iter().find(|broker| broker.node_id as i32 == brokers.own.id);
        brokers.own = brokers.at(own.map_or(&[], |own| &own.endpoints)).clone();
        Ok(brokers)
    }

    /// Where clients send a partition's requests. With a single address, that does not depend on who the leader is.
    pub(super) fn leader_of(&self, partition: &proto::PartitionTopology) -> Option<&Broker> {
        (partition.leader_node != 0 || self.advertised.len() <= 1).then(|| self.at(&partition.endpoints))
    }

    /// The broker with these addresses. Without any, this one serves or forwards the requests.
    pub(super) fn at(&self, endpoints: &[String]) -> &Broker {
        endpoints.first().and_then(|address| self.advertised.get(address)).unwrap_or(&self.own)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Broker> {
        let own = Some(&self.own).filter(|own| self.advertised.values().all(|other| other.id != own.id));
        own.into_iter().chain(self.advertised.values())
    }
}
