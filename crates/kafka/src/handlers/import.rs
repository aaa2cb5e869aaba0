//! Translates another cluster's configurations, ACLs and group ids by the rules that apply to Kafka clients.
//!
//! A namespace has the form `TENANT/NAMESPACE/`. Errors are messages for the operator.

use std::collections::BTreeMap;

use lockgate_catalog::ClusterView;
use lockgate_catalog::defaults::KAFKA_DEFAULTS;
use lockgate_catalog::settings::{self, TopicLimits};
use lockgate_wire::TopicName;
use lockgate_wire::proto::{PrincipalKind, TopicKind};

use super::{acls, config_table};
use crate::group_ids;
use crate::topics::Namespace;

/// An ACL, with the numbers of Kafka's protocol.
#[derive(Clone, Debug)]
pub struct Acl {
    /// A topic, a group, the cluster or a transactional id.
    pub resource_type: i8,
    /// The resource's name or prefix.
    pub name: String,
    /// Literal or prefixed.
    pub pattern_type: i8,
    /// Such as `User:ann`.
    pub principal: String,
    /// The client's address, or `*`.
    pub host: String,
    /// Read, Write and so on.
    pub operation: i8,
    /// Allow or Deny.
    pub permission: i8,
}

pub(crate) fn current_defaults() -> ClusterView {
    let mut view = ClusterView::default();
    view.defaults_version = KAFKA_DEFAULTS;
    view
}

/// The principal and the grants that stand for an ACL.
pub fn grants(namespace: &str, acl: Acl) -> Result<((PrincipalKind, String), Vec<String>), String> {
    acls::imported(namespace, acl).map_err(|failure| failure.message)
}

/// The full name of the group with this id.
pub fn group_name(namespace: &str, id: &str) -> Result<TopicName, String> {
    group_ids::to_native(&current_defaults(), &Namespace(namespace.into()), id).map_err(|error| error.message)
}

/// Whether a configuration has to be copied even if the topic inherits it from its broker.
pub fn has_effect(config: &str) -> bool {
    config_table::has_effect(config)
}

/// A stream's settings for these configurations, in the form in which a broker reports them.
pub fn stream_settings(configs: &[(String, Option<String>)]) -> Result<BTreeMap<String, String>, String> {
    let set = config_table::to_settings(configs, &[]).map_err(|failure| failure.message)?;
    let config = settings::parse(TopicKind::Stream, &set, &TopicLimits::WIDEST).map_err(|error| error.message)?;
    Ok(config.own_settings())
}
