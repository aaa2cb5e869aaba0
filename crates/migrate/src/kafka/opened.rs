//! Compares the topics that an earlier `finish` has opened. They belong to their applications, so nothing is copied.

use std::collections::BTreeMap;

use lockgate_wire::proto::{DescribeTopicOk, GroupOffset};

use crate::fault::{Fault, Kind, Result};
use crate::kafka::groups::{self, stored::StoredGroup};
use crate::kafka::purpose::quoted;
use crate::kafka::settings::Settings;
use crate::kafka::source::Source;
use crate::kafka::source::admin::{self, Group};
use crate::kafka::source::metadata::{Cluster, SourceTopic};
use crate::kafka::target::{Mirror, if_allowed, mirrored};
use crate::kafka::topic::{source_hash, subject};
use crate::kafka::{Selection, Target};
use crate::{Finding, concurrently};

/// By the source's name.
type Opened = BTreeMap<String, DescribeTopicOk>;

pub(crate) async fn compare(
    source: &Source,
    target: &Target,
    selection: &Selection,
    cluster: &Cluster,
) -> Result<Vec<Finding>> {
    let mut opened = Opened::new();
    let mut findings = Vec::new();
    for (name, topic) in target.streams(|name| selection.includes(name)).await? {
        if mirrored(&topic).is_some() {
            continue;
        }
        let first = Mirror { target, topic_id: topic.topic_id, partition: 0 };
        let Some(progress) = if_allowed(first.checkpoint(None).await)?.flatten() else { continue };
        match cluster.topics.get(&name) {
            None => findings.push(Finding::warning(
                subject(&name),
                "it was migrated earlier, but is not in this source",
                format!("if it is obsolete, run `lockgate topic delete {}`", topic.name),
            )),
            Some(original) if progress.source == source_hash(&original.identity) => {
                findings.extend(changed_settings(&name, original, &topic));
                findings.extend(own_records(target, &name, &topic).await?);
                opened.insert(name, topic);
            }
            // The topic's own comparison fails.
            Some(_) => {}
        }
    }
    if selection.groups && !opened.is_empty() {
        let all = admin::groups(source, cluster, selection).await?;
        let tasks = all.iter().filter(|group| group.kind != "share").map(async |group| {
            changed_offsets(source, target, group, &opened).await.or_else(|fault: Fault| match fault.kind {
                Kind::Transient => Err(fault),
                _ => Ok(Some(fault.finding(groups::subject(&group.id)))),
            })
        });
        for finding in concurrently(tasks).await {
            findings.extend(finding?);
        }
        findings.extend(deleted_groups(target, selection, &all, &opened).await?);
    }
    Ok(findings)
}

/// Either side may have changed them.
fn changed_settings(name: &str, original: &SourceTopic, topic: &DescribeTopicOk) -> Option<Finding> {
    let changes = Settings::of("", original.configs.as_ref().ok()?).ok()?.changes(&topic.settings);
    let flags =
        String::from_iter(changes.iter().map(|(key, value)| format!(" --set {}", quoted(&format!("{key}={value}")))));
    let remedy = format!("to use the source's, run `lockgate topic alter {}{flags}`", topic.name);
    (!changes.is_empty())
        .then(|| Finding::warning(subject(name), "it is open already, and its settings differ", remedy))
}

async fn own_records(target: &Target, name: &str, topic: &DescribeTopicOk) -> Result<Option<Finding>> {
    let tasks = topic.partitions.iter().map(async |one| {
        let mirror = Mirror { target, topic_id: topic.topic_id, partition: one.partition };
        Ok(one.high_watermark.saturating_sub(mirror.checkpoint(None).await?.unwrap_or_default().copied_end))
    });
    let count = concurrently(tasks).await.into_iter().sum::<Result<u64>>()?;
    let problem = format!("it is open already, and has {count} offsets that were written on the target");
    let remedy = format!("if those are from a rehearsal, run `lockgate topic delete {}` and copy again", topic.name);
    Ok((count > 0).then(|| Finding::warning(subject(name), problem, remedy)))
}

/// The group's most severe difference.
async fn changed_offsets(source: &Source, target: &Target, group: &Group, opened: &Opened) -> Result<Option<Finding>> {
    let commits = group.commits(source, |topic| opened.contains_key(topic), false).await?;
    if commits.is_empty() {
        return Ok(None);
    }
    let stored = StoredGroup::read(target, &group.id).await?;
    let mut finding = None;
    for ((name, partition), (offset, _)) in commits {
        let topic = &opened[&name];
        let Some(end) = topic.partitions.get(partition as usize).map(|one| one.high_watermark) else { continue };
        let ours = stored.offsets.get(&(topic.topic_id, partition));
        if ours.is_some_and(|ours| ours.offset == offset.min(end)) {
            continue;
        }
        let shown = ours.map_or("none".into(), |ours| ours.offset.to_string());
        let problem = format!(
            "topic {name} is open already, and its offset for partition {partition} is {offset} in the source, but {shown} on the target"
        );
        let remedy = format!(
            "to use the source's, run `lockgate group reset {} -t {} -p {partition} --to offset:{offset}`; if it has \
             moved already, leave it out with --exclude-group",
            stored.name, topic.name
        );
        // Without a commit on the target, only the source can have changed.
        if ours.is_none_or(|ours| ours.copy_number > 0) {
            return Ok(Some(Finding::error(groups::subject(&group.id), problem, remedy)));
        }
        finding.get_or_insert(Finding::warning(groups::subject(&group.id), problem, remedy));
    }
    Ok(finding)
}

/// Kafka expires the offsets of every group that has moved, so these are never deleted.
async fn deleted_groups(
    target: &Target,
    selection: &Selection,
    listed: &[Group],
    opened: &Opened,
) -> Result<Vec<Finding>> {
    let is_opened = |id: &u64| opened.values().any(|topic| topic.topic_id == *id);
    let is_copy = |offset: &GroupOffset| offset.copy_number > 0 && is_opened(&offset.topic_id);
    let mut findings = Vec::new();
    for one in groups::stored::list(target, selection, listed).await? {
        if one.original.is_none()
            && one.topics.iter().any(is_opened)
            && let stored = StoredGroup::read(target, &one.id).await?
            && stored.offsets.values().any(is_copy)
        {
            let problem = "it has copied offsets in open topics, but is not in this source";
            let remedy = format!("if it is obsolete, run `lockgate group delete {}`", stored.name);
            findings.push(Finding::warning(groups::subject(&one.id), problem, remedy));
        }
    }
    Ok(findings)
}
