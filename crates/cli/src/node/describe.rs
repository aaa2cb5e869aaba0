//! `lockgate node describe`.

use clap::Args;
use lockgate_client::Admin;

use super::{member, view};
use crate::args::Global;
use crate::failure::Failure;
use crate::output;

#[derive(Debug, Args)]
pub(crate) struct Describe {
    /// Node id
    node: u32,
}

pub(crate) async fn run(args: &Describe, admin: &Admin, global: &Global) -> Result<(), Failure> {
    let listed = admin.nodes().await?;
    let Some(node) = listed.nodes.iter().find(|node| node.node_id == args.node) else {
        return Err(Failure::Usage(format!("node {} does not exist; see lockgate node list", args.node)));
    };
    let replicas = admin.replicas_of(args.node).await?;
    let statuses = member::statuses(admin).await;
    let status = statuses.get(&args.node);
    let answers = listed.answered_by == node.node_id;
    output::print(
        global,
        || view::describe_text(node, status, answers, listed.nodes.len() > 1, &replicas),
        || view::describe_json(node, status, answers, &replicas),
    )
}
