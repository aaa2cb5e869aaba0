//! `lockgate cursor get`.

use lockgate_client::{Client, ClientError};
use lockgate_command::{Failure, Global, output};

use super::view::Progress;
use super::{CursorArgs, partitions, view};
use crate::partial::require_complete;

pub(crate) async fn run(args: &CursorArgs, client: &Client, global: &Global) -> Result<(), Failure> {
    let cursors = client.cursors(args.topic.topic(client).await?).await?;
    let mut positions = Vec::new();
    let unavailable = match args.partition {
        Some(_) => Vec::new(),
        None => match cursors.list_available().await {
            Err(error @ ClientError::Unavailable { .. }) => return Err(error.into()),
            // The requests below report any other error, and may need fewer rights than a listing.
            listed => listed.map(|all| all.unavailable).unwrap_or_default(),
        },
    };
    for partition in partitions(cursors.topic(), args.partition).into_iter().filter(|one| !unavailable.contains(one)) {
        let offset = cursors.get(&args.name, partition).await?;
        let bounds = client.bounds(cursors.topic(), partition, None).await?;
        let lag = offset.map(|offset| bounds.lag(offset));
        positions.push(Progress { partition, offset, high_watermark: bounds.high_watermark, lag });
    }
    output::print(global, || view::progress_text(&positions), || view::progress_json(&args.name, &positions))?;
    require_complete("partition", &unavailable)
}
