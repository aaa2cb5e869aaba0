//! Once a change of a topic's settings is confirmed, no node with a replica of it may delete by the earlier ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_catalog::features::MEMBERSHIP;
use lockgate_catalog::view::TopicView;
use lockgate_engine::ClusterView;
use lockgate_wire::{ConnectionId, Frame, FrameKind, NodeId, TopicId, TopicName, proto};

use super::Verdict;

/// Its name.
pub const NAME: &str = "deletions_follow_confirmed_settings";

/// Follows the clients' `AlterTopic` requests. `catalog` is the newest one of any node.
#[derive(Default)]
pub struct Confirmations {
    requests: BTreeMap<(ConnectionId, u64), TopicId>,
    confirmed: BTreeMap<TopicId, Arc<TopicView>>,
}

impl Confirmations {
    /// A broker has read such a request.
    pub fn requested(&mut self, catalog: &ClusterView, client: ConnectionId, frame: &Frame) {
        let name = frame.message().and_then(|body: proto::AlterTopic| TopicName::parse(&body.name));
        if let Some(topic) = name.ok().and_then(|name| catalog.topic_by_name(name.as_str())) {
            self.requests.insert((client, frame.request_id), topic.id);
        }
    }

    /// A broker has sent its response.
    pub fn responded(&mut self, catalog: &ClusterView, client: ConnectionId, frame: &Frame) {
        if let Some(topic) = self.requests.remove(&(client, frame.request_id))
            && let (FrameKind::Response, Ok(proto::AlterTopicOk { version })) = (frame.kind, frame.message())
            && let Some(changed) = catalog.topic(topic).filter(|topic| topic.version == version)
        {
            self.confirmed.insert(topic, changed.clone());
        }
    }

    /// Checks the view by which a node deletes. A recovered catalog may have lost confirmed changes.
    pub fn check(&self, catalog: &ClusterView, node: NodeId, view: &ClusterView) -> Verdict {
        let has_replica = |id: TopicId| {
            catalog.topic(id).is_some_and(|topic| topic.partitions.iter().any(|one| one.replica_on(node).is_some()))
        };
        for (id, confirmed) in self.confirmed.iter().filter(|_| catalog.epoch == 0 && view.has_features(MEMBERSHIP)) {
            if let Some(topic) = view.topic(*id).filter(|topic| topic.version < confirmed.version && has_replica(*id))
                && topic.config != confirmed.config
                && topic.partitions.iter().any(|one| one.replica_on(node).is_some())
            {
                let (name, version, confirmed) = (&topic.name, topic.version, confirmed.version);
                return Err(format!(
                    "node {node} deletes by version {version} of {name}, but {confirmed} is confirmed"
                ));
            }
        }
        Ok(())
    }
}
