//! `lockgate user`, `key` and `whoami`, and the output that all access commands share.

pub(crate) mod certificate;
mod password;
pub(crate) mod provider;
mod quota;
pub(crate) mod role;
pub(crate) mod tenant;
pub(crate) mod token;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use lockgate_command::connect::connect;
use lockgate_command::{Failure, Global, names, output, tolerate};
use lockgate_http::stored_grants;
use lockgate_wire::ErrorKind;
use lockgate_wire::proto::{Principal, PrincipalKind};
use serde_json::json;

/// What is written in a list of grants.
const GRANT: &str = "publish:topic:NAME, subscribe:topic:NAME, manage:topic:NAME (* matches any characters), \
     view:cluster:*, manage:cluster:*, manage:tenant:NAME, manage:namespace:TENANT/NAME, manage:node:ID, \
     assume:role:NAME, or a grant for a Kafka ACL, such as publish:transaction:ID. A Deny rule, such as \
     deny-subscribe:topic:NAME, overrides the other grants";

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Create a user; the password is prompted for or read from standard input
    Create {
        /// User name; TENANT/NAME for a tenant's user
        name: String,
        #[command(flatten)]
        grants: Grants,
        #[command(flatten)]
        password: NewPassword,
        /// Succeed without changes if the user exists, even with another password or other permissions
        #[arg(long)]
        if_not_exists: bool,
    },
    /// List users and their permissions
    List,
    /// Delete a user and revoke access for its open sessions
    Delete {
        /// User name
        name: String,
        /// Succeed if the user does not exist
        #[arg(long)]
        if_exists: bool,
    },
    /// Set a user's password; sessions that used the old one must authenticate again
    Password {
        /// User name
        name: String,
        #[command(flatten)]
        password: NewPassword,
    },
    /// Grant permissions to a user
    Grant(Change),
    /// Revoke permissions from a user
    Revoke(Change),
    /// Show a user's quotas and their usage, or set them
    Quota(quota::OfPrincipal),
}

#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Create an API key and print it; it cannot be shown again
    Create {
        /// API key name; TENANT/NAME for a tenant's key
        name: String,
        #[command(flatten)]
        grants: Grants,
        /// Succeed without changes, and print no key, if the API key exists
        #[arg(long)]
        if_not_exists: bool,
    },
    /// List API keys and their permissions
    List,
    /// Delete an API key and revoke access for its open sessions
    Delete {
        /// API key name
        name: String,
        /// Succeed if the API key does not exist
        #[arg(long)]
        if_exists: bool,
    },
    /// Grant permissions to an API key
    Grant(Change),
    /// Revoke permissions from an API key
    Revoke(Change),
    /// Show an API key's quotas and their usage, or set them
    Quota(quota::OfPrincipal),
}

