//! The checks that requests are admitted with: identity, permissions, topic lookup and limits.
//!
//! Each service validates its own requests with them, and `session::admit` dispatches. Authorization comes before
//! existence, so a principal learns nothing about topics that it may not use.

mod identity;
mod mirror;

use std::sync::Arc;

use bytes::Bytes;
use lockgate_catalog::TopicKind;
use lockgate_catalog::access::tenant::Tenant;
use lockgate_catalog::access::{Action, PrincipalKind};
use lockgate_catalog::amqp::AmqpChange;
use lockgate_catalog::features::{self, GROUPS};
use lockgate_catalog::view::{ClusterView, TopicView};
use lockgate_wire::batch::MAX_DECOMPRESSED_BYTES;
use lockgate_wire::name::TopicName;
use lockgate_wire::{Error, ErrorKind, NodeId, PartitionId, SubscriptionId, WallMs, proto};

pub use self::identity::{Identity, check_open, current, find_partition};
pub use self::mirror::{check_mirror, check_writable};
use crate::api::{ControllerRequest, NodeRequest, PartitionRequest, SecretRequest, not_enabled};
use crate::config::NodeConfig;
use crate::config::limits::{
    CHECKED_COMPRESSION_RATIO, CHECKED_DECOMPRESSED_BYTES_MIN, FIRST_FORWARDED_SUBSCRIPTION, PAGE,
};

/// The topic with this name, in its short or full form.
pub fn find_topic<'a>(view: &'a ClusterView, name: &str) -> Result<&'a Arc<TopicView>, Error> {
    let name = TopicName::parse(name)?.to_string();
    if let Some(topic) = view.topic_by_name(&name) {
        return Ok(topic);
    }
    view.backups.check_unreserved(&name)?;
    let message = format!("topic {name} does not exist; create it with: lockgate topic create {name}");
    Err(Error::new(ErrorKind::TopicNotFound, message))
}

/// The payload of a fetch that names no limit.
pub const DEFAULT_FETCH_BYTES: u32 = 1 << 20;

/// An admitted request, by the component that handles it.
pub enum Admitted<'a> {
    Hello(&'a proto::Hello),
    Reconcile(&'a proto::Reconcile),
    Ping,
    Close,
    Topology(&'a [String]),
    Describe {
        name: String,
    },
    Query(Query<'a>),
    Quotas(&'a proto::DescribeQuota),
    CheckQuota(proto::CheckQuota),
    /// Admission was the whole check.
    CheckTopic,
    Inspect(NodeRequest),
    Controller(ControllerRequest),
    /// It goes to the controller unless the view shows that it changes nothing.
    Amqp(Box<AmqpChange>),
    AmqpReply,
    Secret(SecretRequest),
    Partition(PartitionId, PartitionRequest),
    /// The session knows the subscription's partition.
    Credit {
        subscription: SubscriptionId,
        bytes: u64,
    },
    Unsubscribe {
        subscription: SubscriptionId,
    },
}

/// A listing that is answered from the view.
pub enum Query<'a> {
    Topics { after: &'a str, limit: usize },
    Principals { kind: PrincipalKind, after: &'a str, limit: usize },
    Tenants { after: &'a str, limit: usize },
    Roles { after: &'a str, limit: usize },
    CertificateRules { after: &'a str, limit: usize },
    OwnIdentity,
    Providers(Arc<Tenant>),
    WorkGroups(Arc<TopicView>),
    Amqp(proto::ListAmqp),
    Settings,
    Nodes,
    Replicas { node: NodeId, after: PartitionId, limit: usize },
}

impl Admitted<'_> {
    /// Whether a draining broker rejects it.
    pub fn is_new_work(&self) -> bool {
        match self {
            Self::Hello(_) | Self::Reconcile(_) | Self::Controller(_) | Self::Amqp(_) | Self::Secret(_) => true,
            Self::Partition(_, request) => request.needs().is_new_work,
            Self::Ping
            | Self::Close
            | Self::Topology(_)
            | Self::Describe { .. }
            | Self::Query(_)
            | Self::Quotas(_)
            | Self::CheckQuota(_)
            | Self::CheckTopic
            | Self::AmqpReply
            | Self::Inspect(_)
            | Self::Credit { .. }
            | Self::Unsubscribe { .. } => false,
        }
    }

    /// The memory to reserve for its response.
    #[inline]
    pub fn response_bytes(&self) -> u32 {
        if let Self::Partition(_, request) = self { request.needs().response_bytes as u32 } else { 0 }
    }
}

/// Where a request comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Client,
    /// Another protocol's frontend on this node, which builds its requests itself.
    Frontend,
    /// A frontend that has authorized each publish by its AMQP exchange.
    Router,
    /// A client, through a gateway that has admitted the request too.
    Gateway,
    /// A broker's own request.
    Broker,
}

/// What a request is checked against.
pub struct Admission<'a> {
    pub view: &'a ClusterView,
    pub node: &'a NodeConfig,
    pub identity: &'a mut Identity,
    pub source: Source,
    /// The client's connection. `None`: no exclusive queue locks the request out, because a broker has sent or admitted it.
    pub connection: Option<proto::AmqpConnection>,
    /// The timestamp for catalog changes.
    pub time: WallMs,
}

impl<'a> Admission<'a> {
    /// The full name of a topic on which the action is permitted.
    pub fn named(&self, name: &str, action: Action) -> Result<String, Error> {
        let name = TopicName::parse(name)?;
        match action {
            Action::View => self.identity.check_visible(self.view, &name)?,
            _ => self.identity.check_name(&name, action)?,
        }
        Ok(name.to_string())
    }

    pub fn check_groups_feature(&self) -> Result<(), Error> {
        let is_enabled = self.node.uses_all_features() || self.view.has_features(GROUPS);
        if is_enabled { Ok(()) } else { Err(not_enabled(GROUPS, ErrorKind::NotSupported)) }
    }

    pub fn change_topic(
        &self,
        name: &str,
        action: Action,
        request: ControllerRequest,
    ) -> Result<Admitted<'static>, Error> {
        self.named(name, action).map(|_| Admitted::Controller(request))
    }

    pub fn view_cluster<'r>(&self, query: Query<'r>) -> Result<Admitted<'r>, Error> {
        self.identity.check_cluster(Action::View).map(|()| Admitted::Query(query))
    }

    pub fn manage_cluster(&self, request: ControllerRequest) -> Result<Admitted<'static>, Error> {
        self.identity.check_cluster(Action::Manage).map(|()| Admitted::Controller(request))
    }

    /// The partition that a request names, if the action is permitted on it.
    pub fn locate(&mut self, topic_id: u64, partition: u32, action: Action) -> Result<PartitionId, Error> {
        find_partition(self.records(topic_id, action)?, partition)
    }

    /// The stream or queue that a request names, if the action is permitted on its records.
    pub fn records(&mut self, topic_id: u64, action: Action) -> Result<&'a TopicView, Error> {
        let topic = with_records(self.identity.topic(self.view, topic_id, action)?)?;
        if !matches!(action, Action::View | Action::Publish) {
            self.check_unlocked(topic)?;
        }
        Ok(topic)
    }

    /// No grant lets another connection read or remove the messages of an exclusive queue.
    pub fn check_unlocked(&self, topic: &TopicView) -> Result<(), Error> {
        if topic.owner().zip(self.connection).is_none_or(|(owner, own)| owner == own) {
            return Ok(());
        }
        let message =
            format!("queue {} is exclusive; only the connection that has declared it can use or change it", topic.name);
        Err(Error::new(ErrorKind::Forbidden, message))
    }

    /// Clients choose ids below 2^48, and gateways the ones above.
    pub fn subscription_id(&self, id: u64) -> Result<SubscriptionId, Error> {
        if id != 0 && (id >= FIRST_FORWARDED_SUBSCRIPTION) == (self.source == Source::Gateway) {
            return Ok(SubscriptionId(id));
        }
        let error = invalid(format!("subscription id {id} is not between 1 and 2^48 - 1"));
        Err(error.with_limit(FIRST_FORWARDED_SUBSCRIPTION - 1))
    }

    /// Checks how long a request wants to wait, and returns the size of its payload.
    pub fn long_poll(&self, max_bytes: u32, max_wait_ms: u32) -> Result<usize, Error> {
        let limits = &self.node.limits;
        if max_wait_ms > limits.fetch_wait_ms {
            let message = format!("max_wait_ms {max_wait_ms} exceeds the limit of {}", limits.fetch_wait_ms);
            return Err(invalid(message).with_limit(limits.fetch_wait_ms.into()));
        }
        let requested = if max_bytes == 0 { DEFAULT_FETCH_BYTES } else { max_bytes };
        // Half a frame leaves space for the body.
        Ok(requested.min(limits.common_frame_bytes() / 2) as usize)
    }
}

