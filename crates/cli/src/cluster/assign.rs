//! `lockgate cluster assign` and `cluster elect`.

use clap::{ArgGroup, Args};
use lockgate_catalog::limits::MAX_PARTITION_CHANGES;
use lockgate_command::connect::connect;
use lockgate_command::names::Name;
use lockgate_command::{Failure, Global, output};
use serde_json::json;

use super::ids;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("action").required(true))]
pub(crate) struct Assign {
    /// Topic name
    topic: Name,
    /// Partition number; --cancel and --release take all without it
    partition: Option<u32>,
    /// The nodes of its replicas, the preferred leader first
    #[arg(long, value_name = "N,N,…", value_delimiter = ',', group = "action", requires = "partition")]
    nodes: Vec<u32>,
    /// Return an incomplete assignment to the earlier nodes
    #[arg(long, group = "action")]
    cancel: bool,
    /// Let balancing place it again
    #[arg(long, group = "action")]
    release: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Elect {
    /// Topic name; all topics without it
    topic: Option<Name>,
}

pub(super) async fn assign(args: &Assign, global: &Global) -> Result<(), Failure> {
    let Assign { topic, partition, nodes, .. } = args;
    let client = connect(global).await?;
    let (stored, cluster) = (topic.topic(&client).await?, client.admin().cluster());
    let (changed, text) = match *partition {
        Some(partition) if !nodes.is_empty() => {
            cluster.assign(stored, partition, nodes).await?;
            let nodes = ids(nodes);
            (
                1,
                format!(
                    "assigned partition {partition} of {topic} to nodes {nodes}; follow it with `lockgate topic describe`"
                ),
            )
        }
        _ if args.cancel => {
            let count = cluster.cancel_assignments(stored, *partition).await?;
            (count, format!("cancelled the reassignment of {count} of the partitions of {topic}"))
        }
        _ => {
            let count = cluster.release_assignments(stored, *partition).await?;
            (count, format!("returned {count} of the partitions of {topic} to balancing"))
        }
    };
    output::confirm(global, || text, || json!({ "topic": topic.stored(), "changed": changed }))
}

pub(super) async fn elect(args: &Elect, global: &Global) -> Result<(), Failure> {
    let client = connect(global).await?;
    let stored = match &args.topic {
        Some(topic) => Some(topic.topic(&client).await?),
        None => None,
    };
    let changed = client.admin().cluster().elect_preferred_leaders(stored).await?;
    let text = || match changed as usize {
        0 => "the preferred replicas lead already".to_owned(),
        MAX_PARTITION_CHANGES => {
            format!("requested {changed} leader changes, the most at once; run it again for the rest")
        }
        _ => format!(
            "requested leader changes: {changed}; a replica declines while it lags or `lockgate cluster status` reports a fault of its node"
        ),
    };
    output::confirm(global, text, || json!({ "changed": changed }))
}
