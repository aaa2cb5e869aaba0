//! Creates a topic's mirror, and keeps its settings and partition count equal to the source's.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use lockgate_client::TopicSpec;
use lockgate_wire::partitioner::fingerprint;
use lockgate_wire::proto::{self, DescribeTopicOk};

use crate::Finding;
use crate::fault::{Fault, Kind, Result};
use crate::kafka::compare::Pair;
use crate::kafka::partition::{PartitionCopier, Terms};
use crate::kafka::round::Turn;
use crate::kafka::settings::Settings;
use crate::kafka::source::Source;
use crate::kafka::source::metadata::SourceTopic;
use crate::kafka::target::{MIRROR, Mirror, Target, mirrored};
use crate::kafka::{TopicReport, TopicState};
use crate::retry::Outage;

const METADATA_DELAY: Duration = Duration::from_secs(3);
/// A partition's lag is reported as outdated once its turn has lasted this long.
pub(crate) const LONG_TURN: Duration = Duration::from_secs(10);

/// What the target has under a source topic's name.
pub(crate) enum Counterpart {
    Missing,
    Mirror(DescribeTopicOk),
    /// It was this topic's mirror.
    Finished(DescribeTopicOk),
}

pub(crate) fn subject(topic: &str) -> String {
    format!("topic {topic}")
}

pub(crate) fn source_hash(identity: &str) -> u64 {
    fingerprint(identity.as_bytes()) as u64
}

/// Fails if the name belongs to a topic with other data.
pub(crate) async fn counterpart(target: &Target, name: &str, original: &SourceTopic) -> Result<Counterpart> {
    let Some(found) = target.describe(name).await? else { return Ok(Counterpart::Missing) };
    if mirrored(&found) == Some(&original.identity) {
        return Ok(Counterpart::Mirror(found));
    }
    // Lockgate's topic ids start with the cluster's id.
    if target.client.topology(&found.name).await?.cluster.starts_with(&original.id.as_bytes()[..8])
        && original.id.as_u64_pair().1 == found.topic_id
    {
        return Err(Fault::lasting("the source and the target are the same topic", "check --from and --server"));
    }
    if let Some(other) = mirrored(&found) {
        return Err(Fault::diverged(format!(
            "it was recreated, or the source is another cluster: its id is {}, but the target mirrors {other}",
            original.identity
        )));
    }
    let first = Mirror { target, topic_id: found.topic_id, partition: 0 };
    if found.kind() == proto::TopicKind::Stream
        && first.checkpoint(None).await?.is_some_and(|progress| progress.source == source_hash(&original.identity))
    {
        return Ok(Counterpart::Finished(found));
    }
    let remedy = "delete it on the target, --exclude it, or copy to another --namespace";
    Err(Fault::lasting("it already exists on the target, and is not a mirror of this topic", remedy))
}

#[derive(Default)]
pub(crate) struct TopicCopier {
    /// The mirror's id, once it exists.
    topic_id: Option<u64>,
    pub(crate) is_finished: bool,
    /// Why its copy has stopped.
    pub(crate) failure: Option<Fault>,
    pub(crate) outage: Outage,
    pub(crate) partitions: Vec<PartitionCopier>,
    /// By partition. Each replaces its entry of `partitions` when it ends.
    pub(crate) turns: BTreeMap<usize, Turn>,
    /// The leaders of the mirror's partitions, when it was last described.
    pub(crate) leaders: Vec<u32>,
    pub(crate) terms: Terms,
    pub(crate) settings: Settings,
    suspected_since: Option<Instant>,
    /// Why its earlier mirror was deleted.
    replaced: Option<Fault>,
}

impl TopicCopier {
    pub(crate) fn has_ended(&self) -> bool {
        self.is_finished || self.failure.is_some()
    }

    /// The mirror's id, while records can be copied to it.
    pub(crate) fn active_id(&self) -> Option<u64> {
        self.topic_id.filter(|_| !self.has_ended() && !self.outage.is_ongoing())
    }

    pub(crate) fn has_reached_goal(&self) -> bool {
        self.topic_id.is_some() && self.partitions.iter().all(PartitionCopier::has_reached_goal)
    }

    pub(crate) async fn reconcile(
        &mut self,
        source: &Source,
        target: &Target,
        name: &str,
        original: &SourceTopic,
    ) -> Result<()> {
        self.settings = Settings::of(&subject(name), original.configs.as_ref().map_err(Fault::clone)?)?;
        self.terms = Terms { source: source_hash(&original.identity), tombstone_ms: self.settings.tombstone_ms() };
        let (admin, partitions) = (target.client.admin(), original.logs.len());
        let topic_id = match counterpart(target, name, original).await? {
            Counterpart::Missing => {
                let mut settings = self.settings.values.clone();
                settings.insert(MIRROR.into(), original.identity.clone());
                let (name, partitions) = (target.full_name(name), partitions as u32);
                admin.create_topic(TopicSpec { name, partitions, settings, ..TopicSpec::default() }).await?.0
            }
            Counterpart::Mirror(mirror) => {
                self.leaders = mirror.partitions.iter().map(|partition| partition.leader_node).collect();
                self.update(target, &mirror, partitions).await?;
                mirror.topic_id
            }
            Counterpart::Finished(found) if found.partitions.len() < partitions => {
                let remedy = "stop the source's producers, and --exclude the topic from now on";
                return Err(Fault::lasting("the source has gained partitions since the migration finished", remedy));
            }
            Counterpart::Finished(DescribeTopicOk { topic_id, .. }) => {
                for (partition, log) in (0..).zip(&original.logs) {
                    let pair =
                        Pair { source, log, mirror: Mirror { target, topic_id, partition }, is_compacted: false };
                    let copied_end = pair.mirror.checkpoint(None).await?.unwrap_or_default().copied_end;
                    pair.check_abandoned(copied_end).await.map_err(|fault| fault.in_partition(partition))?;
                }
                self.is_finished = true;
                topic_id
            }
        };
        if self.topic_id.replace(topic_id) != Some(topic_id) {
            self.turns.clear();
            self.partitions.clear();
        }
        self.suspected_since = None;
        self.turns.retain(|partition, _| *partition < partitions);
        self.partitions.resize_with(partitions, PartitionCopier::default);
        Ok(())
    }

