//! Translates between ACLs and grants. An ACL becomes grants that are listed as exactly that ACL, or is rejected.

use std::sync::Arc;

use bytes::BufMut;
use lockgate_catalog::ClusterView;
use lockgate_catalog::access::{Grant, check_user_name};
use lockgate_catalog::group_id::{escape, unescape};
use lockgate_wire::name::shown;
use lockgate_wire::proto::PrincipalKind;

use super::{ALLOW, DENY};
use crate::context::Cx;
use crate::errors::{Code, Failure, Outcome, Result};
use crate::group_ids::{self, ESCAPED};
use crate::handlers::operations::{
    ALL, ALTER, ALTER_CONFIGS, CLUSTER_ACTION, CREATE, DELETE, DESCRIBE, DESCRIBE_CONFIGS, IDEMPOTENT_WRITE, READ,
    WRITE, on_topic,
};
use crate::handlers::principals;
use crate::reader::Reader;
use crate::response::Writer;
use crate::topics::{self, Namespace};

/// Resource types.
const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const CLUSTER: i8 = 4;
const TRANSACTIONAL_ID: i8 = 5;
/// Pattern types.
pub(super) const LITERAL: i8 = 3;
pub(super) const PREFIXED: i8 = 4;
const CLUSTER_NAME: &str = "kafka-cluster";

pub(super) const PRINCIPAL_TYPES: [(PrincipalKind, &str); 2] =
    [(PrincipalKind::User, "User"), (PrincipalKind::ApiKey, "Key")];

/// A resource type, an operation, and the start of their grant.
const GRANTS: [(i8, i8, &str); 26] = [
    (TOPIC, READ, "read:topic"),
    (TOPIC, WRITE, "write:topic"),
    (TOPIC, CREATE, "create:topic"),
    (TOPIC, DELETE, "delete:topic"),
    (TOPIC, ALTER, "alter:topic"),
    (TOPIC, DESCRIBE, "view:topic"),
    (TOPIC, DESCRIBE_CONFIGS, "inspect:topic"),
    (TOPIC, ALTER_CONFIGS, "configure:topic"),
    (TOPIC, ALL, "all:topic"),
    (GROUP, READ, "read:group"),
    (GROUP, DESCRIBE, "view:group"),
    (GROUP, DELETE, "delete:group"),
    (GROUP, DESCRIBE_CONFIGS, "inspect:group"),
    (GROUP, ALTER_CONFIGS, "configure:group"),
    (GROUP, ALL, "all:group"),
    (TRANSACTIONAL_ID, WRITE, "publish:transaction"),
    (TRANSACTIONAL_ID, DESCRIBE, "view:transaction"),
    (TRANSACTIONAL_ID, ALL, "all:transaction"),
    (CLUSTER, IDEMPOTENT_WRITE, "publish:producer"),
    (CLUSTER, CREATE, "create:kafka"),
    (CLUSTER, ALTER, "alter:kafka"),
    (CLUSTER, DESCRIBE, "view:kafka"),
    (CLUSTER, CLUSTER_ACTION, "replicate:kafka"),
    (CLUSTER, DESCRIBE_CONFIGS, "inspect:kafka"),
    (CLUSTER, ALTER_CONFIGS, "configure:kafka"),
    (CLUSTER, ALL, "all:kafka"),
];

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Resource {
    pub(super) kind: i8,
    pub(super) name: String,
    pub(super) pattern_type: i8,
}

impl Resource {
    fn literal(kind: i8, name: &str) -> Self {
        Self { kind, name: name.to_owned(), pattern_type: LITERAL }
    }

    pub(super) fn read(request: &mut Reader) -> Result<Self> {
        Ok(Self {
            kind: request.i8()?,
            name: request.string()?,
            pattern_type: if request.version >= 1 { request.i8()? } else { LITERAL },
        })
    }

    pub(super) fn write(&self, out: &mut Writer, version: i16) {
        out.bytes.put_i8(self.kind);
        out.string(&self.name);
        if version >= 1 {
            out.bytes.put_i8(self.pattern_type);
        }
    }
}

/// The ACLs that stand for one grant.
pub(super) struct Listed {
    pub(super) resource: Resource,
    pub(super) operations: Vec<i8>,
    pub(super) permission: i8,
    /// False if the grant also applies beyond this resource, such as in other namespaces.
    pub(super) is_complete: bool,
}

pub(super) fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(Code::InvalidRequest, message)
}

pub(super) fn parse_principal(text: &str) -> Outcome<(PrincipalKind, String)> {
    let (prefix, name) = text.split_once(':').unwrap_or_default();
    let Some((kind, _)) = PRINCIPAL_TYPES.into_iter().find(|(_, known)| *known == prefix) else {
        return Err(invalid(format!("invalid principal `{}`; expected User:NAME or Key:NAME", shown(text))));
    };
    if name == "*" {
        return Err(invalid("an ACL cannot apply to every principal; name each one, or give them a role"));
    }
    check_user_name(name).map_err(|error| invalid(error.message))?;
    Ok((kind, name.to_owned()))
}

