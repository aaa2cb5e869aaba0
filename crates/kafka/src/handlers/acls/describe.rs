//! DescribeAcls. A principal's ACLs include the grants of its roles.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BufMut;

use super::ANY_HOST;
use super::filter::{Filter, check_matches};
use super::translation::{PRINCIPAL_TYPES, Resource, Translator};
use crate::context::Cx;
use crate::errors::{Outcome, Result, code, message};
use crate::handlers::principals;
use crate::reader::Reader;
use crate::response::{Body, Writer};

/// Principals with an operation and a permission type.
type Acls = BTreeMap<Resource, BTreeSet<(String, i8, i8)>>;

async fn find(cx: &Cx, filter: &Filter) -> Outcome<Acls> {
    let (translator, mut acls, mut count) = (Translator::of_login(cx).await?, Acls::new(), 0);
    for (kind, prefix) in PRINCIPAL_TYPES {
        principals::each(cx, kind, |principal| {
            let name = format!("{prefix}:{}", principal.name);
            if !filter.applies_to(&name) {
                return Ok(());
            }
            for listed in principal.effective_grants().filter_map(|grant| translator.acls(grant)) {
                for &operation in listed.operations.iter().filter(|one| filter.matches(&listed, **one)) {
                    let of_resource = acls.entry(listed.resource.clone()).or_default();
                    count += usize::from(of_resource.insert((name.clone(), operation, listed.permission)));
                }
            }
            check_matches(count)
        })
        .await?;
    }
    Ok(acls)
}

pub(crate) async fn describe(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let filter = Filter::read(request)?;
    let (outcome, mut out) = (find(cx, &filter).await, Writer::unthrottled(request.is_flexible));
    out.bytes.put_i16(code(&outcome));
    out.string(&message(&outcome).unwrap_or_default());
    out.structs(outcome.unwrap_or_default(), |out, (resource, acls)| {
        resource.write(out, request.version);
        out.structs(acls, |out, (principal, operation, permission)| {
            out.string(&principal);
            out.string(ANY_HOST);
            out.bytes.put_i8(operation);
            out.bytes.put_i8(permission);
        });
    });
    out.end_struct();
    Ok(out.finish())
}
