//! `lockgate cursor get`.

use lockgate_client::{Client, Offsets};

use super::view::Progress;
use super::{CursorArgs, partitions, view};
use crate::args::Global;
use crate::failure::Failure;
use crate::output;

pub(crate) async fn run(args: &CursorArgs, client: &Client, global: &Global) -> Result<(), Failure> {
    let cursors = client.cursors(&args.topic).await?;
    let mut positions = Vec::new();
    for partition in partitions(cursors.topic(), args.partition) {
        let offset = cursors.get(&args.name, partition).await?;
        let Offsets { earliest, high_watermark, .. } = client.list_offsets(cursors.topic(), partition, None).await?;
        // Deleted records cannot be read, so they are not lag.
        let lag = offset.map(|offset| high_watermark.0.saturating_sub(offset.max(earliest).0));
        positions.push(Progress { partition, offset, high_watermark, lag });
    }
    output::print(global, || view::progress_text(&positions), || view::progress_json(&args.name, &positions))
}
