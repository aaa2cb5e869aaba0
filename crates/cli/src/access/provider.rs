//! `lockgate provider`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use lockgate_catalog::access::token::lifetime_ms;
use lockgate_catalog::limits::TOKEN_LIFETIME_MS;
use lockgate_wire::ErrorKind;
use lockgate_wire::proto::{IdentityProvider, RoleMapping};
use serde_json::json;

use super::{confirm_deletion, done};
use crate::args::Global;
use crate::connect::connect;
use crate::credentials::secret_of;
use crate::failure::{Failure, tolerate};
use crate::{escape, output, units};

#[derive(Debug, Subcommand)]
pub(crate) enum ProviderCommand {
    /// Create or replace an identity provider, whose tokens can then be exchanged for the tenant's
    Set(Settings),
    /// List a tenant's identity providers
    List {
        /// Tenant name
        tenant: String,
    },
    /// Delete an identity provider and revoke the tokens that were issued through it
    Delete {
        /// Tenant name
        tenant: String,
        /// Provider name
        name: String,
        /// Succeed if the provider does not exist
        #[arg(long)]
        if_exists: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Settings {
    /// Tenant name
    tenant: String,
    /// Provider name
    name: String,
    /// The tokens' `iss` claim; the provider's keys are discovered from this URL
    #[arg(long, value_name = "URL")]
    issuer: String,
    /// A value of the tokens' `aud` claim
    #[arg(long, value_name = "A")]
    audience: String,
    /// Give a role of the tenant to subjects whose claim is or contains the value, or to all; repeatable
    #[arg(long = "role", value_name = "ROLE[:CLAIM=VALUE]", required = true, value_parser = parse_mapping)]
    mappings: Vec<RoleMapping>,
    /// URL of the provider's key set, instead of discovering it
    #[arg(long, value_name = "URL", conflicts_with = "jwks_file")]
    jwks_url: Option<String>,
    /// File with the provider's key set, so that brokers fetch nothing
    #[arg(long, value_name = "F")]
    jwks_file: Option<PathBuf>,
    /// How long the exchanged tokens are valid, 1s to 24h; defaults to 15m
    #[arg(long, value_name = "D", value_parser = units::duration(TOKEN_LIFETIME_MS))]
    token_lifetime: Option<Duration>,
}

fn parse_mapping(text: &str) -> Result<RoleMapping, String> {
    let (role, (claim, value)) = match text.split_once(':') {
        None => (text, ("", "")),
        Some((role, condition)) => {
            let condition = condition.split_once('=').filter(|(claim, _)| !claim.is_empty());
            (role, condition.ok_or("expected ROLE or ROLE:CLAIM=VALUE")?)
        }
    };
    Ok(RoleMapping { claim: claim.into(), value: value.into(), role: role.into() })
}

pub(crate) async fn provider(command: ProviderCommand, global: &Global) -> Result<(), Failure> {
    match command {
        ProviderCommand::Set(settings) => set(settings, global).await,
        ProviderCommand::List { tenant } => list(&tenant, global).await,
        ProviderCommand::Delete { tenant, name, if_exists } => {
            let result = connect(global).await?.tenants().delete_provider(&tenant, &name).await;
            confirm_deletion(
                global,
                "identity provider",
                &name,
                tolerate(result, if_exists, ErrorKind::PrincipalNotFound)?,
            )
        }
    }
}

async fn set(settings: Settings, global: &Global) -> Result<(), Failure> {
    let Settings { tenant, name, issuer, audience, mappings, jwks_url, jwks_file, token_lifetime } = settings;
    let mut jwks = String::new();
    if let Some(file) = jwks_file {
        jwks = secret_of(&file)?.unwrap_or_default();
        lockgate_http::token::check_key_set(&jwks)
            .map_err(|why| Failure::Usage(format!("{}: {why}", file.display())))?;
    }
    let token_lifetime_ms = token_lifetime.map_or(0, |lifetime| lifetime.as_millis() as u64);
    let provider = IdentityProvider {
        issuer,
        audience,
        jwks_url: jwks_url.unwrap_or_default(),
        jwks,
        mappings,
        token_lifetime_ms,
    };
    connect(global).await?.tenants().set_provider(&tenant, &name, provider).await?;
    done(global, &name, format!("set identity provider {name} of tenant {tenant}"))
}

async fn list(tenant: &str, global: &Global) -> Result<(), Failure> {
    let providers = connect(global).await?.tenants().providers(tenant).await?.providers;
    let text = || {
        if providers.is_empty() {
            return format!("tenant {tenant} has no identity providers");
        }
        let mapping = |RoleMapping { claim, value, role }: &RoleMapping| match claim.as_str() {
            "" => role.clone(),
            _ => format!("{role}:{claim}={value}"),
        };
        let rows = providers.iter().map(|(name, provider)| {
            let roles = provider.mappings.iter().map(mapping).collect::<Vec<_>>().join(" ");
            [name, &provider.issuer, &provider.audience, &roles].map(|text| escape::message(text))
        });
        output::table(["NAME", "ISSUER", "AUDIENCE", "ROLES"], rows)
    };
    let item = |(name, provider): (&String, &IdentityProvider)| {
        let mapping = |one: &RoleMapping| json!({ "claim": one.claim, "value": one.value, "role": one.role });
        json!({
            "name": name,
            "issuer": provider.issuer,
            "audience": provider.audience,
            "jwks_url": Some(&provider.jwks_url).filter(|url| !url.is_empty()),
            "mappings": provider.mappings.iter().map(mapping).collect::<Vec<_>>(),
            "token_lifetime_ms": lifetime_ms(provider),
        })
    };
    output::print(global, text, || providers.iter().map(item).collect())
}
