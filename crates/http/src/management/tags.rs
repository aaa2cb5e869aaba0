//! The user tags that RabbitMQ requires for each part of its management API.
//!
//! They apply to logins that have only RabbitMQ's permissions and tags. Lockgate's own grants need no tag. In either
//! case, the engine authorizes whatever a request then does.

use lockgate_catalog::access::Grant;
use lockgate_wire::ErrorKind;
use lockgate_wire::proto::WhoAmIOk;

use super::accounts::permission_of;
use crate::error::{ApiError, Result};

const MANAGEMENT: &[&str] = &["management", "monitoring", "policymaker", "administrator"];
const POLICYMAKER: &[&str] = &["policymaker", "administrator"];
const ADMINISTRATOR: &[&str] = &["administrator"];

pub(super) fn check(identity: &WhoAmIOk, path: &[&str]) -> Result<()> {
    let accepted = match path {
        ["health", ..] => return Ok(()),
        ["vhosts", _, "connections" | "channels"] => MANAGEMENT,
        ["definitions" | "topic-permissions", ..] | ["vhosts", _, ..] | ["operator-policies", _, _] => ADMINISTRATOR,
        ["parameters", ..] | ["policies", _, _] => POLICYMAKER,
        _ => MANAGEMENT,
    };
    let mut is_rabbitmq_user = false;
    for text in &identity.grants {
        let Ok(grant) = Grant::parse(text) else { continue };
        match grant.tag() {
            Some(tag) if accepted.contains(&tag) => return Ok(()),
            Some(_) => is_rabbitmq_user = true,
            None if grant.impersonates() || permission_of(text).is_some() => is_rabbitmq_user = true,
            // A role's grants are listed too.
            None if grant.is_denial() || grant.role().is_some() => {}
            None => return Ok(()),
        }
    }
    if !is_rabbitmq_user {
        return Ok(());
    }
    let message = format!(
        "{} lacks the tag that this part of the management API needs; grant assume:tag:{}",
        identity.description, accepted[0]
    );
    Err(ApiError::new(ErrorKind::Forbidden, message))
}
