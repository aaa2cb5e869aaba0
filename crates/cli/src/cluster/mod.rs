//! `lockgate cluster`: what several brokers need to be one cluster.

mod secret;

use clap::Subcommand;

use crate::args::Global;
use crate::failure::Failure;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Generate the secret for a new cluster; copy it to every node
    Secret(secret::Secret),
}

pub(crate) fn run(command: ClusterCommand, global: &Global) -> Result<(), Failure> {
    match command {
        ClusterCommand::Secret(args) => secret::run(&args, global),
    }
}
