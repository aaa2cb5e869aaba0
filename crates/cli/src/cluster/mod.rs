//! `lockgate cluster`: creating, inspecting and recovering a cluster.

mod assign;
mod credential;
mod move_replica;
mod moves;
mod recover;
mod secret;
mod selection;
mod transfer;
mod view;

use std::time::Duration;

use clap::Subcommand;
use lockgate_command::connect::{self, connect};
use lockgate_command::{Failure, Global, names};
use lockgate_wire::proto::{NodeState, NodeStatus};

pub(crate) use self::secret::parse_cluster;
use self::selection::Selection;
pub(crate) use self::transfer::export_text;
pub(crate) use self::view::{eligibility, ids, short};

/// The interval at which a waiting command describes the cluster.
pub(crate) const POLL: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Generate the secret for a new cluster; copy it to every node
    Secret(secret::Secret),
    /// Issue a credential that authenticates only one node, to use in place of the secret
    Credential(credential::Credential),
    /// Show the health of the catalog, the nodes and the partitions
    Status,
    /// Move a partition's replica to another node
    Move(move_replica::Move),
    /// Keep a partition on the given nodes, or undo that
    Assign(assign::Assign),
    /// Transfer leadership to the preferred replicas now
    Elect(assign::Elect),
    /// List, pause, resume or cancel replica moves
    Moves(moves::Moves),
    /// Continue the catalog and partitions that have lost a majority of their replicas; may lose acknowledged data
    Recover(recover::Recover),
    /// Write the catalog to a file: topics, placement, users, keys and settings, but no records
    Export(transfer::Export),
    /// Continue the catalog from an export on a controller's backend, or restore an export into a new cluster
    Import(transfer::Import),
}

pub(crate) fn run(command: ClusterCommand, global: &Global) -> Result<(), Failure> {
    match command {
        ClusterCommand::Secret(args) => secret::run(&args, global),
        ClusterCommand::Credential(args) => credential::run(&args, global),
        ClusterCommand::Status => connect::run(global, status(global)),
        ClusterCommand::Move(args) => connect::run(global, move_replica::run(&args, global)),
        ClusterCommand::Assign(args) => connect::run(global, assign::assign(&args, global)),
        ClusterCommand::Elect(args) => connect::run(global, assign::elect(&args, global)),
        ClusterCommand::Moves(args) => {
            connect::run(global, async { moves::run(args, &connect(global).await?, global).await })
        }
        ClusterCommand::Recover(args) => connect::run(global, recover::run(&args, global)),
        ClusterCommand::Export(args) => connect::run(global, transfer::export(&args, global)),
        ClusterCommand::Import(args) => connect::run(global, transfer::import(&args, global)),
    }
}

async fn status(global: &Global) -> Result<(), Failure> {
    let health = connect(global).await?.admin().cluster().health().await?;
    names::print(global, || view::status_text(&health), || view::status_json(&health)).await
}

fn is_down(node: &NodeStatus) -> bool {
    matches!(node.state(), NodeState::Dead | NodeState::Left)
}