pub(super) struct Translator {
    view: Arc<ClusterView>,
    namespace: Namespace,
}

impl Translator {
    /// Only for translating ACLs to grants.
    pub(super) fn of_view(view: ClusterView, namespace: Namespace) -> Self {
        Self { view: Arc::new(view), namespace }
    }

    pub(super) async fn of_login(cx: &Cx) -> Outcome<Self> {
        principals::require_login(cx).await?;
        let namespace = topics::namespace(cx).await.map_err(Failure::of_cluster)?;
        Ok(Self { view: cx.view(), namespace })
    }

    /// `None` if the grant does not apply in the namespace, or Kafka has nothing like it.
    pub(super) fn acls(&self, grant: &Grant) -> Option<Listed> {
        if let Some(denied) = grant.denied() {
            return self.acls(&denied).map(|listed| Listed { permission: DENY, ..listed });
        }
        let text = grant.to_string();
        let (colon, _) = text.match_indices(':').nth(1)?;
        let (start, full) = (&text[..colon], &text[colon + 1..]);
        let on_topics =
            |pattern: &str| -> Vec<i8> { on_topic(grant.topic_rights(&self.namespace.full(pattern))).collect() };
        let partial = |kind, name: &str, operations| {
            Some(Listed { resource: Resource::literal(kind, name), operations, permission: ALLOW, is_complete: false })
        };
        match start {
            "view:cluster" => return partial(CLUSTER, CLUSTER_NAME, vec![DESCRIBE]),
            "manage:cluster" => return partial(CLUSTER, CLUSTER_NAME, vec![ALTER, ALTER_CONFIGS]),
            "manage:tenant" | "manage:namespace" => return partial(TOPIC, "*", on_topics("*")),
            "reset:group" => return None,
            _ => {}
        }
        let pattern = full.splitn(3, '/').nth(2)?;
        let local = self.parse(start, pattern).ok().filter(|local| grant.includes(local))?;
        let (kind, operations) = match GRANTS.into_iter().find(|row| row.2 == start) {
            Some((kind, operation, _)) => (kind, vec![operation]),
            None => (TOPIC, on_topics(pattern)),
        };
        Some(Listed {
            resource: self.resource(kind, pattern),
            operations,
            permission: ALLOW,
            is_complete: local == *grant,
        })
    }

    /// A pattern that Kafka cannot express keeps its stars, as a literal name.
    fn resource(&self, kind: i8, pattern: &str) -> Resource {
        match pattern.split_once('*') {
            _ if kind == CLUSTER => Resource::literal(kind, CLUSTER_NAME),
            Some((prefix, "")) if !prefix.is_empty() => {
                let id = unescape(prefix).filter(|id| kind == GROUP && !id.is_empty() && escape(id) == prefix);
                Resource { kind, name: id.unwrap_or_else(|| prefix.into()), pattern_type: PREFIXED }
            }
            None if kind == GROUP => {
                let id = group_ids::to_kafka(&self.view, &self.namespace, &self.namespace.full(pattern));
                Resource::literal(kind, id.as_deref().unwrap_or(pattern))
            }
            _ => Resource::literal(kind, pattern),
        }
    }

    /// One grant, or two for a prefix of group ids, of which some are stored escaped.
    pub(super) fn grants(&self, resource: &Resource, operation: i8) -> Outcome<Vec<Grant>> {
        let Some((_, _, start)) = GRANTS.into_iter().find(|row| (row.0, row.1) == (resource.kind, operation)) else {
            let remedy = match resource.kind {
                TOPIC => "use Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs or All",
                GROUP => "use Read, Describe, Delete, DescribeConfigs, AlterConfigs or All on a group",
                TRANSACTIONAL_ID => "use Write, Describe or All on a transactional id",
                CLUSTER => {
                    "use Create, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite or All"
                }
                _ => "use a topic, a group, a transactional id or the cluster",
            };
            let kind = resource.kind;
            return Err(invalid(format!("no grant equals operation {operation} on resource type {kind}; {remedy}")));
        };
        let plain = self.parse(start, &self.pattern(resource)?);
        if (resource.kind, resource.pattern_type) == (GROUP, PREFIXED)
            && let Ok(escaped) = self.parse(start, &format!("{}*", escape(&resource.name)))
        {
            // A prefix such as `team:` starts no plain name.
            return Ok(plain.into_iter().chain([escaped]).collect());
        }
        Ok(vec![plain?])
    }