    async fn update(&mut self, target: &Target, mirror: &DescribeTopicOk, partitions: usize) -> Result<()> {
        let (admin, changes, present) =
            (target.client.admin(), self.settings.changes(&mirror.settings), mirror.partitions.len());
        // The new settings must not hide that tombstones have expired under the old ones.
        let was_compacted = mirror.settings.iter().any(|one| one.name == "cleanup" && one.value.contains("compact"));
        if was_compacted && (changes.contains_key("delete_retention_ms") || changes.contains_key("cleanup")) {
            self.turns.clear();
            self.partitions.resize_with(present, PartitionCopier::default);
            for (partition, copier) in (0..).zip(&mut self.partitions) {
                copier.make_overdue(Mirror { target, topic_id: mirror.topic_id, partition }).await?;
            }
        }
        if !changes.is_empty() {
            admin.alter_topic(&mirror.name, changes, Some(mirror.version)).await?;
        }
        if present < partitions {
            // Another copier may be adding them too.
            let added = admin.add_partitions(&mirror.name, partitions as u32).await;
            added.map_err(|error| Fault::transient(format!("cannot add partitions on the target: {error}")))?;
        } else if present > partitions {
            return Err(self.once_confirmed(Fault::diverged(format!(
                "it has {partitions} partitions in the source, but {present} on the target"
            ))));
        }
        Ok(())
    }

    /// One broker's metadata may be stale, so a fault that rests on it counts as transient at first.
    pub(crate) fn once_confirmed(&mut self, mut fault: Fault) -> Fault {
        if self.suspected_since.get_or_insert_with(Instant::now).elapsed() < METADATA_DELAY {
            fault.kind = Kind::Transient;
        }
        fault
    }

    /// Deletes a mirror that was found diverged at the start. A later fault of the source must not destroy a standby.
    pub(crate) async fn replace_if_diverged(&mut self, target: &Target, name: &str) -> Result<bool> {
        let has_diverged = self.failure.as_ref().is_some_and(|fault| fault.kind == Kind::Diverged);
        if !has_diverged || self.replaced.is_some() || self.has_reached_goal() {
            return Ok(false);
        }
        if let Some(mirror) = target.describe(name).await?.filter(|topic| mirrored(topic).is_some()) {
            target.client.admin().delete_topic(&mirror.name).await?;
        }
        *self = Self { replaced: self.failure.take(), ..Self::default() };
        Ok(true)
    }

    pub(crate) fn report(&self, name: &str, findings: &mut Vec<Finding>) -> TopicReport {
        let subject = subject(name);
        findings.extend(
            self.settings.findings.iter().cloned().chain(self.failure.iter().map(|fault| fault.finding(&subject))),
        );
        let mut outages = self.partitions.iter().map(|partition| &partition.outage).chain([&self.outage]);
        let slow =
            self.turns.iter().find(|(_, turn)| turn.task.started.elapsed() >= LONG_TURN).map(|(partition, _)| {
                let problem = format!(
                    "partition {partition} is waiting for a broker or a comparison, so its lag may be outdated"
                );
                Finding::outage(&subject, problem)
            });
        findings.extend(outages.find_map(|outage| outage.finding(&subject)).or(slow).filter(|_| !self.has_ended()));
        if let Some(fault) = &self.replaced {
            let problem = format!("its mirror was replaced: {}", fault.finding("").problem);
            findings.push(Finding::warning(&subject, problem, "restart its consumers on the target"));
        }
        if self.partitions.iter().any(|partition| partition.has_skipped) {
            let problem =
                "the source deleted records before they were copied, so the mirror starts where the source now does";
            findings.push(Finding::warning(&subject, problem, "to keep such records, raise the source's retention"));
        }
        let sum = |of: fn(&PartitionCopier) -> u64| self.partitions.iter().map(of).sum();
        let state = match self.failure {
            Some(_) => TopicState::Failed,
            None if self.is_finished => TopicState::Finished,
            None => TopicState::Copying,
        };
        let (records, bytes) = (sum(|one| one.volume.records), sum(|one| one.volume.bytes));
        let lag = if self.is_finished { 0 } else { sum(PartitionCopier::lag) };
        let is_unread = self.topic_id.is_none() || self.partitions.iter().any(|one| one.bounds.seen_ms == 0);
        let is_lag_partial = self.failure.is_some() || (is_unread && !self.is_finished);
        TopicReport { name: name.into(), partitions: self.partitions.len(), state, records, bytes, lag, is_lag_partial }
    }
}
