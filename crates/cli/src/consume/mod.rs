//! `lockgate consume`: prints records, partition by partition in order, and commits what it printed if it is asked to.

mod commits;
mod format;

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};
use std::time::Duration;

use clap::Args;
use lockgate_client::{ClientError, Item, Reader, ReaderConfig};

use self::commits::Commits;
use crate::args::{Format, Global, parse_pair};
use crate::connect::connect;
use crate::failure::Failure;
use crate::interrupt::Interrupt;
use crate::output;
use crate::position::{Position, means_one_partition};

/// What is written at once.
const OUT_BUFFER_BYTES: usize = 256 * 1024;

#[derive(Debug, Args)]
pub(crate) struct Consume {
    /// Topic name
    topic: String,
    /// Start position: earliest, latest, offset:N, time:T, last:N, or cursor:NAME, which also commits the cursor after
    /// printing
    #[arg(long, value_name = "POSITION", default_value = "earliest")]
    from: Position,
    /// Only this partition; defaults to all
    #[arg(long, value_name = "P")]
    partition: Option<u32>,
    /// Only records whose named header matches the pattern (* matches any text, ? any byte); repeatable
    #[arg(long, value_name = "HEADER=PATTERN", value_parser = parse_pair)]
    filter: Vec<(String, String)>,
    /// Keep waiting for new records until interrupted
    #[arg(long)]
    follow: bool,
    /// Stop after this many records
    #[arg(long, value_name = "N")]
    max: Option<u64>,
    /// text: one value per line; json: one object per line; raw: values without separators. --json requires json
    #[arg(long, value_enum)]
    format: Option<Format>,
}

pub(crate) async fn run(args: &Consume, global: &Global) -> Result<(), Failure> {
    let format = args.format(global)?;
    let mut interrupt = Interrupt::listen()?;
    Interrupt::end_at_third()?;
    let client = connect(global).await?;
    let config = ReaderConfig {
        from: args.from.start(),
        partitions: args.partition.map(|partition| vec![partition]),
        stop_at_end: !args.follow,
        filter: args.filter()?,
        ..ReaderConfig::default()
    };
    if matches!(args.from, Position::Offset(_)) && args.partition.is_none() {
        means_one_partition(&client.topology(&args.topic).await?)?;
    }
    let reader = client.reader(&args.topic, config).await;
    let mut reader = reader.inspect_err(|error| args.tell_way_on(global, error))?;
    let mut printing = Printing::new(args, global, format, &reader);
    let mut closed = std::pin::pin!(output::closed());
    let mut interrupted = None;
    while interrupted.is_none() {
        tokio::select! {
            biased;
            signal = interrupt.next() => interrupted = Some(signal),
            // A write would find that out, and there may be nothing more to write.
            () = &mut closed, if args.follow => return Err(Failure::OutputClosed),
            done = printing.step(&mut reader) => if done? { break },
        }
    }
    tokio::select! {
        biased;
        signal = interrupt.next() => {
            let what = format!("interrupted by {signal}: the cursor may be behind what was printed");
            return Err(Failure::Incomplete { what, unknown: true });
        }
        done = printing.finish(&reader) => done?,
    }
    match interrupted {
        // A script that goes on must not take this for everything.
        Some(signal) if !args.follow => Err(Failure::Incomplete {
            what: format!("interrupted by {signal}: more records may remain"),
            unknown: false,
        }),
        _ => Ok(()),
    }
}

impl Consume {
    /// A cursor stays where it is when its records go, and nobody could begin there again.
    fn tell_way_on(&self, global: &Global, error: &ClientError) {
        if let (Position::Cursor(name), ClientError::OffsetOutOfRange { partition, .. }) = (&self.from, error) {
            let text = format!(
                "the records at cursor {name} are no longer retained; to continue from the earliest record: lockgate \
                 cursor set {} {name} --partition {partition} --to earliest",
                self.topic
            );
            output::note(global, text);
        }
    }

    fn filter(&self) -> Result<BTreeMap<String, String>, Failure> {
        let filter: BTreeMap<String, String> = self.filter.iter().cloned().collect();
        if filter.len() < self.filter.len() {
            return Err(Failure::Usage("--filter names a header twice; only one pattern per header is allowed".into()));
        }
        Ok(filter)
    }

