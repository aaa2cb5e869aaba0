//! `lockgate queue peek`.

use std::io::{self, BufWriter, Write};

use clap::Args;
use lockgate_client::Topic;
use lockgate_command::{Failure, Global, output};

use super::{Target, stored_group, work_groups};
use crate::consume::format::{self, FormatArgs};
use crate::partial::require_complete;

#[derive(Debug, Args)]
pub(crate) struct Peek {
    #[command(flatten)]
    target: Target,
    /// Stop after this many messages
    #[arg(short = 'n', long, value_name = "N", default_value_t = 100)]
    max: u64,
    #[command(flatten)]
    output: FormatArgs,
}

pub(super) async fn run(args: &Peek, global: &Global) -> Result<(), Failure> {
    let format = args.output.select(global)?;
    let groups = work_groups(&args.target.topic, global).await?;
    let topic = Topic { name: args.target.topic.to_string(), ..groups.topic().clone() };
    let group = stored_group(&groups, &args.target.group).await?;
    let mut peek = groups.peek_available(&group).await?;
    let mut out = BufWriter::new(io::stdout().lock());
    let mut left = args.max;
    while left > 0
        && let Some(message) = peek.next().await?
    {
        let state = message.state.as_str_name().trim_start_matches("MESSAGE_STATE_").to_ascii_lowercase();
        let members = format_args!(r#""state":"{state}","failures":{},"#, message.failures);
        format::write_with(&mut out, &format, &topic, &message.record, members).map_err(output::write_failed)?;
        left -= 1;
    }
    out.flush().map_err(output::write_failed)?;
    if left == 0 && !global.flags.has("max") && peek.next().await?.is_some() {
        output::note(global, format_args!("printed the first {} messages; use --max for more", args.max));
    }
    require_complete("partition", peek.unavailable_partitions())
}
