//! `lockgate cluster moves`.

use clap::{Args, Subcommand};
use lockgate_client::Client;
use lockgate_command::names::{self, Name};
use lockgate_command::{Failure, Global, output};
use serde_json::json;

use super::{Selection, view};

#[derive(Debug, Args)]
pub(crate) struct Moves {
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Start no more moves, and suspend the copying of those in flight
    Pause,
    /// End a pause
    Resume,
    /// Pause all moves, and cancel those that are still copying
    Cancel(Selection),
}

pub(super) async fn run(args: Moves, client: &Client, global: &Global) -> Result<(), Failure> {
    let cluster = client.admin().cluster();
    match args.action {
        None => {
            // A broker without a catalog leader shows the moves that it last knew. This causes the warning about that.
            client.admin().refresh_metadata().await?;
            let status = cluster.describe().await?;
            names::print(global, || view::moves_text(&status), || view::moves_json(&status)).await
        }
        Some(Action::Pause) => {
            cluster.pause_moves().await?;
            output::confirm(global, || "paused replica moves".into(), || json!({ "paused": true }))
        }
        Some(Action::Resume) => {
            cluster.resume_moves().await?;
            output::confirm(global, || "resumed replica moves".into(), || json!({ "paused": false }))
        }
        Some(Action::Cancel(selection)) => {
            // A mistyped name must not leave the moves paused.
            selection.check(client).await?;
            cluster.pause_moves().await?;
            // One request cancels a bounded number, and none start during the pause.
            let mut cancelled = 0;
            while let more @ 1.. =
                cluster.cancel_moves(selection.topic.as_ref().map(Name::stored), selection.partition).await?
            {
                cancelled += more;
            }
            let text = || {
                format!(
                    "cancelled {}; all moves are paused, and `lockgate cluster moves resume` plans them again",
                    output::count(cancelled.into(), "move")
                )
            };
            output::confirm(global, text, || json!({ "paused": true, "cancelled": cancelled }))
        }
    }
}
