//! Listings, as functions of the view, the principal and the listener. They use only what this node knows, so they
//! are answered whichever nodes are unreachable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockgate_catalog::access::quota::Quota;
use lockgate_catalog::access::tenant::tenant_of;
use lockgate_catalog::access::{Action, PrincipalKind};
use lockgate_catalog::view::{Assignment, CATALOG, ClusterView, NodeView, TopicView};
use lockgate_catalog::work_group::{GROUP_SETTINGS, WorkGroup};
use lockgate_catalog::{TopicKind, amqp, settings};
use lockgate_engine_base::admission::{Identity, Query};
use lockgate_engine_base::api::Response;
use lockgate_engine_base::config::{DEFAULT_LISTENER, HTTP_LISTENER};
use lockgate_engine_base::runtime::Env;
use lockgate_engine_cluster::cluster::{PeerStatus, Peers};
use lockgate_engine_cluster::routing::Router;
use lockgate_engine_session::session::Listener;
use lockgate_wire::{NodeId, PartitionId, proto};

use super::tenancy::providers;

/// What queries read.
pub struct Queries<'a> {
    pub env: &'a Env,
    pub view: &'a ClusterView,
    pub router: &'a Router,
    pub peers: Option<&'a Peers>,
    pub identity: &'a Identity,
    pub listener: &'a Listener,
}

/// How many partitions a node has.
#[derive(Clone, Copy, Default)]
struct Load {
    leads: u32,
    holds: u32,
    unknown_leaders: u32,
}

