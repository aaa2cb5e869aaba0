//! `lockgate cursor list`.

use std::collections::BTreeMap;

use clap::Args;
use lockgate_client::Client;
use lockgate_command::names::Name;
use lockgate_command::{Failure, Global, output};

use super::view;
use crate::partial::require_complete;

#[derive(Debug, Args)]
pub(crate) struct List {
    /// Topic name
    topic: Name,
    /// Only this partition; defaults to all
    #[arg(short, long, value_name = "P")]
    partition: Option<u32>,
}

pub(crate) async fn run(args: &List, client: &Client, global: &Global) -> Result<(), Failure> {
    let cursors = client.cursors(args.topic.topic(client).await?).await?;
    let (available, unavailable) = match args.partition {
        Some(partition) => (BTreeMap::from([(partition, cursors.list(partition).await?)]), Vec::new()),
        None => cursors.list_available().await.map(|all| (all.available, all.unavailable))?,
    };
    let mut found = Vec::new();
    for (partition, listed) in available {
        found.extend(listed.into_iter().map(|cursor| (partition, cursor)));
    }
    found.sort_by(|(p, a), (q, b)| (&a.name, p).cmp(&(&b.name, q)));
    // The text for an empty list would claim that there are no cursors.
    if global.json || !found.is_empty() || unavailable.is_empty() {
        output::print(global, || view::list_text(&found), || view::list_json(&found))?;
    }
    require_complete("partition", &unavailable)
}