/// Rejects a cache where a request needs records.
pub fn with_records(topic: &TopicView) -> Result<&TopicView, Error> {
    if topic.kind == TopicKind::Cache {
        return Err(invalid(format!("{} is a cache and has no records; use `lockgate cache`", topic.name)));
    }
    Ok(topic)
}

/// An older build could not decode the command.
pub fn check_feature(admission: &Admission<'_>, feature: u64) -> Result<(), Error> {
    if admission.node.uses_all_features() || admission.view.has_features(feature) {
        return Ok(());
    }
    Err(missing_feature(feature))
}

pub fn missing_feature(feature: u64) -> Error {
    let message = format!(
        "this needs the cluster feature \"{}\"; upgrade every node, and leave cluster.finalize_features set to auto",
        features::names(feature)
    );
    Error::new(ErrorKind::NotSupported, message)
}

/// Whether every node stores entries of any size.
#[inline]
pub fn has_large_values(admission: &Admission<'_>) -> bool {
    admission.node.uses_all_features() || admission.view.has_features(features::LARGE_VALUES)
}

/// Checks a size against this node's own limits, which may be lower than a topic's.
pub fn check_node_limit(admission: &Admission<'_>, what: &str, bytes: u64) -> Result<(), Error> {
    let limits = admission.node.topic_limits(has_large_values(admission));
    let max = limits.max_batch_bytes();
    if bytes <= max {
        return Ok(());
    }
    let message =
        format!("{what} of {bytes} bytes exceeds this broker's limit of {max}; send less, or {}", limits.remedy(bytes));
    Err(Error::new(ErrorKind::BatchTooLarge, message).with_limit(max))
}

pub fn invalid(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidRequest, message)
}

#[inline]
pub fn at_most(what: &str, value: u64, max: u64) -> Result<(), Error> {
    if value <= max {
        Ok(())
    } else {
        Err(invalid(format!("{value} {what}; at most {max} are allowed")).with_limit(max))
    }
}

/// How much of a compressed batch is checked.
pub fn decompression_budget(batch: &Bytes) -> usize {
    (batch.len() * CHECKED_COMPRESSION_RATIO).clamp(CHECKED_DECOMPRESSED_BYTES_MIN, MAX_DECOMPRESSED_BYTES)
}

pub fn page(limit: u32) -> usize {
    if limit == 0 { PAGE } else { PAGE.min(limit as usize) }
}
