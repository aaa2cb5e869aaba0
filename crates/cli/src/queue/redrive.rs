//! `lockgate queue redrive`, given either a source queue or its dead-letter topic.

use clap::{Args, ValueEnum};
use lockgate_catalog::amqp::topic_name;
use lockgate_catalog::group_id;
use lockgate_client::{RedriveReport, WorkGroups};
use lockgate_command::connect::connect;
use lockgate_command::names::{Name, QueueNames};
use lockgate_command::{Failure, Global, output};
use lockgate_wire::Offset;
use lockgate_wire::batch::Record;
use lockgate_wire::death::{History, reason};
use lockgate_wire::queue::{DEFAULT_GROUP, header};
use serde_json::json;

use crate::args::{header_filter, parse_pair};
use crate::partial::require_complete;

#[derive(Debug, Args)]
pub(crate) struct Redrive {
    /// A queue, to bring back its dead letters; or a dead-letter topic, to return each message to its source
    topic: Name,
    /// Which dead letters of a queue that both has and holds some, as in a retry chain; by default, its oldest message decides
    #[arg(long, value_enum, value_name = "WHICH")]
    letters: Option<Letters>,
    /// Only messages that died in this work group; defaults to all
    #[arg(short, long, value_name = "G")]
    group: Option<String>,
    /// Only messages whose named header matches the pattern, such as lockgate-dead-reason=expired; repeatable
    #[arg(long, value_name = "HEADER=PATTERN", value_parser = parse_pair)]
    filter: Vec<(String, String)>,
    /// The partition of the dead-letter topic that --offset refers to
    #[arg(short, long, value_name = "P", requires = "offset")]
    partition: Option<u32>,
    /// Only the messages at these offsets of the dead-letter topic; repeatable, or separated by commas
    #[arg(short, long, value_name = "O", value_delimiter = ',', requires = "partition")]
    offset: Vec<u64>,
    /// Stop after this many messages
    #[arg(short = 'n', long, value_name = "N")]
    max: Option<u64>,
    /// The work group of the dead-letter topic to take the messages from
    #[arg(long, value_name = "G", default_value = DEFAULT_GROUP)]
    dead_letter_group: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Letters {
    /// Those that died in it
    Own,
    /// Those that it holds for other queues
    Held,
}

pub(super) async fn run(args: &Redrive, global: &Global) -> Result<(), Failure> {
    let mut redrive = lockgate_client::Redrive::default();
    redrive.group.clone_from(&args.dead_letter_group);
    let mut filter = args.filter.clone();
    filter.extend(args.group.iter().map(|group| (header::DEAD_GROUP.into(), group_id::to_name(group))));
    redrive.filter = header_filter(&filter)?;
    redrive.max = args.max;
    redrive.messages =
        args.partition.map(|partition| args.offset.iter().map(|offset| (partition, Offset(*offset))).collect());

    let (client, topic) = (connect(global).await?, &args.topic);
    let named = client.work_groups(topic.topic(&client).await?).await?;
    let own = match args.letters(&named).await? {
        Letters::Own => Some(named.dead_letters().await?).filter(|own| !own.topics().is_empty()),
        Letters::Held => None,
    };
    if own.is_none() && args.letters == Some(Letters::Own) {
        return Err(Failure::Usage(format!(
            "{topic} has no dead-letter topic, and no visible queue behind a dead-letter exchange; name the queue that \
             holds its dead letters, without --letters"
        )));
    }
    let from = own.as_ref().map_or_else(|| vec![topic.stored().to_owned()], |own| Vec::from_iter(own.topics().clone()));
    let names = QueueNames::of(&client, &from).await;
    let shown = from.iter().map(|topic| names.label(topic)).collect::<Vec<_>>().join(", ");
    if args.partition.is_some() && from.len() > 1 {
        return Err(Failure::Usage(format!(
            "--offset is ambiguous, because {topic} has the dead-letter topics {shown}; name one of those instead"
        )));
    }
    let RedriveReport { redriven, skipped, .. } = match own {
        Some(own) => own.redrive(&redrive).await?,
        None => named.redrive(&redrive).await?,
    };
    let text = || format!("redrove {} from {shown}", output::count(redriven, "message"));
    let json = || json!({ "topic": args.topic.stored(), "from": from, "redriven": redriven, "skipped": skipped });
    output::confirm(global, text, json)?;
    if skipped > 0 {
        let reasons =
            "leased, settled, not a dead letter, too large for its source, or its source topic or group is gone";
        output::note(global, format_args!("warning: skipped {}: {reasons}", output::count(skipped, "message")));
    }
    Ok(())
}

impl Redrive {
    /// A dead-letter topic may have dead letters of its own; its oldest message tells it from a source.
    async fn letters(&self, named: &WorkGroups) -> Result<Letters, Failure> {
        if let Some(letters) = self.letters {
            return Ok(letters);
        }
        if named.list().await?.iter().all(|group| group.name != self.dead_letter_group) {
            return Ok(Letters::Own);
        }
        let mut peek = named.peek_available(&self.dead_letter_group).await?;
        let Some(oldest) = peek.next().await? else {
            return require_complete("partition", peek.unavailable_partitions()).map(|()| Letters::Own);
        };
        let oldest = Record { headers: oldest.record.headers, ..Record::default() };
        let (topic, History { deaths, .. }) = (&named.topic().name, History::of(&oldest));
        let namespace = topic.rsplit_once('/').map_or("", |(namespace, _)| namespace);
        let is_work = match deaths.first() {
            // Expiry is also how retry and delay queues hand messages to a work queue.
            Some(last) if last.reason == reason::EXPIRED => {
                deaths.iter().any(|death| topic_name(namespace, &death.queue) == *topic)
                    || has_dead_lettered(named, &self.dead_letter_group).await?
            }
            _ => oldest.header(header::DEAD_TOPIC).is_none(),
        };
        Ok(if is_work { Letters::Own } else { Letters::Held })
    }
}

async fn has_dead_lettered(topic: &WorkGroups, group: &str) -> Result<bool, Failure> {
    Ok(topic.stats(group).await?.iter().any(|partition| partition.dead_lettered > 0))
}
