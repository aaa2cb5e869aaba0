//! Kafka's ACLs, as the grants of users and API keys that apply in the login's namespace.

mod create;
mod delete;
mod describe;
mod filter;
mod translation;

pub(crate) use self::create::create;
pub(super) use self::create::imported;
pub(crate) use self::delete::delete;
pub(crate) use self::describe::describe;

/// Permission types.
const DENY: i8 = 2;
const ALLOW: i8 = 3;
/// The host of every grant.
const ANY_HOST: &str = "*";
/// ACLs in one response.
const MAX_ACLS: usize = 100_000;