#[derive(Debug, Args)]
pub(crate) struct Grants {
    /// Permissions to grant
    #[arg(long = "grant", value_name = "GRANT", long_help = GRANT)]
    grants: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Change {
    /// Name of the user or API key
    name: String,
    /// Permissions to grant or revoke
    #[arg(value_name = "GRANT", required = true, long_help = GRANT)]
    grants: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct NewPassword {
    /// File containing the new password
    #[arg(long = "new-password-file", value_name = "F")]
    file: Option<PathBuf>,
}

pub(crate) async fn user(command: UserCommand, global: &Global) -> Result<(), Failure> {
    const KIND: PrincipalKind = PrincipalKind::User;
    match command {
        UserCommand::Create { name, grants, password, if_not_exists } => {
            let password = password::read(&name, password.file.as_deref())?;
            let result =
                connect(global).await?.access().create_user(&name, &password, stored_grants(&grants.grants)).await;
            confirm_creation(global, "user", &name, tolerate(result, if_not_exists, ErrorKind::PrincipalExists)?)
        }
        UserCommand::Password { name, password } => {
            let password = password::read(&name, password.file.as_deref())?;
            connect(global).await?.access().set_password(&name, &password).await?;
            done(global, &name, format!("changed the password of user {name}"))
        }
        UserCommand::List => print_grants(global, word(KIND), &connect(global).await?.access().list(KIND).await?).await,
        UserCommand::Delete { name, if_exists } => delete(KIND, &name, if_exists, global).await,
        UserCommand::Grant(Change { name, grants }) => change(KIND, &name, grants, Vec::new(), global).await,
        UserCommand::Revoke(Change { name, grants }) => change(KIND, &name, Vec::new(), grants, global).await,
        UserCommand::Quota(args) => quota::of_principal(KIND, &args, global).await,
    }
}

pub(crate) async fn key(command: KeyCommand, global: &Global) -> Result<(), Failure> {
    const KIND: PrincipalKind = PrincipalKind::ApiKey;
    match command {
        KeyCommand::Create { name, grants, if_not_exists } => {
            let result = connect(global).await?.access().create_api_key(&name, stored_grants(&grants.grants)).await;
            let Some(key) = tolerate(result, if_not_exists, ErrorKind::PrincipalExists)? else {
                // Scripts capture standard output as the key, so the notice goes to standard error.
                output::note(global, format!("API key {name} already exists"));
                return if global.json { output::line(json!({ "name": name, "created": false })) } else { Ok(()) };
            };
            output::note(global, format!("created API key {name}; it cannot be shown again:"));
            output::print(global, || key.clone(), || json!({ "name": name, "api_key": key, "created": true }))
        }
        KeyCommand::List => print_grants(global, word(KIND), &connect(global).await?.access().list(KIND).await?).await,
        KeyCommand::Delete { name, if_exists } => delete(KIND, &name, if_exists, global).await,
        KeyCommand::Grant(Change { name, grants }) => change(KIND, &name, grants, Vec::new(), global).await,
        KeyCommand::Revoke(Change { name, grants }) => change(KIND, &name, Vec::new(), grants, global).await,
        KeyCommand::Quota(args) => quota::of_principal(KIND, &args, global).await,
    }
}

pub(crate) async fn who_am_i(global: &Global) -> Result<(), Failure> {
    let own = connect(global).await?.access().who_am_i().await?;
    names::learn(global, &own.grants.join(" ")).await;
    let text = || match own.is_anonymous {
        true => "anonymous; authentication is not required, so everything is allowed".to_owned(),
        false => {
            shown_grants(&own.grants).iter().fold(own.description.clone(), |text, grant| format!("{text}\n  {grant}"))
        }
    };
    let (principal, tenant) =
        ((!own.is_anonymous).then_some(&own.description), Some(&own.tenant).filter(|name| !name.is_empty()));
    output::print(global, text, || json!({ "principal": principal, "tenant": tenant, "grants": own.grants }))
}

async fn delete(kind: PrincipalKind, name: &str, if_exists: bool, global: &Global) -> Result<(), Failure> {
    let result = connect(global).await?.access().delete(kind, name).await;
    confirm_deletion(global, word(kind), name, tolerate(result, if_exists, ErrorKind::PrincipalNotFound)?)
}

/// `outcome` is `None` if it already existed.
fn confirm_creation(global: &Global, kind: &str, name: &str, outcome: Option<()>) -> Result<(), Failure> {
    let created = outcome.is_some();
    let text = || if created { format!("created {kind} {name}") } else { format!("{kind} {name} already exists") };
    output::confirm(global, text, || json!({ "name": name, "created": created }))
}

/// `outcome` is `None` if it did not exist.
fn confirm_deletion(global: &Global, kind: &str, name: &str, outcome: Option<()>) -> Result<(), Failure> {
    let deleted = outcome.is_some();
    let text = || if deleted { format!("deleted {kind} {name}") } else { format!("{kind} {name} does not exist") };
    output::confirm(global, text, || json!({ "name": name, "deleted": deleted }))
}

async fn change(
    kind: PrincipalKind,
    name: &str,
    grant: Vec<String>,
    revoke: Vec<String>,
    global: &Global,
) -> Result<(), Failure> {
    let text = if revoke.is_empty() {
        format!("granted {} to {} {name}", grant.join(" "), word(kind))
    } else {
        format!("revoked {} from {} {name}", revoke.join(" "), word(kind))
    };
    connect(global).await?.access().change_grants(kind, name, stored_grants(&grant), stored_grants(&revoke)).await?;
    done(global, name, text)
}

/// Grants with the applications' names, where `revoke` takes those for the same grant.
fn shown_grants(grants: &[String]) -> Vec<String> {
    let mut labels: Vec<String> = grants.iter().map(|grant| names::relabel(grant)).collect();
    let meanings = stored_grants(&labels);
    for ((label, meaning), grant) in labels.iter_mut().zip(&meanings).zip(grants) {
        if meaning != grant {
            label.clone_from(grant);
        }
    }
    labels
}

async fn print_grants(global: &Global, kind: &str, principals: &[Principal]) -> Result<(), Failure> {
    let all: Vec<String> = principals.iter().map(|principal| principal.grants.join(" ")).collect();
    names::learn(global, &all.join(" ")).await;
    let text = || {
        if principals.is_empty() {
            return format!("there are no {kind}s");
        }
        let grants = |principal: &Principal| shown_grants(&principal.grants).join(" ");
        if principals.iter().all(|one| one.quotas.is_empty()) {
            return output::table(
                ["NAME", "PERMISSIONS"],
                principals.iter().map(|one| [one.name.clone(), grants(one)]),
            );
        }
        let row = |one: &Principal| [one.name.clone(), quota::summary(&one.quotas), grants(one)];
        output::table(["NAME", "QUOTAS", "PERMISSIONS"], principals.iter().map(row))
    };
    let item = |principal: &Principal| {
        let mut item =
            json!({ "name": principal.name, "created_ms": principal.created_ms, "grants": principal.grants });
        if !principal.quotas.is_empty() {
            item["quotas"] = principal.quotas.iter().map(|one| (one.name.as_str(), one.limit)).collect();
        }
        item
    };
    output::print(global, text, || principals.iter().map(item).collect())
}

fn done(global: &Global, name: &str, text: String) -> Result<(), Failure> {
    output::confirm(global, || text, || json!({ "name": name }))
}

fn word(kind: PrincipalKind) -> &'static str {
    match kind {
        PrincipalKind::User => "user",
        PrincipalKind::ApiKey => "API key",
    }
}
