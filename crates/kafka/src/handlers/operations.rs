//! Grants as Kafka's ACL operations. Admin tools request a login's own to decide which actions to offer.

use lockgate_catalog::access::{Action, Grant, TopicRights};
use lockgate_wire::proto;

use crate::context::Cx;

pub(super) const ALL: i8 = 2;
pub(super) const READ: i8 = 3;
pub(super) const WRITE: i8 = 4;
pub(super) const CREATE: i8 = 5;
pub(super) const DELETE: i8 = 6;
pub(super) const ALTER: i8 = 7;
pub(super) const DESCRIBE: i8 = 8;
const CLUSTER_ACTION: i8 = 9;
pub(super) const DESCRIBE_CONFIGS: i8 = 10;
pub(super) const ALTER_CONFIGS: i8 = 11;
pub(super) const IDEMPOTENT_WRITE: i8 = 12;

/// Without the operations that any grant implies.
pub(super) fn on_topic(rights: TopicRights) -> impl Iterator<Item = i8> {
    const BY_ACTION: [(Action, i8); 6] = [
        (Action::Read, READ),
        (Action::Write, WRITE),
        (Action::Create, CREATE),
        (Action::Delete, DELETE),
        (Action::Alter, ALTER),
        (Action::Configure, ALTER_CONFIGS),
    ];
    BY_ACTION.into_iter().filter(move |(action, _)| rights.allow(*action)).map(|(_, operation)| operation)
}

/// The bit field for a resource that the login has been allowed to describe.
fn bits(operations: impl Iterator<Item = i8>) -> i32 {
    operations.chain([DESCRIBE, DESCRIBE_CONFIGS]).fold(0, |bits, operation| bits | 1 << operation)
}

/// A login's grants. The engine authorizes every request that it gets, so they mostly just inform the client.
pub(super) struct Authorized(Vec<Grant>);

impl Authorized {
    pub(super) async fn load_if(cx: &Cx, is_requested: bool) -> Option<Self> {
        let own: proto::WhoAmIOk = is_requested.then(|| cx.call(proto::WhoAmI {}))?.await.ok()?;
        let grants = own.grants.iter().filter_map(|grant| Grant::parse(grant).ok());
        Some(Self(if own.is_anonymous { Grant::all().collect() } else { grants.collect() }))
    }

    fn rights(&self, topic: &str) -> TopicRights {
        self.0.iter().fold(TopicRights::NONE, |all, grant| all | grant.topic_rights(topic))
    }

    pub(super) fn topic(&self, full_name: &str) -> i32 {
        bits(on_topic(self.rights(full_name)))
    }

    pub(super) fn group(&self, group: &proto::DescribeGroupOk) -> i32 {
        let may_read = group.topic_names.values().all(|topic| self.rights(topic).allow(Action::Subscribe));
        bits([READ, DELETE, ALTER_CONFIGS].into_iter().filter(|_| may_read))
    }

    pub(super) fn may_use_transaction(&self, full_id: &str) -> bool {
        self.0.iter().any(|grant| grant.allows_transaction(Action::Publish, full_id))
    }

    pub(super) fn cluster(&self) -> i32 {
        let manages = self.0.iter().any(|grant| grant.to_string().starts_with("manage:cluster:"));
        bits([CREATE, ALTER, CLUSTER_ACTION, ALTER_CONFIGS, IDEMPOTENT_WRITE].into_iter().filter(|_| manages))
    }
}
