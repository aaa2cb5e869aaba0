//! `lockgate user` and `lockgate key`: who there is, and what each may do.

mod password;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use lockgate_client::Access;
use lockgate_wire::ErrorKind;
use lockgate_wire::proto::{Principal, PrincipalKind};
use serde_json::json;

use crate::args::Global;
use crate::connect::connect;
use crate::failure::{Failure, tolerate};
use crate::output;

/// What is written in a list of grants.
const GRANT: &str = "publish:topic:NAME, subscribe:topic:NAME, manage:topic:NAME (* matches any characters), \
     view:cluster:* or manage:cluster:*";

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Create a user; the password is prompted for or read from standard input
    Create {
        /// User name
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
}

#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Create an API key and print it; it cannot be shown again
    Create {
        /// API key name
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
            let result = connect(global).await?.access().create_user(&name, &password, grants.grants).await;
            let created = tolerate(result, if_not_exists, ErrorKind::PrincipalExists)?.is_some();
            let text = || if created { format!("created user {name}") } else { format!("user {name} already exists") };
            output::confirm(global, text, || json!({ "name": name, "created": created }))
        }
        UserCommand::Password { name, password } => {
            let password = password::read(&name, password.file.as_deref())?;
            connect(global).await?.access().set_password(&name, &password).await?;
            done(global, &name, format!("changed the password of user {name}"))
        }
        UserCommand::List => list(KIND, &connect(global).await?.access(), global).await,
        UserCommand::Delete { name, if_exists } => delete(KIND, &name, if_exists, global).await,
        UserCommand::Grant(Change { name, grants }) => change(KIND, &name, grants, Vec::new(), global).await,
        UserCommand::Revoke(Change { name, grants }) => change(KIND, &name, Vec::new(), grants, global).await,
    }
}

pub(crate) async fn key(command: KeyCommand, global: &Global) -> Result<(), Failure> {
    const KIND: PrincipalKind = PrincipalKind::ApiKey;
    match command {
        KeyCommand::Create { name, grants, if_not_exists } => {
            let result = connect(global).await?.access().create_api_key(&name, grants.grants).await;
            let Some(key) = tolerate(result, if_not_exists, ErrorKind::PrincipalExists)? else {
                // Scripts capture standard output as the key, so the notice goes to standard error.
                output::note(global, format!("API key {name} already exists"));
                return if global.json { output::line(json!({ "name": name, "created": false })) } else { Ok(()) };
            };
            output::note(global, format!("created API key {name}; it cannot be shown again:"));
            output::print(global, || key.clone(), || json!({ "name": name, "api_key": key, "created": true }))
        }
        KeyCommand::List => list(KIND, &connect(global).await?.access(), global).await,
        KeyCommand::Delete { name, if_exists } => delete(KIND, &name, if_exists, global).await,
        KeyCommand::Grant(Change { name, grants }) => change(KIND, &name, grants, Vec::new(), global).await,
        KeyCommand::Revoke(Change { name, grants }) => change(KIND, &name, Vec::new(), grants, global).await,
    }
}

async fn delete(kind: PrincipalKind, name: &str, if_exists: bool, global: &Global) -> Result<(), Failure> {
    let result = connect(global).await?.access().delete(kind, name).await;
    let deleted = tolerate(result, if_exists, ErrorKind::PrincipalNotFound)?.is_some();
    let kind = word(kind);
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
    connect(global).await?.access().change_grants(kind, name, grant, revoke).await?;
    done(global, name, text)
}

async fn list(kind: PrincipalKind, access: &Access, global: &Global) -> Result<(), Failure> {
    let principals = access.list(kind).await?;
    let text = || {
        if principals.is_empty() {
            return format!("there are no {}s", word(kind));
        }
        let row = |principal: &Principal| [principal.name.clone(), principal.grants.join(" ")];
        output::table(["NAME", "PERMISSIONS"], principals.iter().map(row))
    };
    let item = |principal: &Principal| json!({ "name": principal.name, "created_ms": principal.created_ms, "grants": principal.grants });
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
