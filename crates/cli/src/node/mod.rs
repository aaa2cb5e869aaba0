//! `lockgate node`: the brokers of a cluster, as the one that answers sees them.

mod describe;
mod list;
mod replace;
mod view;

use clap::Subcommand;

use crate::args::Global;
use crate::connect::connect;
use crate::failure::Failure;

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List the nodes with their client addresses, leaderships and reachability from the responding node
    List,
    /// Show a node and its partitions
    Describe(describe::Describe),
    /// Declare a node's data permanently lost, so that it can rejoin with an empty data directory
    Replace(replace::Replace),
}

pub(crate) async fn run(command: NodeCommand, global: &Global) -> Result<(), Failure> {
    let admin = connect(global).await?.admin();
    match command {
        NodeCommand::List => list::run(&admin, global).await,
        NodeCommand::Describe(args) => describe::run(&args, &admin, global).await,
        NodeCommand::Replace(args) => replace::run(&args, &admin, global).await,
    }
}