    fn parse(&self, start: &str, pattern: &str) -> Outcome<Grant> {
        Grant::parse(&format!("{start}:{}{pattern}", self.namespace.0)).map_err(|error| invalid(error.message))
    }

    /// The last part of the grant's pattern.
    fn pattern(&self, resource: &Resource) -> Outcome<String> {
        let name = resource.name.as_str();
        let rejected =
            |why: &str| -> Outcome<String> { Err(invalid(format!("invalid resource `{}`: {why}", shown(name)))) };
        match (resource.kind, resource.pattern_type) {
            (_, other) if other != LITERAL && other != PREFIXED => rejected("use a literal or a prefixed pattern"),
            _ if name.is_empty() => rejected("the name is empty; use * for all resources"),
            (CLUSTER, LITERAL) if name == CLUSTER_NAME => Ok("*".to_owned()),
            (CLUSTER, _) => rejected("use the literal name kafka-cluster"),
            (_, LITERAL) if name == "*" => Ok("*".to_owned()),
            (GROUP, LITERAL) => match self.group_name(name) {
                Some(native) => Ok(native),
                None => rejected("the group id is too long, or is the native name of a group; use a short id"),
            },
            _ if name.contains('*') => rejected("in a grant, * would match any characters; use a prefixed pattern"),
            (TOPIC | GROUP, _) if name.contains('/') => {
                rejected("ACLs apply in the login's namespace; log in to the other one, and use a short name")
            }
            (GROUP, _) if ESCAPED.starts_with(name) || name.starts_with(ESCAPED) => {
                rejected("this prefix would match the stored names of unrelated groups; use another")
            }
            (_, PREFIXED) => Ok(format!("{name}*")),
            _ => Ok(name.to_owned()),
        }
    }

    /// A group's native name within the namespace, if it is listed under this id.
    fn group_name(&self, id: &str) -> Option<String> {
        let full = group_ids::to_native(&self.view, &self.namespace, id).ok()?;
        let listed = group_ids::to_kafka(&self.view, &self.namespace, full.as_str())?;
        (listed == id).then(|| full.topic().to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translator() -> Translator {
        Translator { view: Arc::new(ClusterView::default()), namespace: Namespace("t/n/".into()) }
    }

    fn prefixed(kind: i8, name: &str) -> Resource {
        Resource { pattern_type: PREFIXED, ..Resource::literal(kind, name) }
    }

    #[test]
    fn every_acl_is_listed_as_it_was_created() {
        for (kind, operation, _) in GRANTS {
            let mut resources = vec![Resource::literal(kind, CLUSTER_NAME)];
            if kind != CLUSTER {
                resources.extend([Resource::literal(kind, "*"), prefixed(kind, "a.")]);
            }
            if kind == GROUP || kind == TRANSACTIONAL_ID {
                resources.push(Resource::literal(kind, "a/b: c"));
            }
            if kind == GROUP {
                resources.extend([prefixed(kind, "a_b"), prefixed(kind, "a:")]);
            }
            for resource in resources {
                for grant in translator().grants(&resource, operation).unwrap() {
                    let listed = translator().acls(&grant).unwrap();
                    assert_eq!(listed.resource, resource);
                    assert_eq!((listed.operations, listed.is_complete), (vec![operation], true));
                }
            }
        }
    }

    #[test]
    fn rejects_what_a_grant_would_widen() {
        let acls = [
            (Resource::literal(TOPIC, "a*"), READ),
            (Resource::literal(TRANSACTIONAL_ID, "a*"), WRITE),
            (prefixed(TOPIC, "*"), READ),
            (prefixed(TOPIC, ""), READ),
            (prefixed(GROUP, "_"), READ),
            (Resource::literal(TOPIC, "t/other/a"), READ),
            (Resource::literal(GROUP, "t/other/a"), READ),
            (Resource::literal(CLUSTER, CLUSTER_NAME), READ),
        ];
        for (resource, operation) in acls {
            assert!(translator().grants(&resource, operation).is_err(), "{resource:?}");
        }
        for principal in ["User:*", "ann", "Group:ann", "User:t/CN=ann"] {
            assert!(parse_principal(principal).is_err(), "{principal}");
        }
    }

    #[test]
    fn a_grant_beyond_the_namespace_is_listed_as_incomplete() {
        let listed = |text: &str| translator().acls(&Grant::parse(text).unwrap()).map(|listed| listed.is_complete);
        assert_eq!(listed("subscribe:topic:t/n/a"), Some(true));
        assert_eq!(listed("subscribe:topic:t/*/a"), Some(false));
        assert_eq!(listed("manage:tenant:t"), Some(false));
        assert_eq!(listed("read:group:t/other/a"), None);
        assert_eq!(listed("reset:group:t/n/a"), None);
    }
}
