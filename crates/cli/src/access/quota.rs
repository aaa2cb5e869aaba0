//! `lockgate tenant quota`, `user quota` and `key quota`.

use clap::Args;
use lockgate_catalog::access::quota::Quota;
use lockgate_client::Tenants;
use lockgate_command::connect::connect;
use lockgate_command::{Failure, Global, escape, output};
use lockgate_wire::proto::{PrincipalKind, QuotaStatus};
use serde_json::json;

#[derive(Debug, Args)]
pub(crate) struct OfPrincipal {
    /// Name of the user or API key; omit it with --default
    #[arg(required_unless_present = "default")]
    name: Option<String>,
    /// publish_rate, read_rate (such as 10MiB/s) or connections; `none` removes a limit
    #[arg(value_name = "KEY=VALUE")]
    limits: Vec<String>,
    /// The limits for each one that has none of its own
    #[arg(long)]
    default: bool,
}

pub(super) async fn run(tenants: &Tenants, name: &str, limits: &[String], global: &Global) -> Result<(), Failure> {
    if !limits.is_empty() {
        tenants.set_quotas(name, &limits.iter().map(|pair| parse(pair)).collect::<Result<Vec<_>, _>>()?).await?;
    }
    print(&tenants.quotas(name).await?, true, global)
}

pub(super) async fn of_principal(kind: PrincipalKind, args: &OfPrincipal, global: &Global) -> Result<(), Failure> {
    let (name, first_limit) = if args.default { (None, args.name.as_ref()) } else { (args.name.as_deref(), None) };
    let limits = first_limit.into_iter().chain(&args.limits).map(|pair| parse(pair)).collect::<Result<Vec<_>, _>>()?;
    let access = connect(global).await?.access();
    if !limits.is_empty() {
        access.set_quotas(kind, name, &limits).await?;
    }
    print(&access.quotas(kind, name).await?, name.is_some(), global)
}

/// The default limits have no holder, and so no usage.
fn print(quotas: &[QuotaStatus], has_holder: bool, global: &Global) -> Result<(), Failure> {
    let item = |one: &QuotaStatus| json!({ "name": one.name, "limit": one.limit, "used": one.used, "is_default": one.is_default });
    let is_measured = has_holder && quotas.iter().any(|one| one.limit.is_some());
    let table = || output::table(["QUOTA", "LIMIT", "USED"], quotas.iter().map(|one| row(one, is_measured)));
    output::print(global, table, || quotas.iter().map(item).collect())
}

fn parse(pair: &str) -> Result<(&str, Option<u64>), Failure> {
    let usage = || Failure::Usage(format!("{} is not KEY=VALUE, such as publish_rate=10MiB/s", escape::quoted(pair)));
    let (name, limit) = pair.split_once('=').ok_or_else(usage)?;
    let limit = Quota::parse(name).and_then(|quota| quota.parse_limit(limit));
    Ok((name, limit.map_err(|error| Failure::Usage(error.message))?))
}

fn show(status: &QuotaStatus, value: u64) -> String {
    match Quota::parse(&status.name) {
        Ok(Quota::PublishRate | Quota::ReadRate) => format!("{}/s", output::bytes(value as f64)),
        Ok(Quota::StoredBytes) => output::bytes(value as f64),
        _ => value.to_string(),
    }
}

fn limit(status: &QuotaStatus) -> String {
    let origin = if status.is_default { " (default)" } else { "" };
    status.limit.map_or("none".into(), |limit| show(status, limit) + origin)
}

fn row(status: &QuotaStatus, is_measured: bool) -> [String; 3] {
    let absent = if is_measured { "unknown" } else { "-" };
    [status.name.clone(), limit(status), status.used.map_or(absent.into(), |used| show(status, used))]
}

/// A principal's limits on one line.
pub(super) fn summary(quotas: &[QuotaStatus]) -> String {
    Vec::from_iter(quotas.iter().map(|one| format!("{} {}", one.name, limit(one)))).join(", ")
}
