//! `lockgate topic alter`.

use clap::Args;
use lockgate_client::Admin;
use serde_json::json;

use crate::args::{Global, parse_pair};
use crate::failure::Failure;
use crate::output;

#[derive(Debug, Args)]
pub(crate) struct Alter {
    /// Topic name
    name: String,
    /// New value of a setting; an empty value (`K=`) restores the default
    #[arg(short = 'c', long = "set", value_name = "K=V", value_parser = parse_pair, required_unless_present = "partitions")]
    settings: Vec<(String, String)>,
    /// New partition count: more than the current one, up to 1024. Keys may map to different partitions afterwards
    #[arg(short, long, value_name = "N")]
    partitions: Option<u32>,
}

pub(crate) async fn run(args: Alter, admin: &Admin, global: &Global) -> Result<(), Failure> {
    let Alter { name, settings, partitions } = args;
    if !settings.is_empty() {
        let version = admin.alter_topic(&name, settings.into_iter().collect(), None).await?;
        output::confirm(global, || format!("altered topic {name}"), || json!({ "topic": name, "version": version }))?;
    }
    if let Some(partitions) = partitions {
        let version = admin.add_partitions(&name, partitions).await?;
        let text = || format!("topic {name} has {partitions} partitions");
        let json = || json!({ "topic": name, "partitions": partitions, "partitioning_version": version });
        output::confirm(global, text, json)?;
    }
    Ok(())
}
