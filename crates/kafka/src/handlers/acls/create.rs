//! CreateAcls. The grants of one principal are added atomically.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BufMut;
use lockgate_catalog::access::DENY_PREFIX;
use lockgate_wire::name::shown;
use lockgate_wire::proto::{self, PrincipalKind};

use super::translation::{Resource, Translator, invalid, parse_principal};
use super::{ALLOW, ANY_HOST, DENY};
use crate::context::Cx;
use crate::errors::{Outcome, Result, code, message};
use crate::handlers::import::{Acl, current_defaults};
use crate::handlers::principals;
use crate::reader::Reader;
use crate::response::{Body, Writer};
use crate::topics::Namespace;

/// ACLs in one request.
const MAX_CREATED: usize = 10_000;

type Holder = (PrincipalKind, String);

struct NewAcl {
    resource: Resource,
    principal: String,
    host: String,
    operation: i8,
    permission: i8,
}

impl NewAcl {
    fn read(request: &mut Reader) -> Result<Self> {
        Ok(Self {
            resource: Resource::read(request)?,
            principal: request.string()?,
            host: request.string()?,
            operation: request.i8()?,
            permission: request.i8()?,
        })
    }

    fn grants(&self, translator: &Translator) -> Outcome<(Holder, Vec<String>)> {
        let prefix = match self.permission {
            ALLOW => "",
            DENY => DENY_PREFIX,
            other => return Err(invalid(format!("invalid permission type {other}; use ALLOW or DENY"))),
        };
        if self.host != ANY_HOST {
            return Err(invalid(format!(
                "an ACL cannot be restricted to the host {}; use the host *, and restrict addresses in the network",
                shown(&self.host)
            )));
        }
        let holder = parse_principal(&self.principal)?;
        let mut grants = translator.grants(&self.resource, self.operation)?;
        if self.permission == DENY {
            // A denied prefix covers the escaped group ids by itself.
            grants.truncate(1);
        }
        Ok((holder, grants.iter().map(|grant| format!("{prefix}{grant}")).collect()))
    }
}

/// The holder and the grants of another cluster's ACL.
pub(crate) fn imported(namespace: &str, acl: Acl) -> Outcome<(Holder, Vec<String>)> {
    let Acl { resource_type: kind, name, pattern_type, principal, host, operation, permission } = acl;
    let acl = NewAcl { resource: Resource { kind, name, pattern_type }, principal, host, operation, permission };
    acl.grants(&Translator::of_view(current_defaults(), Namespace(namespace.into())))
}

async fn create_all(cx: &Cx, acls: &[NewAcl]) -> Outcome<Vec<Outcome<()>>> {
    let translator = Translator::of_login(cx).await?;
    principals::check_count("ACLs", acls.len(), MAX_CREATED)?;
    let planned: Vec<_> = acls.iter().map(|acl| acl.grants(&translator)).collect();
    // The other ACLs alone would allow what the DENY is meant to exclude.
    let mut denials = acls.iter().zip(&planned).filter(|(acl, _)| acl.permission == DENY);
    if let Some(failure) = denials.find_map(|(_, outcome)| outcome.as_ref().err()) {
        return Err(invalid(format!(
            "no ACL of this request was created, because a DENY is invalid: {}",
            failure.message
        )));
    }
    let mut grants = BTreeMap::<&Holder, BTreeSet<&String>>::new();
    for (holder, own) in planned.iter().flatten() {
        grants.entry(holder).or_default().extend(own);
    }
    let (deadline, mut outcomes) = (principals::retry_deadline(cx), BTreeMap::new());
    for (holder, own) in grants {
        let (kind, name, grant) = (holder.0 as i32, holder.1.clone(), own.into_iter().cloned().collect());
        let change = proto::ProvisionPrincipal { kind, name, grant, ..Default::default() };
        outcomes.insert(holder.clone(), principals::provision(cx, &change, deadline).await);
    }
    Ok(planned.into_iter().map(|one| one.and_then(|(holder, _)| outcomes[&holder].clone())).collect())
}

pub(crate) async fn create(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let acls = request.structs(NewAcl::read)?;
    let outcomes = create_all(cx, &acls).await.unwrap_or_else(|failure| vec![Err(failure); acls.len()]);
    let mut out = Writer::unthrottled(request.is_flexible);
    out.structs(outcomes, |out, outcome| {
        out.bytes.put_i16(code(&outcome));
        out.string(&message(&outcome).unwrap_or_default());
    });
    out.end_struct();
    Ok(out.finish())
}
