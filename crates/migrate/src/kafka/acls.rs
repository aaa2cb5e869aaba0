//! Copies and compares ACLs, as grants. The copier only adds grants, and creates no password.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_kafka::import::{self, Acl};
use lockgate_wire::name::DEFAULT_PART;
use lockgate_wire::proto::{self, PrincipalKind};

use crate::Finding;
use crate::fault::{Fault, Kind, Result};
use crate::kafka::source::{Source, admin};
use crate::kafka::target::Target;

const DENY: i8 = 2;
const EVERYONE: &str = "User:*";

type Holder = (PrincipalKind, String);

#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) count: usize,
    pub(crate) findings: Vec<Finding>,
}

/// The source's principals with their grants, and the ACLs that have none.
#[derive(Default)]
pub(crate) struct Plan {
    grants: BTreeMap<Holder, BTreeSet<String>>,
    findings: Vec<Finding>,
}

fn subject((kind, name): &Holder) -> String {
    format!("{} {name}", if *kind == PrincipalKind::User { "user" } else { "key" })
}

/// A certificate's subject needs no password.
fn is_certificate((_, name): &Holder) -> bool {
    name.contains('=')
}

fn missing(holder: &Holder) -> Finding {
    let remedy = match holder.0 {
        _ if is_certificate(holder) => "log in to the target with the administrator key, and run `migrate copy`",
        PrincipalKind::User => "create it with `lockgate user create`; the next `migrate copy` adds its ACLs",
        _ => "create it with `lockgate key create`; the next `migrate copy` adds its ACLs",
    };
    Finding::warning(
        subject(holder),
        "it has to be created on the target, because credentials cannot be copied",
        remedy,
    )
}

impl Plan {
    pub(crate) async fn read(source: &Source, namespace: &str) -> Result<Self> {
        Ok(Self::of(namespace, &admin::acls(source).await?, admin::scram_users(source).await?))
    }

    fn of(namespace: &str, acls: &[Acl], users: Vec<String>) -> Self {
        let tenant = namespace.split('/').next().filter(|tenant| *tenant != DEFAULT_PART);
        let qualify = |(kind, name): Holder| match tenant.filter(|_| !name.contains(['/', '='])) {
            Some(tenant) => (kind, format!("{tenant}/{name}")),
            None => (kind, name),
        };
        let mut plan = Self::default();
        plan.grants.extend(users.into_iter().map(|name| (qualify((PrincipalKind::User, name)), BTreeSet::new())));
        let translated = Vec::from_iter(acls.iter().map(|acl| (acl, import::grants(namespace, acl.clone()))));
        // Their other ACLs alone would allow what the Deny excludes.
        let lost_denials = translated.iter().filter(|(acl, grant)| acl.permission == DENY && grant.is_err());
        let withheld = BTreeSet::from_iter(lost_denials.map(|(acl, _)| acl.principal.as_str()));
        for (acl, grant) in translated {
            match grant {
                Ok(_)
                    if acl.permission != DENY
                        && (withheld.contains(EVERYONE) || withheld.contains(&*acl.principal)) => {}
                Ok((holder, grants)) => plan.grants.entry(qualify(holder)).or_default().extend(grants),
                Err(why) => {
                    let effect =
                        if acl.permission == DENY { ", nor is any Allow that this Deny could restrict" } else { "" };
                    plan.findings.push(Finding::error(
                        format!("ACL of {} on {}", acl.principal, acl.name),
                        format!("it is not copied{effect}: {why}"),
                        "replace it in the source, or give the grants yourself and use --no-acls",
                    ));
                }
            }
        }
        plan
    }

    /// What a copy would leave to the operator.
    pub(crate) async fn check(mut self, target: Option<&Target>) -> Result<Outcome> {
        let present = match target {
            Some(target) => self.principals(target).await?,
            None => BTreeMap::new(),
        };
        let absent = self.grants.keys().filter(|holder| !present.contains_key(holder) && !is_certificate(holder));
        self.findings.extend(absent.map(missing));
        Ok(Outcome { count: self.grants.values().map(BTreeSet::len).sum(), findings: self.findings })
    }

    /// Adds the grants that the target lacks, or without `may_write` reports them.
    pub(crate) async fn apply(self, target: &Target, may_write: bool) -> Result<Outcome> {
        let mut present = self.principals(target).await?;
        let mut outcome = Outcome { count: 0, findings: self.findings };
        for (holder, wanted) in self.grants {
            // The first user would lock an anonymous copier out.
            let created = (is_certificate(&holder) && !target.is_anonymous).then(BTreeSet::new);
            let Some(held) = present.remove(&holder).or(created) else {
                outcome.findings.push(missing(&holder));
                continue;
            };
            if let Some(extra) = held.difference(&wanted).next() {
                let problem = format!("it has grants without an ACL in the source, such as {extra}");
                outcome.findings.push(Finding::warning(
                    subject(&holder),
                    problem,
                    "revoke those that are not intended",
                ));
            }
            let grant = Vec::from_iter(wanted.difference(&held).cloned());
            let result = match grant.first() {
                None => Ok(()),
                Some(first) if !may_write => {
                    Err(Fault::lasting(format!("it lacks grants, such as {first}"), "run `migrate copy`"))
                }
                Some(_) => {
                    let change = proto::ProvisionPrincipal {
                        kind: holder.0 as i32,
                        name: holder.1.clone(),
                        grant,
                        ..Default::default()
                    };
                    target.call::<proto::ProvisionPrincipalOk>(&change).await.map(drop).map_err(Fault::from)
                }
            };
            match result {
                Ok(()) => outcome.count += wanted.len(),
                Err(fault) if fault.kind == Kind::Transient => return Err(fault),
                Err(fault) => outcome.findings.push(fault.finding(subject(&holder))),
            }
        }
        Ok(outcome)
    }

    async fn principals(&self, target: &Target) -> Result<BTreeMap<Holder, BTreeSet<String>>> {
        let mut present = BTreeMap::new();
        for kind in BTreeSet::from_iter(self.grants.keys().map(|(kind, _)| *kind)) {
            let listed = target.client.access().list(kind).await?;
            present.extend(listed.into_iter().map(|one| ((kind, one.name), one.grants.into_iter().collect())));
        }
        Ok(present)
    }
}

impl From<Fault> for Outcome {
    fn from(fault: Fault) -> Self {
        Self { count: 0, findings: vec![fault.finding("ACLs")] }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(principal: &str, host: &str, permission: i8) -> Acl {
        let (name, principal, host) = ("orders".into(), principal.into(), host.into());
        Acl { resource_type: 2, name, pattern_type: 3, principal, host, operation: 3, permission }
    }

    #[test]
    fn an_unsupported_deny_withholds_the_allows_that_it_restricts() {
        for (denied, granted) in [("User:ann", &["acme/bob"][..]), (EVERYONE, &[])] {
            let acls = [read("User:ann", "*", 3), read("User:bob", "*", 3), read(denied, "10.0.0.1", DENY)];
            let plan = Plan::of("acme/shop/", &acls, Vec::new());
            assert_eq!(Vec::from_iter(plan.grants.keys().map(|(_, name)| name)), granted);
            assert_eq!(plan.findings.len(), 1);
        }
    }
}
