//! Grants as Kafka's ACL operations. Admin tools request a login's own to decide which actions to offer.

use lockgate_catalog::access::tenant::tenant_of;
use lockgate_catalog::access::{Action, Principal, TopicRights};
use lockgate_wire::group::OFFSETS_TOPIC;
use lockgate_wire::{TopicName, proto};

use crate::context::Cx;
use crate::errors::{Code, Failure, Outcome};
use crate::group_ids;
use crate::topics::{self, Namespace};

pub(super) const ALL: i8 = 2;
pub(super) const READ: i8 = 3;
pub(super) const WRITE: i8 = 4;
pub(super) const CREATE: i8 = 5;
pub(super) const DELETE: i8 = 6;
pub(super) const ALTER: i8 = 7;
pub(super) const DESCRIBE: i8 = 8;
pub(super) const CLUSTER_ACTION: i8 = 9;
pub(super) const DESCRIBE_CONFIGS: i8 = 10;
pub(super) const ALTER_CONFIGS: i8 = 11;
pub(super) const IDEMPOTENT_WRITE: i8 = 12;

const ACTIONS: [(i8, Action); 10] = [
    (READ, Action::Read),
    (WRITE, Action::Write),
    (CREATE, Action::Create),
    (DELETE, Action::Delete),
    (ALTER, Action::Alter),
    (DESCRIBE, Action::View),
    (CLUSTER_ACTION, Action::Replicate),
    (DESCRIBE_CONFIGS, Action::Inspect),
    (ALTER_CONFIGS, Action::Configure),
    (IDEMPOTENT_WRITE, Action::Publish),
];

fn allowed(among: &'static [i8], allows: impl Fn(Action) -> bool) -> impl Iterator<Item = i8> {
    ACTIONS.into_iter().filter(move |(one, action)| among.contains(one) && allows(*action)).map(|(one, _)| one)
}

/// Without the operations that any grant implies.
pub(super) fn on_topic(rights: TopicRights) -> impl Iterator<Item = i8> {
    allowed(&[READ, WRITE, CREATE, DELETE, ALTER, ALTER_CONFIGS], move |action| rights.allow(action))
}

fn bits(operations: impl Iterator<Item = i8>) -> i32 {
    operations.fold(0, |bits, operation| bits | 1 << operation)
}

/// Rejects a request about the cluster that any login may send, if a Deny rule forbids it.
pub(super) async fn check_not_denied(cx: &Cx, action: Action) -> Outcome<()> {
    match Authorized::load_if(cx, true).await {
        Some(Authorized { principal: Some(own), namespace })
            if own.is_denied_on_kafka(action, &namespace.full("*")) =>
        {
            Err(Failure::new(Code::ClusterAuthorizationFailed, "a Deny rule on the cluster forbids this"))
        }
        _ => Ok(()),
    }
}

/// A login's grants. The engine authorizes every request that it gets, so they mostly just inform the client.
pub(super) struct Authorized {
    /// `None`: everything is allowed.
    principal: Option<Principal>,
    namespace: Namespace,
}

impl Authorized {
    pub(super) async fn load_if(cx: &Cx, is_requested: bool) -> Option<Self> {
        if is_requested { Self::load(cx).await.ok() } else { None }
    }

    pub(super) async fn load(cx: &Cx) -> Outcome<Self> {
        let own: proto::WhoAmIOk = cx.call(proto::WhoAmI {}).await.map_err(Failure::of_cluster)?;
        let namespace = topics::namespace(cx).await.map_err(Failure::of_cluster)?;
        Ok(Self { principal: Principal::of_session(&own), namespace })
    }

    pub(super) fn check_manages_cluster(&self) -> Outcome<()> {
        if self.principal.as_ref().is_none_or(|own| own.may_on_cluster(Action::Manage)) {
            return Ok(());
        }
        Err(Failure::new(Code::ClusterAuthorizationFailed, "this needs the grant manage:cluster:*"))
    }

