//! `migrate verify`: compares both sides, and changes neither.

use std::collections::BTreeMap;

use lockgate_wire::proto::{DescribeTopicOk, MirrorProgress};

use crate::fault::{Fault, Kind, Result};
use crate::kafka::audit::Audit;
use crate::kafka::compare::Pair;
use crate::kafka::groups::{Ends, GroupCopier};
use crate::kafka::partition::{check_end, check_missed, check_start};
use crate::kafka::purpose::Purpose;
use crate::kafka::report::Volume;
use crate::kafka::settings::Settings;
use crate::kafka::source::Source;
use crate::kafka::source::metadata::{SourceTopic, survey};
use crate::kafka::target::Mirror;
use crate::kafka::topic::{Counterpart, counterpart, subject};
use crate::kafka::topics::select;
use crate::kafka::{Report, Selection, SourceConfig, Target, TopicReport, TopicState, access};
use crate::retry::retry;
use crate::{Finding, concurrently};

/// A topic on the target.
struct Copy {
    topic_id: u64,
    is_open: bool,
    is_compacted: bool,
}

struct Compared {
    volume: Volume,
    end: u64,
    lag: u64,
}

/// Compares the records that have been copied, the settings, the group offsets and the ACLs.
pub async fn verify(source: SourceConfig, target: &Target, selection: &Selection) -> Result<Report> {
    let source = &Source::new(source);
    let (cluster, findings) = select(source, selection).await?;
    let mut report = Report { findings, ..Report::default() };
    let mut ends = Ends::new();
    for (name, original) in &cluster.topics {
        let mut topic = TopicReport { name: name.clone(), partitions: original.logs.len(), ..TopicReport::default() };
        match compare_topic(source, target, name, original).await {
            Ok((copy, partitions)) => {
                let sum = |of: fn(&Compared) -> u64| partitions.iter().map(of).sum();
                (topic.records, topic.bytes) = (sum(|one| one.volume.records), sum(|one| one.volume.bytes));
                (topic.state, topic.lag) = (TopicState::Verified, sum(|one| one.lag));
                let known = partitions.iter().map(|one| Some(one.end)).collect();
                ends.extend((!copy.is_open).then(|| (name.clone(), (copy.topic_id, known))));
            }
            Err(fault) => {
                topic.state = TopicState::Failed;
                topic.is_lag_partial = true;
                report.findings.push(fault.finding(subject(name)));
            }
        }
        if topic.lag > 0 {
            let problem = format!("{} offsets are not copied yet", topic.lag);
            report.findings.push(Finding::warning(
                subject(name),
                problem,
                "`migrate copy` and `migrate finish` copy them",
            ));
        }
        report.topics.push(topic);
    }
    let mut commits = BTreeMap::new();
    if selection.groups {
        let copier = GroupCopier { source, target, selection, ends: &ends, purpose: Purpose::Verify };
        let compared = retry(target.timeout, async || copier.run_once(&survey(source, selection).await?).await).await;
        let outcome = compared.unwrap_or_else(Into::into);
        report.groups = outcome.commits.len();
        commits = outcome.commits;
        report.findings.extend(outcome.findings);
    }
    if selection.acls {
        let compared = retry(target.timeout, async || {
            access::reconcile(source, target, &cluster, Purpose::Verify, selection.deletions).await
        });
        let outcome = compared.await.unwrap_or_else(Into::into);
        report.acls = outcome.count;
        report.findings.extend(outcome.findings);
    }
    let audit = Audit { source, target: Some(target), selection, commits: &commits, purpose: Purpose::Verify };
    report.findings.extend(audit.run(target.timeout).await);
    Ok(report)
}

async fn find_copy(target: &Target, name: &str, original: &SourceTopic) -> Result<Copy> {
    let outdated = |problem: String| Err(Fault::lasting(problem, "run `migrate copy`"));
    let settings = Settings::of("", original.configs.as_ref().map_err(Fault::clone)?)?;
    let (DescribeTopicOk { topic_id, partitions, settings: current, .. }, is_open) =
        match counterpart(target, name, original).await? {
            Counterpart::Missing => return outdated("it does not exist on the target".into()),
            Counterpart::Mirror(found) => (found, false),
            Counterpart::Finished(found) => (found, true),
        };
    let (wanted, present, changes) = (original.logs.len(), partitions.len(), settings.changes(&current));
    if present < wanted || (present > wanted && !is_open) {
        return outdated(format!("it has {wanted} partitions in the source, but {present} on the target"));
    }
    if !is_open && !changes.is_empty() {
        return outdated(format!("these settings differ: {}", Vec::from_iter(changes.into_keys()).join(", ")));
    }
    Ok(Copy { topic_id, is_open, is_compacted: settings.tombstone_ms().is_some() })
}

async fn compare_topic(
    source: &Source,
    target: &Target,
    name: &str,
    original: &SourceTopic,
) -> Result<(Copy, Vec<Compared>)> {
    let copy = retry(target.timeout, async || find_copy(target, name, original).await).await?;
    let only = Selection { topics: vec![name.into()], ..Selection::default() };
    let tasks = (0..).zip(&original.logs).map(async |(partition, log)| {
        let (mirror, mut log) = (Mirror { target, topic_id: copy.topic_id, partition }, log.clone());
        let mut attempt = async || {
            let result =
                compare_partition(Pair { source, log: &log, mirror, is_compacted: copy.is_compacted }, copy.is_open)
                    .await;
            if result.as_ref().is_err_and(|fault| fault.kind == Kind::Transient)
                && let Some(current) = survey(source, &only).await?.topics.remove(name)
                && let Some(moved) = current.logs.into_iter().nth(partition as usize)
            {
                log = moved;
            }
            result
        };
        // A long comparison must not use up the time for retries.
        let result = match attempt().await {
            Err(fault) if fault.kind == Kind::Transient => retry(target.timeout, attempt).await,
            result => result,
        };
        (partition, result.map_err(|fault| fault.in_partition(partition)))
    });
    let partitions = BTreeMap::from_iter(concurrently(tasks).await).into_values().collect::<Result<_>>()?;
    Ok((copy, partitions))
}

async fn compare_partition(pair: Pair<'_>, is_open: bool) -> Result<Compared> {
    let (offsets, bounds) = (pair.mirror.offsets(None).await?, pair.log.bounds(pair.source).await?);
    let (mut end, progress) = (offsets.high_watermark, pair.mirror.checkpoint(None).await?.unwrap_or_default());
    if is_open {
        end = progress.copied_end;
        pair.check_abandoned(end).await?;
    }
    check_end(bounds, end)?;
    if !is_open {
        check_start(bounds, progress, offsets.earliest_offset)?;
        // A running copier may have advanced meanwhile.
        let copied_end = pair.mirror.offsets(None).await?.high_watermark;
        check_missed(pair.log, bounds.start, MirrorProgress { copied_end, ..progress })?;
        // The remainder may be in a format that cannot be copied.
        if end.max(bounds.start) < bounds.stable {
            pair.log.fetch(pair.source, end.max(bounds.start)).await?;
        }
    }
    Ok(Compared {
        volume: pair.compare(end, is_open).await?,
        end,
        lag: if is_open { 0 } else { bounds.end.saturating_sub(end.max(bounds.start)) },
    })
}
