//! The selected topics, and the rounds in which their partitions are copied.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::compare::Pair;
use crate::fault::{Fault, Kind, Outage, Result};
use crate::groups::Ends;
use crate::options::matches;
use crate::partition::Slice;
use crate::settings::is_stream;
use crate::source::metadata::{self, Cluster};
use crate::source::{Source, log};
use crate::target::{Mirror, Target, mirrored};
use crate::topic::{TopicCopier, subject};
use crate::{CONCURRENCY, Finding, Selection, concurrently};

/// About how long a round lasts while there is a backlog.
const ROUND: Duration = Duration::from_secs(2);
const SLICE_MIN: Duration = Duration::from_millis(100);
/// Appends in flight, which the partitions of a round share. Each gets at least two.
const WINDOW: usize = 8;

/// Reads the selected streams, and reports what the selection leaves in doubt.
pub(crate) async fn select(source: &Source, selection: &Selection) -> Result<(Cluster, Vec<Finding>)> {
    const VISIBILITY: &str = "check --topic and --exclude, and that the source's user may Describe the topics";
    let (mut cluster, mut findings) = (metadata::survey(source, selection).await?, Vec::new());
    for pattern in selection.topics.iter().filter(|pattern| !cluster.topics.keys().any(|name| matches(pattern, name))) {
        findings.push(Finding::error(subject(pattern), "no topic of the source matches", VISIBILITY));
    }
    if cluster.topics.is_empty() && findings.is_empty() {
        findings.push(Finding::warning("source", "it has no selected topics", VISIBILITY));
    }
    for (name, _) in
        cluster.topics.extract_if(.., |_, topic| topic.configs.as_ref().is_ok_and(|configs| !is_stream(configs)))
    {
        findings.push(Finding::warning(
            subject(&name),
            "it is not a stream, and is not copied",
            "move it with a backup",
        ));
    }
    Ok((cluster, findings))
}

/// Reports the selected mirrors whose topics the source does not have.
pub(crate) async fn orphans(target: &Target, selection: &Selection, cluster: &Cluster) -> Result<Vec<Finding>> {
    let mirrors = target.mirrors(selection, |name| !cluster.topics.contains_key(name)).await?;
    let warning = |name: &str| {
        Finding::warning(subject(name), "it is a mirror on the target, but is not in this source", ORPHAN_REMEDY)
    };
    Ok(mirrors.iter().map(|(name, _)| warning(name)).collect())
}

const ORPHAN_REMEDY: &str = "delete the mirror, or keep its records with `migrate finish --force --topic NAME`";

#[derive(Default)]
pub(crate) struct Topics {
    pub(crate) cluster: Cluster,
    pub(crate) by_name: BTreeMap<String, TopicCopier>,
}

impl Topics {
    /// Adopts new metadata. A topic fails once it has had an outage for `limit`.
    pub(crate) async fn reconcile(&mut self, source: &Source, target: &Target, cluster: Cluster, limit: Duration) {
        for name in cluster.topics.keys() {
            self.by_name.entry(name.clone()).or_default();
        }
        let tasks = self.by_name.iter_mut().filter(|(_, topic)| !topic.has_ended()).map(async |(name, topic)| {
            let started = Instant::now();
            let result = match cluster.topics.get(name) {
                Some(original) => topic.reconcile(source, target, name, original).await,
                None => Err(topic.once_confirmed(Fault::lasting("it was deleted in the source", ORPHAN_REMEDY))),
            };
            topic.failure = topic.outage.record(started, result, limit).err();
        });
        concurrently(tasks).await;
        self.cluster = cluster;
    }

    /// Gives every partition a slice. Returns whether a backlog remains.
    pub(crate) async fn copy(&mut self, source: &Source, target: &Target, limit: Duration) -> bool {
        let (mut work, round) = (Vec::new(), Instant::now());
        for (name, topic) in &mut self.by_name {
            let (Some(topic_id), Some(original)) = (topic.active_id(), self.cluster.topics.get(name)) else { continue };
            for ((copier, log), partition) in topic.partitions.iter_mut().zip(&original.logs).zip(0..) {
                let (mirror, is_compacted) =
                    (Mirror { target, topic_id, partition }, topic.terms.tombstone_ms.is_some());
                work.push((copier, Pair { source, log, mirror, is_compacted }, topic.terms));
            }
        }
        let bounds = log::bounds(source, &Vec::from_iter(work.iter().map(|(_, pair, _)| pair.log))).await;
        let behind = work.iter().zip(&bounds).filter(|((one, ..), at)| at.as_ref().is_ok_and(|at| one.is_behind(*at)));
        let behind = behind.count().max(1);
        let slice = Slice {
            duration: (ROUND / behind.div_ceil(CONCURRENCY) as u32).max(SLICE_MIN),
            window: (WINDOW / behind).max(2),
        };
        let tasks = work.into_iter().zip(bounds).map(async |((copier, pair, terms), bounds)| {
            let (mut started, end) = (if bounds.is_ok() { Instant::now() } else { round }, copier.end());
            let result = copier.run(pair, terms, bounds, slice).await;
            if end.is_some() && copier.end() > end {
                (copier.outage, started) = (Outage::default(), Instant::now());
            }
            let result = result.map_err(|fault| fault.in_partition(pair.mirror.partition));
            let result = copier.outage.record(started, result, limit);
            (pair.log, result.map(|done| done.is_some() && copier.is_behind(copier.bounds)))
        });
        let mut has_backlog = false;
        for (log, result) in concurrently(tasks).await {
            match result {
                Ok(is_behind) => has_backlog |= is_behind,
                Err(_) if self.by_name[log.topic.as_str()].has_ended() => {}
                Err(fault) => {
                    // The records of a topic that was opened meanwhile differ from the source's, which is no fault.
                    let current =
                        if fault.kind == Kind::Diverged { target.describe(&log.topic).await } else { Ok(None) };
                    if !matches!(&current, Ok(Some(topic)) if mirrored(topic).is_none()) {
                        self.by_name.entry(log.topic.to_string()).or_default().failure.get_or_insert(fault);
                    }
                }
            }
        }
        has_backlog
    }

    /// Without the source, only a forced finish can end the copy.
    pub(crate) async fn notice_opened(&mut self, target: &Target) {
        for (name, topic) in
            self.by_name.iter_mut().filter(|(_, topic)| !topic.has_ended() && !topic.partitions.is_empty())
        {
            topic.is_finished =
                matches!(target.describe(name).await, Ok(Some(current)) if mirrored(&current).is_none());
            if !topic.is_finished {
                break;
            }
        }
    }

    pub(crate) fn has_outage(&self) -> bool {
        let mut running = self.by_name.values().filter(|topic| !topic.has_ended());
        running.any(|topic| topic.active_id().is_none() || topic.partitions.iter().any(|one| one.outage.is_ongoing()))
    }

    pub(crate) fn ends(&self) -> Ends {
        let ends =
            |topic: &TopicCopier| Some((topic.active_id()?, topic.partitions.iter().map(|one| one.end()).collect()));
        self.by_name.iter().filter_map(|(name, topic)| Some((name.clone(), ends(topic)?))).collect()
    }
}
