//! Whoever has quotas: a tenant, a user, an API key, or the subject of a token.

use std::fmt;

use lockgate_wire::name::shown;
use lockgate_wire::proto::PrincipalKind;

use super::Principal;
use super::quota::Quota;

const USER: &str = "user:";
const KEY: &str = "key:";
const TOKEN: &str = "token:";

/// A holder of quotas. Shards and nodes name it by its id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Holder<'a> {
    /// A tenant, whose id is its name.
    Tenant(&'a str),
    /// A user or an API key, by name.
    Principal(PrincipalKind, &'a str),
    /// The tokens of one `TENANT/PROVIDER/SUBJECT`, which have the users' default quotas.
    Token(&'a str),
}

impl<'a> Holder<'a> {
    /// The holder with this id. A tenant's name has no colon.
    pub fn parse(id: &'a str) -> Self {
        let principal = |prefix, kind| id.strip_prefix(prefix).map(|name| Self::Principal(kind, name));
        principal(USER, PrincipalKind::User)
            .or_else(|| principal(KEY, PrincipalKind::ApiKey))
            .or_else(|| id.strip_prefix(TOKEN).map(Self::Token))
            .unwrap_or(Self::Tenant(id))
    }

    /// The id of a user or an API key.
    pub fn id_of(kind: PrincipalKind, name: &str) -> String {
        [prefix(kind), name].concat()
    }

    /// Replaces `id` with that of a session's principal.
    pub fn write_id(principal: &Principal, id: &mut String) {
        id.clear();
        match principal.token() {
            Some(claims) => id.extend([TOKEN, &claims.tenant, "/", &claims.provider, "/", &claims.subject]),
            None => id.extend([prefix(principal.kind), &principal.name]),
        }
    }

    /// The command that changes one of its limits.
    pub fn command(self, quota: Quota) -> String {
        let (noun, name) = match self {
            Self::Tenant(name) => ("tenant", name),
            Self::Principal(PrincipalKind::User, name) => ("user", name),
            Self::Principal(PrincipalKind::ApiKey, name) => ("key", name),
            Self::Token(_) => ("user", "--default"),
        };
        format!("`lockgate {noun} quota {name} {}=…`", quota.name())
    }
}

fn prefix(kind: PrincipalKind) -> &'static str {
    match kind {
        PrincipalKind::User => USER,
        PrincipalKind::ApiKey => KEY,
    }
}

impl fmt::Display for Holder<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Tenant(name) => write!(f, "tenant {name}"),
            Self::Principal(kind, name) => f.write_str(&super::in_words(kind, name)),
            Self::Token(subject) => write!(f, "the token of {}", shown(subject)),
        }
    }
}
