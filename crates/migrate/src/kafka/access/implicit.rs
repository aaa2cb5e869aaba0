//! Reports the rights that the source gives without an ACL.
//!
//! Kafka does not reveal who uses them, so no grant can be derived. But if a topic or a group has no ACL there, and no
//! application may use it on the target, then whoever uses it is about to be locked out.

use lockgate_catalog::access::{Action, Grant};
use lockgate_kafka::import::Acl;

use super::{DENY, principals};
use crate::Finding;
use crate::fault::{Kind, Result};
use crate::kafka::audit::Audit;
use crate::kafka::source::admin::{self, Commits};
use crate::kafka::source::broker::BrokerConfig;
use crate::kafka::source::metadata::Cluster;
use crate::kafka::target::{DEFAULT_NAMESPACE, Target, if_allowed};
use crate::kafka::{groups, topic};

/// Kafka's resource types, and a pattern type.
pub(super) const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const PREFIXED: i8 = 4;

const SUPER_USERS: &str = "super.users";
const ALLOW_EVERYONE: &str = "allow.everyone.if.no.acl.found";
const MANAGE_CLUSTER: &str = "manage:cluster:*";
const SUBJECT: &str = "rights without ACLs";

pub(super) fn applies(acl: &Acl, resource_type: i8, name: &str) -> bool {
    acl.resource_type == resource_type
        && match acl.pattern_type {
            PREFIXED => name.starts_with(&acl.name),
            _ => acl.name == name || acl.name == "*",
        }
}

pub(crate) async fn review(
    audit: &Audit<'_>,
    cluster: &Cluster,
    config: Option<&BrokerConfig>,
) -> Result<Vec<Finding>> {
    let acls = match admin::acls(audit.source).await {
        // The comparison of the ACLs reports it.
        Err(fault) if fault.kind != Kind::Transient => return Ok(Vec::new()),
        acls => acls?,
    };
    let namespace = audit.target.map_or(DEFAULT_NAMESPACE, |target| &target.namespace);
    let mut findings = match (&acls, config) {
        (None, _) if audit.target.is_some_and(|target| !target.requires_login) => Vec::new(),
        (None, _) => vec![open_to_all("the source has no authorizer, so every client may do everything", namespace)],
        (Some(_), Some(config)) => exemptions(config, namespace),
        (Some(_), None) => Vec::new(),
    };
    let may_have_exemptions = config.is_none() || !findings.is_empty();
    if let Some(target) = audit.target.filter(|target| target.requires_login && may_have_exemptions) {
        findings.extend(lockouts(audit, target, cluster, acls.unwrap_or_default()).await?);
    }
    Ok(findings)
}

fn open_to_all(problem: &str, namespace: &str) -> Finding {
    let remedy = format!(
        "give each application a login and its grants, as in `lockgate user create NAME --grant \
         'publish:topic:{namespace}TOPIC' --grant 'subscribe:topic:{namespace}TOPIC' --grant \
         'publish:transaction:{namespace}ID'`"
    );
    Finding::warning(SUBJECT, problem, remedy)
}

fn exemptions(config: &BrokerConfig, namespace: &str) -> Vec<Finding> {
    let setting = |name: &str, off: &str| match config.text(name) {
        Some(value) => (!value.trim().eq_ignore_ascii_case(off)).then(|| format!("the source has {name}={value}")),
        None => config.has(name).then(|| format!("the source sets {name}, and hides the value")),
    };
    let super_users = setting(SUPER_USERS, "").map(|seen| {
        let remedy = format!(
            "for each application among them, run `lockgate user grant NAME manage:namespace:{}`",
            namespace.trim_end_matches('/')
        );
        Finding::warning(SUBJECT, format!("{seen}; those users' rights are not copied"), remedy)
    });
    let everyone = setting(ALLOW_EVERYONE, "false")
        .map(|seen| open_to_all(&format!("{seen}; if it is true, every client may use what has no ACL"), namespace));
    let plugin = config.text("authorizer.class.name").filter(|class| {
        !(class.is_empty() || class.starts_with("org.apache.kafka.") || class.starts_with("kafka.security."))
    });
    let plugin =
        plugin.map(|class| open_to_all(&format!("the source's authorizer {class} may have other rules"), namespace));
    [super_users, everyone, plugin].into_iter().flatten().collect()
}

