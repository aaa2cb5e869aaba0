//! The filter of DescribeAcls and DeleteAcls.

use super::translation::{LITERAL, Listed, PREFIXED, Resource};
use super::{ANY_HOST, MAX_ACLS};
use crate::errors::{Code, Failure, Outcome, Result};
use crate::reader::Reader;

/// Matches everything in each numeric field.
const ANY: i8 = 1;
/// The pattern type that matches every pattern which covers the name.
const MATCH: i8 = 2;

pub(super) struct Filter {
    resource_type: i8,
    name: Option<String>,
    pattern_type: i8,
    principal: Option<String>,
    host: Option<String>,
    operation: i8,
    permission: i8,
}

impl Filter {
    pub(super) fn read(request: &mut Reader) -> Result<Self> {
        Ok(Self {
            resource_type: request.i8()?,
            name: request.nullable_string()?,
            pattern_type: if request.version >= 1 { request.i8()? } else { LITERAL },
            principal: request.nullable_string()?,
            host: request.nullable_string()?,
            operation: request.i8()?,
            permission: request.i8()?,
        })
    }

    /// Whether it can match any ACL of this principal.
    pub(super) fn applies_to(&self, principal: &str) -> bool {
        self.principal.as_ref().is_none_or(|wanted| wanted == principal)
            && self.host.as_ref().is_none_or(|host| host == ANY_HOST)
    }

    /// Whether it matches an ACL of a principal that it applies to.
    pub(super) fn matches(&self, listed: &Listed, operation: i8) -> bool {
        let Resource { kind, name, pattern_type } = &listed.resource;
        let has_name = self.name.as_ref().is_none_or(|wanted| match (self.pattern_type, *pattern_type) {
            (MATCH, PREFIXED) => wanted.starts_with(name),
            (MATCH, _) => wanted == name || name == "*",
            _ => wanted == name,
        });
        has_name
            && [ANY, listed.permission].contains(&self.permission)
            && [ANY, *kind].contains(&self.resource_type)
            && [ANY, MATCH, *pattern_type].contains(&self.pattern_type)
            && [ANY, operation].contains(&self.operation)
    }
}

pub(super) fn check_matches(count: usize) -> Outcome<()> {
    if count <= MAX_ACLS {
        return Ok(());
    }
    Err(Failure::new(Code::InvalidRequest, format!("more than {MAX_ACLS} ACLs match; narrow the filter")))
}
