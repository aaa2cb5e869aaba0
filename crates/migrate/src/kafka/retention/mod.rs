//! Finds records that the source has, and that the target would remove before their consumers have read them.
//!
//! Kafka deletes and compacts only closed segments, by default of 1 GiB or 7 days. It can therefore hold much more than
//! its limits, which take effect on the target when a mirror is opened.

mod hold;
mod limits;
mod size;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::hold::open_without_loss;
use self::limits::Retained;
use crate::fault::Result;
use crate::kafka::compare::Pair;
use crate::kafka::round::Sides;
use crate::kafka::source::admin::Commits;
use crate::kafka::source::log::Log;
use crate::kafka::{Migration, groups, topic};
use crate::{Finding, concurrently};

/// Warns of a mirror with records beyond its limits. Some consumers store their offsets elsewhere.
pub(crate) async fn warnings(sides: &Sides, name: &str) -> Result<Vec<Finding>> {
    let Some(retained) = Retained::read(&sides.target, name).await? else { return Ok(Vec::new()) };
    let warnings = retained.excesses().await?.into_iter().map(|excess| {
        let config = excess.config();
        let problem = format!("it has records beyond its {config}, which expire once the migration finishes");
        let remedy = format!("if consumers still need them, raise {config} in the source before `migrate finish`");
        Finding::warning(topic::subject(name), problem, remedy)
    });
    Ok(warnings.collect())
}

/// The groups that would lose unread records.
pub(crate) async fn obstacles(migration: &Migration) -> Result<Vec<Finding>> {
    let mut readers = BTreeMap::<&str, BTreeMap<&str, &Commits>>::new();
    for (group, commits) in &migration.groups.last.commits {
        for (topic, _) in commits.keys() {
            readers.entry(topic).or_default().insert(group, commits);
        }
    }
    let mut findings = BTreeSet::new();
    for (name, groups) in readers {
        let Some(original) = migration.topics.cluster.topics.get(name) else { continue };
        let Some(retained) = Retained::read(&migration.sides.target, name).await? else { continue };
        let topic = Readers { sides: &migration.sides, name, groups, excesses: retained.excesses().await?, retained };
        for found in concurrently(original.logs.iter().map(|log| topic.losses(log))).await {
            findings.extend(found?);
        }
    }
    Ok(findings.into_iter().collect())
}

/// The groups of one topic.
struct Readers<'a> {
    sides: &'a Sides,
    name: &'a str,
    groups: BTreeMap<&'a str, &'a Commits>,
    retained: Retained<'a>,
    excesses: Vec<limits::Excess>,
}

impl Readers<'_> {
    async fn losses(&self, log: &Log) -> Result<Vec<Finding>> {
        let name = self.name;
        let key = (name.to_owned(), log.partition as u32);
        // Without a commit, a group may start at the earliest record.
        let mut positions = Vec::from_iter(
            self.groups.iter().map(|(group, commits)| (commits.get(&key).map_or(0, |one| one.0), *group)),
        );
        positions.sort_unstable();
        let mut findings = self.missed_tombstones(log, &positions).await?;
        for excess in &self.excesses {
            let config = excess.config();
            for (offset, group) in &positions {
                if !self.retained.removes(excess.limit, key.1, *offset).await? {
                    break;
                }
                let problem =
                    format!("it has unread records in topic {name} that are beyond {config}, and would expire");
                let remedy = format!(
                    "let it read them, set {config}={} in the source, or leave it out with --exclude-group",
                    excess.sufficient
                );
                findings.push(Finding::error(groups::subject(group), problem, remedy));
            }
        }
        Ok(findings)
    }

    /// A mirror is compacted independently of its source. A group that has read nothing needs no tombstone.
    async fn missed_tombstones(&self, log: &Log, positions: &[(u64, &str)]) -> Result<Vec<Finding>> {
        let started = &positions[positions.partition_point(|(offset, _)| *offset == 0)..];
        let Some((first, _)) = started.first().filter(|_| self.retained.is_compacted()) else { return Ok(Vec::new()) };
        let mirror = self.retained.mirror(log.partition as u32);
        let pair = Pair { source: &self.sides.source, log, mirror, is_compacted: true };
        let last = Box::pin(pair.last_missing_tombstone(*first)).await?;
        let problem = format!("it has unread tombstones in topic {} that the target has compacted away", self.name);
        let remedy = "let it read them in the source; or raise delete.retention.ms there, delete the mirror and copy \
                      again; or leave it out with --exclude-group";
        let affected = started.iter().filter(|(offset, _)| Some(*offset) <= last);
        Ok(affected.map(|(_, group)| Finding::error(groups::subject(group), &problem, remedy)).collect())
    }
}