async fn lockouts(audit: &Audit<'_>, target: &Target, cluster: &Cluster, mut acls: Vec<Acl>) -> Result<Vec<Finding>> {
    let Some(granted) = if_allowed(Granted::read(target).await)? else {
        let problem = "the target does not reveal whether applications may use the topics";
        return Ok(vec![Finding::warning(SUBJECT, problem, "use the administrator key, or --no-acls")]);
    };
    // The copier's own rights say nothing about the applications.
    let copier = audit.source.user().map(|user| format!("User:{user}"));
    acls.retain(|acl| acl.permission != DENY && Some(&acl.principal) != copier.as_ref());
    let lacks_acl = |resource_type, name: &str| !acls.iter().any(|acl| applies(acl, resource_type, name));
    let lockout = |subject, grant: String, otherwise: &str| {
        let problem = format!("it has no ACL in the source, and no application has {grant} on the target");
        let remedy = format!("run `lockgate user grant NAME {grant}`; if none needs that, {otherwise}");
        audit.purpose.obstacle(subject, &problem, &remedy)
    };
    let mut findings = Vec::new();
    for name in cluster.topics.keys().filter(|name| lacks_acl(TOPIC, name)) {
        let full = target.full_name(name);
        let lacking = [(Action::Publish, "publish"), (Action::Subscribe, "subscribe")]
            .into_iter()
            .filter(|(action, _)| !granted.0.iter().any(|grant| grant.topic_rights(&full).allow(*action)));
        let grants = Vec::from_iter(lacking.map(|(_, word)| format!("{word}:topic:{full}")));
        let otherwise = "--exclude it, and finish it separately with --no-acls";
        findings.extend((!grants.is_empty()).then(|| lockout(topic::subject(name), grants.join(" "), otherwise)));
    }
    for (id, commits) in audit.commits.iter().filter(|(id, _)| lacks_acl(GROUP, id)) {
        let Ok(name) = groups::full_name(&target.namespace, id) else { continue };
        let grant = format!("read:group:{name}");
        if !granted.includes(&grant) && !granted.subscribes(target, commits) {
            findings.push(lockout(groups::subject(id), grant, "leave it out with --exclude-group"));
        }
    }
    Ok(findings)
}

/// What the target allows its applications. Administrators are not applications, so their grants count only where they
/// name one topic or group. Nor is the copier's login an application as a manager.
struct Granted(Vec<Grant>);

impl Granted {
    async fn read(target: &Target) -> Result<Self> {
        let mut holders = principals(target).await?;
        let mut roles = target.client.access().list_roles().await?;
        let is_specific = |grant: &String| !grant.contains('*') && !grant.starts_with("manage:");
        let mut administrative = vec![MANAGE_CLUSTER.to_owned()];
        for role in roles.iter_mut().filter(|role| role.grants.iter().any(|grant| grant == MANAGE_CLUSTER)) {
            administrative.push(format!("assume:role:{}", role.name));
            role.grants.retain(is_specific);
        }
        for (holder, grants) in &mut holders {
            if administrative.iter().any(|grant| grants.contains(grant)) {
                grants.retain(is_specific);
            } else if holder.subject() == target.login.description {
                grants.retain(|grant| !grant.starts_with("manage:"));
            }
        }
        let texts = holders.into_values().flatten().chain(roles.into_iter().flat_map(|role| role.grants));
        Ok(Self(texts.filter_map(|text| Grant::parse(&text).ok()).filter(|grant| !grant.is_denial()).collect()))
    }

    fn includes(&self, text: &str) -> bool {
        Grant::parse(text).is_ok_and(|needed| self.0.iter().any(|grant| grant.includes(&needed)))
    }

    /// Unlike the grants of ACLs, these include the use of groups.
    fn subscribes(&self, target: &Target, commits: &Commits) -> bool {
        let with_groups =
            |grant: &Grant| ["subscribe:", "manage:"].iter().any(|word| grant.to_string().starts_with(word));
        commits.keys().map(|(topic, _)| target.full_name(topic)).all(|topic| {
            self.0.iter().any(|grant| grant.topic_rights(&topic).allow(Action::Subscribe) && with_groups(grant))
        })
    }
}
