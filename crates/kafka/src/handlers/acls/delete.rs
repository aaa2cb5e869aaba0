//! DeleteAcls. A principal loses all of its matching ACLs or none. An ACL is reported as deleted only if no grant lists
//! it any more, and a grant is revoked only if all of its ACLs match.

use std::collections::BTreeSet;

use bytes::BufMut;
use lockgate_catalog::access::Principal;
use lockgate_wire::proto;

use super::ANY_HOST;
use super::filter::{Filter, check_matches};
use super::translation::{PRINCIPAL_TYPES, Resource, Translator, invalid};
use crate::context::Cx;
use crate::errors::{Outcome, Result, code, message};
use crate::handlers::principals;
use crate::reader::Reader;
use crate::response::{Body, Writer};

/// Filters in one request. Each is compared with every principal.
const MAX_FILTERS: usize = 1_000;

/// What the filters match of one principal.
struct Removal {
    /// As Kafka names it.
    principal: String,
    /// The index of a filter, and the resource, operation and permission type that it matches.
    matches: BTreeSet<(usize, Resource, i8, i8)>,
    change: proto::ProvisionPrincipal,
    /// Why the change would differ from what the response says.
    obstacle: Option<String>,
}

/// An ACL in the response.
#[derive(Clone)]
struct Deleted {
    outcome: Outcome<()>,
    resource: Resource,
    principal: String,
    operation: i8,
    permission: i8,
}

fn plan(translator: &Translator, filters: &[Filter], holder: &Principal, principal: String) -> Removal {
    let filters: Vec<_> = filters.iter().enumerate().filter(|(_, filter)| filter.applies_to(&principal)).collect();
    let change =
        proto::ProvisionPrincipal { kind: holder.kind as i32, name: holder.name.clone(), ..Default::default() };
    let mut removal = Removal { principal, matches: BTreeSet::new(), change, obstacle: None };
    if filters.is_empty() {
        return removal;
    }
    for (at, grant) in holder.effective_grants().enumerate() {
        let Some(listed) = translator.acls(grant) else { continue };
        let mut matched = BTreeSet::new();
        for &(index, filter) in &filters {
            for &operation in listed.operations.iter().filter(|one| filter.matches(&listed, **one)) {
                matched.insert(operation);
                removal.matches.insert((index, listed.resource.clone(), operation, listed.permission));
            }
        }
        if matched.is_empty() {
            continue;
        }
        // A principal's own grants come before those of its roles.
        if at >= holder.grants.len() {
            removal.obstacle = Some(format!("{holder} has {grant} through a role; change or revoke the role"));
        } else if !listed.is_complete || matched.len() < listed.operations.len() {
            removal.obstacle = Some(format!(
                "{holder} has {grant}, which covers more than the matching ACLs; revoke it with the lockgate command"
            ));
        } else {
            removal.change.revoke.push(grant.to_string());
        }
    }
    removal
}

/// Returns the matching ACLs of each filter.
async fn delete_all(cx: &Cx, filters: &[Filter]) -> Outcome<Vec<Vec<Deleted>>> {
    let (translator, mut removals, mut count) = (Translator::of_login(cx).await?, Vec::new(), 0);
    principals::check_count("filters", filters.len(), MAX_FILTERS)?;
    for (kind, prefix) in PRINCIPAL_TYPES {
        principals::each(cx, kind, |holder| {
            let removal = plan(&translator, filters, holder, format!("{prefix}:{}", holder.name));
            count += removal.matches.len();
            if !removal.matches.is_empty() {
                removals.push(removal);
            }
            check_matches(count)
        })
        .await?;
    }
    let (deadline, mut by_filter) = (principals::retry_deadline(cx), vec![Vec::new(); filters.len()]);
    for Removal { principal, matches, change, obstacle } in removals {
        let outcome = match obstacle {
            Some(why) => Err(invalid(format!("no ACL of {principal} was deleted: {why}"))),
            None => principals::provision(cx, &change, deadline).await,
        };
        for (index, resource, operation, permission) in matches {
            by_filter[index].push(Deleted {
                outcome: outcome.clone(),
                resource,
                principal: principal.clone(),
                operation,
                permission,
            });
        }
    }
    Ok(by_filter)
}

pub(crate) async fn delete(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let filters = request.structs(Filter::read)?;
    let outcome = delete_all(cx, &filters).await;
    let (error_code, why) = (code(&outcome), message(&outcome).unwrap_or_default());
    let mut out = Writer::unthrottled(request.is_flexible);
    out.structs(outcome.unwrap_or_else(|_| vec![Vec::new(); filters.len()]), |out, acls| {
        out.bytes.put_i16(error_code);
        out.string(&why);
        out.structs(acls, |out, acl| {
            out.bytes.put_i16(code(&acl.outcome));
            out.string(&message(&acl.outcome).unwrap_or_default());
            acl.resource.write(out, request.version);
            out.string(&acl.principal);
            out.string(ANY_HOST);
            out.bytes.put_i8(acl.operation);
            out.bytes.put_i8(acl.permission);
        });
    });
    out.end_struct();
    Ok(out.finish())
}
