//! `lockgate user` and `lockgate key`: who there is, and what each may do.

mod password;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use lockgate_client::Access;
use lockgate_wire::proto::{Principal, PrincipalKind};
use serde_json::json;

use crate::args::Global;
use crate::connect::connect;
use crate::failure::Failure;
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
    },
    /// List users and their permissions
    List,
    /// Delete a user and revoke access for its open sessions
    Delete {
        /// User name
        name: String,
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
    },
    /// List API keys and their permissions
    List,
    /// Delete an API key and revoke access for its open sessions
    Delete {
        /// API key name
        name: String,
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
        UserCommand::Create { name, grants, password } => {
            let password = password::read(&name, password.file.as_deref())?;
            connect(global).await?.access().create_user(&name, &password, grants.grants).await?;
            done(global, &name, format!("created user {name}"))
        }
        UserCommand::Password { name, password } => {
            let password = password::read(&name, password.file.as_deref())?;
            connect(global).await?.access().set_password(&name, &password).await?;
            done(global, &name, format!("changed the password of user {name}"))
        }
        UserCommand::List => list(KIND, &connect(global).await?.access(), global).await,
        UserCommand::Delete { name } => delete(KIND, &name, global).await,
        UserCommand::Grant(Change { name, grants }) => change(KIND, &name, grants, Vec::new(), global).await,
        UserCommand::Revoke(Change { name, grants }) => change(KIND, &name, Vec::new(), grants, global).await,
    }
}

pub(crate) async fn key(command: KeyCommand, global: &Global) -> Result<(), Failure> {
    const KIND: PrincipalKind = PrincipalKind::ApiKey;
    match command {
        KeyCommand::Create { name, grants } => {
            let key = connect(global).await?.access().create_api_key(&name, grants.grants).await?;
            output::note(global, format!("created API key {name}; it cannot be shown again:"));
            output::print(global, || key.clone(), || json!({ "name": name, "api_key": key }))
        }
        KeyCommand::List => list(KIND, &connect(global).await?.access(), global).await,
        KeyCommand::Delete { name } => delete(KIND, &name, global).await,
        KeyCommand::Grant(Change { name, grants }) => change(KIND, &name, grants, Vec::new(), global).await,
        KeyCommand::Revoke(Change { name, grants }) => change(KIND, &name, Vec::new(), grants, global).await,
    }
}

async fn delete(kind: PrincipalKind, name: &str, global: &Global) -> Result<(), Failure> {
    connect(global).await?.access().delete(kind, name).await?;
    done(global, name, format!("deleted {} {name}", word(kind)))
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