    fn format(&self, global: &Global) -> Result<Format, Failure> {
        match (self.format, global.json) {
            (None | Some(Format::Json), true) => Ok(Format::Json),
            (Some(_), true) => Err(Failure::Usage("--json conflicts with this --format; omit one of them".into())),
            (format, false) => Ok(format.unwrap_or_default()),
        }
    }
}

/// The records on their way to standard output.
struct Printing<'a> {
    global: &'a Global,
    out: BufWriter<io::StdoutLock<'static>>,
    format: Format,
    /// How many more may be printed.
    left: u64,
    commits: Option<Commits>,
    /// The first partition that could not be read to its end.
    failed: Option<ClientError>,
}

impl<'a> Printing<'a> {
    fn new(args: &Consume, global: &'a Global, format: Format, reader: &Reader) -> Self {
        let commits = match &args.from {
            Position::Cursor(name) => Some(Commits::new(name.clone(), reader, !args.filter.is_empty())),
            _ => None,
        };
        Self {
            global,
            out: BufWriter::with_capacity(OUT_BUFFER_BYTES, io::stdout().lock()),
            format,
            left: args.max.unwrap_or(u64::MAX),
            commits,
            failed: None,
        }
    }

    /// Prints what comes next. True when nothing more is to be printed. Cancelled, it loses nothing that was not printed.
    async fn step(&mut self, reader: &mut Reader) -> Result<bool, Failure> {
        if self.left == 0 {
            return Ok(true);
        }
        let due_in = self.commits.as_ref().and_then(Commits::due_in);
        if due_in == Some(Duration::ZERO) {
            return self.keep_up(reader).await;
        }
        match tokio::time::timeout(due_in.unwrap_or(Duration::MAX), reader.next_batch()).await {
            Err(_) => return self.keep_up(reader).await,
            Ok(None) => return Ok(true),
            Ok(Some(Ok(items))) => items.iter().try_for_each(|item| self.item(item))?,
            Ok(Some(Err(error))) => {
                let partition =
                    reader.failed_partition().map_or_else(|| "a partition".into(), |p| format!("partition {p}"));
                output::note(self.global, format_args!("stopped reading {partition}: {error}"));
                self.failed.get_or_insert(error);
            }
        }
        self.out.flush().map_err(output::write_failed)?;
        if let Some(commits) = &mut self.commits {
            commits.printed();
        }
        Ok(self.left == 0)
    }

    fn item(&mut self, item: &Item) -> Result<(), Failure> {
        match item {
            Item::Record(_) if self.left == 0 => {}
            Item::Record(record) => {
                format::write(&mut self.out, self.format, record).map_err(output::write_failed)?;
                self.left -= 1;
                if let Some(commits) = &mut self.commits {
                    commits.read(record.partition, record.offset);
                }
            }
            Item::PartitionLost { partition, error } => {
                output::note(self.global, format_args!("partition {partition} is temporarily unavailable: {error}"));
            }
            Item::PartitionRecovered { partition } => {
                output::note(self.global, format_args!("partition {partition} is available again"));
            }
            Item::EndOfPartition { .. } => {}
        }
        Ok(())
    }

    /// The cursors, told how far the reader came.
    fn commits(&mut self, reader: &Reader) -> Option<&mut Commits> {
        let commits = self.commits.as_mut()?;
        // At `--max` the reader may have given more than was printed.
        if self.left > 0 {
            commits.passed(reader);
        }
        Some(commits)
    }

    /// Has the cursor follow. There is more to print.
    async fn keep_up(&mut self, reader: &Reader) -> Result<bool, Failure> {
        if let Some(commits) = self.commits(reader) {
            commits.keep_up().await?;
        }
        Ok(false)
    }

    async fn finish(mut self, reader: &Reader) -> Result<(), Failure> {
        self.out.flush().map_err(output::write_failed)?;
        if let Some(commits) = self.commits(reader) {
            commits.commit().await?;
        }
        self.failed.map_or(Ok(()), |error| Err(error.into()))
    }
}