    /// Whether it may see the quotas of the user with this name.
    pub(super) fn oversees_user(&self, name: &str) -> bool {
        self.principal.as_ref().is_none_or(|own| {
            own.may_on_cluster(Action::View) || tenant_of(name).is_some_and(|tenant| own.manages_tenant(tenant))
        })
    }

    fn rights(&self, topic: &str) -> TopicRights {
        self.principal.as_ref().map_or(TopicRights::ALL, |own| own.topic_rights(topic))
    }

    pub(super) fn topic(&self, full_name: &str) -> i32 {
        let rights = self.rights(full_name);
        bits(on_topic(rights).chain(allowed(&[DESCRIBE, DESCRIBE_CONFIGS], move |action| rights.allow(action))))
    }

    pub(super) fn group(&self, group: &proto::DescribeGroupOk) -> i32 {
        let name = group.summary.as_ref().and_then(|summary| TopicName::parse(&summary.name).ok());
        let reads_all = group.topic_names.values().all(|topic| self.rights(topic).allow(Action::Subscribe));
        bits(allowed(&[READ, DELETE, DESCRIBE, DESCRIBE_CONFIGS, ALTER_CONFIGS], |action| {
            let (Some(own), Some(name)) = (&self.principal, &name) else { return true };
            let has_topics = reads_all || matches!(action, Action::View | Action::Inspect);
            own.may_on_group(action, name) && (has_topics || own.has_group_grant(action, name.as_str()))
        }))
    }

    pub(super) fn may_view(&self, topic: &str) -> bool {
        self.rights(topic).allow(Action::View)
    }

    /// Whether it may read the topic that a client names so.
    pub(super) fn may_read(&self, cx: &Cx, name: &str) -> bool {
        let (view, full) = (cx.view(), self.namespace.full(name));
        let rights = match (&self.principal, view.topic_by_name(&full)) {
            (Some(own), _) if name == OFFSETS_TOPIC => return own.may_read_offsets_topic(&full),
            (Some(own), Some(topic)) => own.rights_on(topic),
            _ => self.rights(&full),
        };
        rights.allow(Action::Read)
    }

    /// Whether it has `reset:group` for this id, and so may change the offsets of topics that it cannot read.
    pub(super) fn may_reset(&self, cx: &Cx, id: &str) -> bool {
        let name = group_ids::to_native(&cx.view(), &self.namespace, id);
        match (&self.principal, name) {
            (Some(own), Ok(name)) => own.has_group_grant(Action::Reset, name.as_str()),
            _ => false,
        }
    }

    /// An invalid id passes, and gets its own error later.
    pub(super) fn check_group(&self, cx: &Cx, action: Action, id: &str) -> Outcome<()> {
        let name = group_ids::to_native(&cx.view(), &self.namespace, id);
        match (&self.principal, name) {
            (Some(own), Ok(name)) if !own.may_on_group(action, &name) => {
                let message = format!("the login has no permission to {action} group {name}");
                Err(Failure::new(Code::GroupAuthorizationFailed, message))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn check_transaction(&self, action: Action, full_id: &str) -> Outcome<()> {
        if self.principal.as_ref().is_none_or(|own| own.may_on_transaction(action, full_id)) {
            return Ok(());
        }
        Err(Failure::new(Code::TransactionalIdAuthorizationFailed, "the login has no grant on the transactional id"))
    }

    /// Tools hide their broker pages without Describe and DescribeConfigs, which serve any login unless they are denied.
    pub(super) fn cluster(&self) -> i32 {
        const OPERATIONS: &[i8] =
            &[CREATE, ALTER, DESCRIBE, CLUSTER_ACTION, DESCRIBE_CONFIGS, ALTER_CONFIGS, IDEMPOTENT_WRITE];
        let all = self.namespace.full("*");
        bits(allowed(OPERATIONS, |action| {
            self.principal.as_ref().is_none_or(|own| match action {
                Action::View | Action::Inspect => !own.is_denied_on_kafka(action, &all),
                _ => own.may_on_cluster(Action::Manage) || own.may_on_kafka(action, &all),
            })
        }))
    }
}
