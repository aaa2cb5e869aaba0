//! `lockgate queue stats`.

use std::collections::BTreeSet;

use clap::Args;
use lockgate_client::proto::{DescribeWorkOk, WorkGroup};
use lockgate_client::{ClientError, WorkGroups};
use lockgate_command::names::{Name, relabel};
use lockgate_command::{Failure, Global, escape, output};
use serde_json::{Value, json};

use super::group::state;
use super::{stored_group, work_groups};
use crate::partial::{at_least, require_complete};
use crate::time;

/// The groups that are counted at once, and so share one wait for an unavailable partition.
const CONCURRENT_GROUPS: usize = 16;

/// Reads one count of a partition.
type Count = fn(&DescribeWorkOk) -> u64;

/// The counts that are summed over the partitions, by their JSON names.
const COUNTS: [(&str, Count); 8] = [
    ("ready", |stats| stats.ready),
    ("delayed", |stats| stats.delayed),
    ("leased", |stats| stats.leased),
    ("blocked", |stats| stats.blocked),
    ("dead", |stats| stats.dead),
    ("acked", |stats| stats.acked),
    ("dead_lettered", |stats| stats.dead_lettered),
    ("dropped", |stats| stats.dropped),
];
const HEADER: [&str; 12] = [
    "GROUP",
    "STATE",
    "WORKERS",
    "READY",
    "DELAYED",
    "LEASED",
    "BLOCKED",
    "DEAD",
    "ACKED",
    "DEAD-LETTERED",
    "DROPPED",
    "OLDEST",
];

#[derive(Debug, Args)]
pub(crate) struct Stats {
    /// Name of a queue or stream
    topic: Name,
    /// Only this work group; defaults to all
    #[arg(short, long, value_name = "G")]
    group: Option<String>,
}

struct GroupStats {
    group: WorkGroup,
    /// The counts of the available partitions.
    partitions: Vec<DescribeWorkOk>,
    unavailable: Vec<u32>,
}

pub(super) async fn run(args: &Stats, global: &Global) -> Result<(), Failure> {
    let groups = work_groups(&args.topic, global).await?;
    let mut selected = groups.list().await?;
    if let Some(name) = &args.group {
        let name = stored_group(&groups, name).await?;
        // The broker reports an unknown group below.
        let known = selected.into_iter().find(|group| group.name == name);
        selected = vec![known.unwrap_or_else(|| WorkGroup { name, ..WorkGroup::default() })];
    }
    let mut all = Vec::new();
    for chunk in selected.chunks(CONCURRENT_GROUPS) {
        let count = |group: &WorkGroup| tokio::spawn(GroupStats::of(groups.clone(), group.clone()));
        for stats in Vec::from_iter(chunk.iter().map(count)) {
            all.push(stats.await.expect("counting does not panic")?);
        }
    }
    let json =
        || json!({ "topic": args.topic.stored(), "groups": all.iter().map(GroupStats::json).collect::<Value>() });
    output::print(global, || output::table(HEADER, all.iter().map(GroupStats::row)), json)?;
    for stats in &all {
        for reason in waiting(&stats.partitions).into_iter().filter(|_| !global.json) {
            output::line(format_args!("waiting in {}: {}", relabel(&stats.group.name), escape::message(reason)))?;
        }
        if let Some(error) = stats.dead_letter_error() {
            let (group, error) = (&stats.group.name, escape::message(error));
            output::note(global, format_args!("warning: work group {group} cannot publish its dead letters: {error}"));
        }
    }
    let unavailable: BTreeSet<u32> = all.iter().flat_map(|stats| &stats.unavailable).copied().collect();
    require_complete("partition", &Vec::from_iter(unavailable))
}

fn waiting(partitions: &[DescribeWorkOk]) -> BTreeSet<&str> {
    partitions.iter().flat_map(|stats| &stats.waiting).map(String::as_str).collect()
}

fn oldest_age_ms(partitions: &[DescribeWorkOk]) -> Option<u64> {
    partitions.iter().filter_map(|stats| stats.oldest_age_ms).max()
}

/// Adds how long and why the messages of these partitions wait.
fn add_waits(json: &mut Value, partitions: &[DescribeWorkOk]) {
    json["oldest_age_ms"] = oldest_age_ms(partitions).into();
    json["ready_age_ms"] = partitions.iter().filter_map(|stats| stats.ready_age_ms).max().into();
    json["next_due_ms"] = partitions.iter().filter_map(|stats| stats.next_due_ms).min().into();
    json["waiting"] = waiting(partitions).into_iter().collect();
}

impl GroupStats {
    async fn of(groups: WorkGroups, group: WorkGroup) -> Result<Self, ClientError> {
        let stats = groups.available_stats(&group.name).await?;
        Ok(Self { group, partitions: stats.available.into_values().collect(), unavailable: stats.unavailable })
    }

    fn sum(&self, count: Count) -> u64 {
        self.partitions.iter().map(count).sum()
    }

    /// Each worker subscribes to every partition.
    fn workers(&self) -> u32 {
        self.partitions.iter().map(|stats| stats.members).max().unwrap_or(0)
    }

    fn dead_letter_error(&self) -> Option<&str> {
        self.partitions.iter().map(|stats| stats.dead_letter_error.as_str()).find(|error| !error.is_empty())
    }

    fn row(&self) -> [String; HEADER.len()] {
        let sums = COUNTS.iter().map(|(_, count)| self.sum(*count));
        let counts = sums.map(|sum| at_least(sum, sum.to_string(), &self.unavailable));
        let age_ms = oldest_age_ms(&self.partitions);
        let oldest =
            at_least(age_ms.unwrap_or(0), age_ms.map_or_else(|| "-".into(), time::duration), &self.unavailable);
        let workers = at_least(self.workers().into(), self.workers().to_string(), &self.unavailable);
        let mut cells =
            [relabel(&self.group.name), state(&self.group), workers].into_iter().chain(counts).chain([oldest]);
        std::array::from_fn(|_| cells.next().unwrap_or_default())
    }

    fn json(&self) -> Value {
        let numbers = (0u32..).filter(|partition| !self.unavailable.contains(partition));
        let partitions = numbers.zip(&self.partitions).map(|(partition, stats)| {
            let mut json = json!({
                "partition": partition,
                "workers": stats.members,
                "first_unsettled": stats.first_unsettled,
                "high_watermark": stats.high_watermark,
            });
            COUNTS.iter().for_each(|(name, count)| json[name] = count(stats).into());
            add_waits(&mut json, std::slice::from_ref(stats));
            json
        });
        let mut json = json!({
            "group": self.group.name,
            "paused": self.group.paused,
            "workers": self.workers(),
            "dead_letter_error": self.dead_letter_error(),
            "partitions": partitions.collect::<Value>(),
            "unavailable_partitions": self.unavailable,
        });
        COUNTS.iter().for_each(|(name, count)| json[name] = self.sum(*count).into());
        add_waits(&mut json, &self.partitions);
        json
    }
}
