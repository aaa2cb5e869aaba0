//! `lockgate queue redrive`, given either a source queue or its dead-letter topic.

use std::collections::BTreeSet;

use clap::Args;
use lockgate_client::WorkGroups;
use lockgate_wire::Offset;
use lockgate_wire::queue::{DEFAULT_GROUP, header};
use serde_json::json;

use crate::args::{Global, header_filter, parse_pair};
use crate::connect::connect;
use crate::failure::Failure;
use crate::output;

#[derive(Debug, Args)]
pub(crate) struct Redrive {
    /// A queue, to bring back its dead letters; or a dead-letter topic, to return each message to its source
    topic: String,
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

pub(super) async fn run(args: &Redrive, global: &Global) -> Result<(), Failure> {
    let mut redrive = lockgate_client::Redrive::default();
    redrive.group.clone_from(&args.dead_letter_group);
    let mut filter = args.filter.clone();
    filter.extend(args.group.iter().map(|group| (header::DEAD_GROUP.into(), group.clone())));

    let client = connect(global).await?;
    let named = client.work_groups(&args.topic).await?;
    let mut from = args.dead_letter_topics(&named).await?;
    if from.is_empty() {
        from.insert(args.topic.clone());
    } else {
        // Several queues may share a dead-letter topic.
        filter.push((header::DEAD_TOPIC.into(), named.topic().name.clone()));
    }
    redrive.filter = header_filter(&filter)?;
    let from = Vec::from_iter(from);
    if let Some(partition) = args.partition {
        if from.len() > 1 {
            let (topic, from) = (&args.topic, from.join(", "));
            return Err(Failure::Usage(format!(
                "--offset is ambiguous, because {topic} has the dead-letter topics {from}; name one of those instead"
            )));
        }
        redrive.messages = Some(args.offset.iter().map(|offset| (partition, Offset(*offset))).collect());
    }

    let (mut redriven, mut skipped) = (0, 0);
    for topic in &from {
        redrive.max = args.max.map(|max| max - redriven);
        let report = client.work_groups(topic).await?.redrive(&redrive).await?;
        (redriven, skipped) = (redriven + report.redriven, skipped + report.skipped);
    }
    let text = || format!("redrove {} from {}", output::count(redriven, "message"), from.join(", "));
    let json = || json!({ "topic": args.topic, "from": from, "redriven": redriven, "skipped": skipped });
    output::confirm(global, text, json)?;
    if skipped > 0 {
        let reasons =
            "leased, settled, not a dead letter, too large for its source, or its source topic or group is gone";
        output::note(global, format_args!("warning: skipped {}: {reasons}", output::count(skipped, "message")));
    }
    Ok(())
}

impl Redrive {
    /// The dead-letter topics of the named topic, or none if it is a dead-letter topic itself.
    async fn dead_letter_topics(&self, named: &WorkGroups) -> Result<BTreeSet<String>, Failure> {
        let groups = named.list().await?;
        let targets = groups.iter().filter_map(|group| group.settings.get("dead_letter"));
        let targets: BTreeSet<String> = targets.filter(|target| *target != "none").cloned().collect();
        // A dead-letter topic may have a dead-letter topic of its own; its oldest message tells it from a source.
        if !targets.is_empty()
            && groups.iter().any(|group| group.name == self.dead_letter_group)
            && let Some(oldest) = named.peek(&self.dead_letter_group).await?.next().await?
            && oldest.record.headers.iter().any(|known| known.name == header::DEAD_TOPIC)
        {
            return Ok(BTreeSet::new());
        }
        Ok(targets)
    }
}