impl Queries<'_> {
    pub fn run(&self, query: &Query<'_>) -> Response {
        match *query {
            Query::Topics { after, limit } => self.topics(after, limit).into(),
            Query::Principals { kind, after, limit } => self.principals(kind, after, limit).into(),
            Query::Tenants { after, limit } => self.tenants(after, limit).into(),
            Query::Roles { after, limit } => self.roles(after, limit).into(),
            Query::CertificateRules { after, limit } => self.certificate_rules(after, limit).into(),
            Query::Providers(ref tenant) => providers(tenant).into(),
            Query::OwnIdentity => self.own_identity().into(),
            Query::Settings => lockgate_engine_base::config::settings::list(&self.env.own, &self.view.settings).into(),
            Query::WorkGroups(ref topic) => work_groups(self.identity, topic).into(),
            Query::Amqp(ref request) => {
                amqp::list(self.view, request, |namespace, listed| self.identity.may_view_amqp(namespace, listed))
                    .into()
            }
            Query::Nodes => self.nodes().into(),
            Query::Replicas { node, after, limit } => self.replicas(node, after, limit).into(),
        }
    }

    fn is_visible(&self, topic: &TopicView) -> bool {
        self.identity.may_view(topic)
    }

    fn topics(&self, after: &str, limit: usize) -> proto::ListTopicsOk {
        let mut topics = self.view.topics_after(after).filter(|topic| !topic.is_system() && self.is_visible(topic));
        let page = topics.by_ref().take(limit).map(|topic| proto::TopicSummary {
            name: topic.name.clone(),
            topic_id: topic.id.0,
            kind: topic.kind as i32,
            partitions: topic.partitions.len() as u32,
            replication_factor: topic.replication_factor,
        });
        let page = page.collect();
        proto::ListTopicsOk { topics: page, more: topics.next().is_some(), may_be_stale: false }
    }

    /// A page ends early if the grants fill it.
    fn principals(&self, kind: PrincipalKind, after: &str, limit: usize) -> proto::ListPrincipalsOk {
        let visible = self.view.access.after(kind, after).filter(|one| {
            let tenant = tenant_of(&one.name);
            self.identity.oversees(tenant) || self.identity.may_on_principals(Action::View, tenant)
        });
        let described = visible.map(|principal| proto::Principal {
            name: principal.name.clone(),
            created_ms: principal.created.0,
            grants: principal.grants.iter().map(ToString::to_string).collect(),
            password_fingerprint: self
                .identity
                .check_manager_of(tenant_of(&principal.name))
                .ok()
                .map(|()| principal.credential.fingerprint()),
            quotas: Quota::OF_PRINCIPALS
                .into_iter()
                .map(|quota| self.view.access.quotas.describe(kind, &principal.name, quota))
                .filter(|status| status.limit.is_some())
                .collect(),
        });
        let (principals, more) = self.page(described, limit);
        proto::ListPrincipalsOk { principals, more, may_be_stale: false }
    }

    /// The announced leader. A standalone node leads everything.
    fn leader(&self, assignment: &Assignment) -> Option<NodeId> {
        match self.peers {
            Some(_) => self.router.leaders.of(assignment.partition),
            None => assignment.replicas.first().map(|sole| sole.node),
        }
    }

    fn nodes(&self) -> proto::ListNodesOk {
        let mut loads: BTreeMap<NodeId, Load> = BTreeMap::new();
        for assignment in self.view.assignments() {
            let leader = self.leader(assignment);
            if let Some(leader) = leader {
                loads.entry(leader).or_default().leads += 1;
            }
            for placed in &assignment.replicas {
                let load = loads.entry(placed.node).or_default();
                load.holds += 1;
                // A node knows what it leads itself.
                load.unknown_leaders += u32::from(leader.is_none() && placed.node != self.env.node.node);
            }
        }
        let config = &self.env.node;
        let configured =
            config.peers.iter().flat_map(|peers| peers.nodes.keys()).filter(|_| self.view.founders.is_empty());
        let nodes: BTreeSet<NodeId> = self.view.nodes.keys().chain(configured).copied().collect();
        let has_leader = self.peers.is_none() || self.router.leaders.of(CATALOG).is_some();
        let summary = |node| {
            let summary = self.node(node, loads.get(&node).copied().unwrap_or_default());
            let is_contradicted =
                self.view.nodes.get(&node).is_some_and(|known| known.is_running() != summary.is_reached);
            proto::NodeSummary { is_state_unknown: !has_leader && is_contradicted, ..summary }
        };
        let mut nodes: Vec<_> = nodes.into_iter().map(summary).collect();
        if !config.is_internal(&self.listener.name) && nodes.iter().any(|node| node.is_private) {
            nodes.iter_mut().for_each(|node| self.redact(node));
        }
        proto::ListNodesOk { answered_by: config.node.0, nodes, may_be_stale: false }
    }

    /// Removes the addresses of the private network, for a client outside it. Connection errors quote them too.
    fn redact(&self, node: &mut proto::NodeSummary) {
        node.peer_address.clear();
        let own = if *self.listener.name == *HTTP_LISTENER { DEFAULT_LISTENER } else { &self.listener.name };
        node.listeners.retain(|listener| listener.name == own);
        if !node.unreached_why.is_empty() {
            node.unreached_why = "see the broker's log, or connect through an internal listener".into();
        }
    }

    fn node(&self, node: NodeId, Load { leads, holds, unknown_leaders }: Load) -> proto::NodeSummary {
        let config = &self.env.node;
        let known = self.view.nodes.get(&node);
        let listener =
            |name: &str, endpoints: &[String]| proto::NodeListener { name: name.into(), endpoints: endpoints.into() };
        let listeners = known.iter().flat_map(|known| &known.listeners);
        let address = match &config.peers {
            Some(settings) if node == config.node => Some(settings.own_address(node)),
            _ => self.peers.and_then(|peers| peers.address_of(node)).map(ToString::to_string),
        };
        let NodeView { profile, membership, registered, .. } = &known.cloned().unwrap_or_default();
        let roles = [("controller", profile.lacks_controller_role), ("broker", profile.lacks_broker_role)];
        let mut summary = proto::NodeSummary {
            node_id: node.0,
            listeners: listeners.map(|(name, endpoints)| listener(name, endpoints)).collect(),
            peer_address: address.unwrap_or_default(),
            incarnation: known.map_or(0, |known| known.incarnation),
            leads,
            holds,
            unknown_leaders,
            zone: known.map(|known| known.zone.clone()).unwrap_or_default(),
            is_private: known.is_some_and(|known| known.is_private),
            leads_catalog: self.peers.is_none() || self.router.leaders.of(CATALOG) == Some(node),
            state: membership.state,
            state_since_ms: if membership.since_ms == 0 { registered.0 } else { membership.since_ms },
            intent: membership.intent,
            roles: roles.into_iter().filter(|(_, lacks)| !lacks).map(|(role, _)| role.to_owned()).collect(),
            is_voter: !membership.is_follower,
            region: profile.region.clone(),
            labels: profile.labels.clone(),
            weight: known.map_or(0, NodeView::weight),
            max_replicas: profile.max_replicas,
            ..Default::default()
        };
        if node == config.node {
            // A standalone node registers no listeners.
            if summary.listeners.is_empty() && !self.listener.endpoints.is_empty() {
                summary.listeners.push(listener(&self.listener.name, &self.listener.endpoints));
            }
            let incarnation = config.incarnation;
            let version = config.version.clone();
            return proto::NodeSummary { is_reached: true, incarnation, version, ..summary };
        }
        match self.peers.and_then(|peers| peers.status(node)) {
            Some(PeerStatus { version, unreachable: None }) => {
                proto::NodeSummary { is_reached: true, version: version.into(), ..summary }
            }
            Some(PeerStatus { version, unreachable: Some(unreachable) }) => proto::NodeSummary {
                version: version.into(),
                unreached_ms: self.env.now.mono.ms_since(unreachable.since),
                unreached_why: unreachable.why.clone(),
                detour_node: self.router.detours.via(node).map_or(0, |via| via.0),
                ..summary
            },
            None => proto::NodeSummary { unreached_why: "it has not registered a peer address".into(), ..summary },
        }
    }

    /// The visible partitions after `after` that have a replica on a node.
    fn replicas(&self, node: NodeId, after: PartitionId, limit: usize) -> proto::ListReplicasOk {
        let is_listed = |topic: &&Arc<TopicView>| topic.id >= after.topic && self.is_visible(topic);
        let topics = self.view.topics().filter(is_listed);
        let partitions = topics.flat_map(|topic| topic.partitions.iter().map(move |assignment| (topic, assignment)));
        let mut held =
            partitions.filter(|(_, assignment)| assignment.partition > after && assignment.replica_on(node).is_some());
        let page = held.by_ref().take(limit).map(|(topic, assignment)| proto::ReplicaSummary {
            topic_id: topic.id.0,
            topic: topic.name.clone(),
            partition: assignment.partition.partition,
            leader_node: self.leader(assignment).map_or(0, |leader| leader.0),
        });
        let replicas = page.collect();
        proto::ListReplicasOk { replicas, more: held.next().is_some(), may_be_stale: false }
    }
}

fn work_groups(identity: &Identity, topic: &TopicView) -> proto::ListWorkGroupsOk {
    let describe = |(name, group): (&String, &WorkGroup)| {
        let settings = settings::describe(TopicKind::Queue, &group.config(topic)).into_iter();
        let settings = settings.filter(|setting| GROUP_SETTINGS.contains(&setting.name));
        proto::WorkGroup {
            name: name.clone(),
            paused: group.is_paused,
            settings: settings.map(|setting| (setting.name.to_owned(), setting.value)).collect(),
            overridden: group.overridden().into_iter().map(str::to_owned).collect(),
        }
    };
    let is_visible = |name: &str| {
        topic.is_queue_itself(name)
            || identity.check_group_not_denied(&format!("{}/{name}", topic.namespace()), Action::View).is_ok()
    };
    let groups = topic.work_groups.iter().filter(|(name, _)| topic.kind != TopicKind::Cache && is_visible(name));
    proto::ListWorkGroupsOk { groups: groups.map(describe).collect(), may_be_stale: false }
}
