//! `migrate check`: lists what would not work on Lockgate, and changes neither side.

use std::collections::BTreeMap;

use lockgate_catalog::access::Action;
use lockgate_client::core::MAX_PARTITIONS;
use lockgate_wire::name::TopicName;
use lockgate_wire::proto::{self, check_topic::Change};

use crate::fault::{Fault, Result};
use crate::kafka::access::Plan;
use crate::kafka::audit::Audit;
use crate::kafka::purpose::Purpose;
use crate::kafka::settings::Settings;
use crate::kafka::source::metadata::{Cluster, SourceTopic};
use crate::kafka::source::{Source, admin, coordinators, log};
use crate::kafka::target::{DEFAULT_NAMESPACE, MIRROR};
use crate::kafka::topic::{Counterpart, counterpart, subject};
use crate::kafka::topics::select;
use crate::kafka::{Report, Selection, SourceConfig, Target, TopicReport, TopicState, groups};
use crate::retry::retry;
use crate::{Finding, concurrently};

/// A copier fills, reads, opens and trims its mirrors.
const MIRROR_ACTIONS: [Action; 4] = [Action::Publish, Action::Subscribe, Action::Configure, Action::Delete];

struct Checker<'a> {
    source: Source,
    target: Option<&'a Target>,
    namespace: &'a str,
}

/// Without a target, its limits, topics and users are not checked.
pub async fn check(source: SourceConfig, target: Option<&Target>, selection: &Selection) -> Result<Report> {
    let (timeout, namespace) = (source.timeout, target.map_or(DEFAULT_NAMESPACE, |target| &target.namespace));
    let checker = Checker { source: Source::new(source), target, namespace };
    let (cluster, findings) = select(&checker.source, selection).await?;
    let (mut report, sizes) = (Report { findings, ..Report::default() }, admin::sizes(&checker.source, &cluster).await);
    if sizes.is_empty() && !cluster.topics.is_empty() {
        report.findings.push(Finding::warning(
            "source",
            "its sizes are unknown",
            "allow its user Describe on the cluster",
        ));
    }
    let topics = cluster.topics.iter().map(async |(name, original)| {
        let bytes = sizes.range((name.clone(), 0)..=(name.clone(), i32::MAX)).map(|(_, bytes)| bytes).sum();
        let topic =
            TopicReport { name: name.clone(), partitions: original.logs.len(), bytes, ..TopicReport::default() };
        match retry(timeout, async || checker.topic(name, original).await).await {
            Ok((records, findings)) => (TopicReport { records, ..topic }, findings),
            Err(fault) => (TopicReport { state: TopicState::Failed, ..topic }, vec![fault.finding(subject(name))]),
        }
    });
    for (topic, findings) in concurrently(topics).await {
        report.topics.push(topic);
        report.findings.extend(findings);
    }
    let mut commits = BTreeMap::new();
    if selection.groups {
        let outcome =
            retry(timeout, async || checker.groups(&cluster, selection).await).await.unwrap_or_else(Into::into);
        report.groups = outcome.commits.len();
        commits = outcome.commits;
        report.findings.extend(outcome.findings);
    }
    if selection.acls {
        let checked = retry(timeout, async || Plan::read(&checker.source, namespace).await?.check(target).await).await;
        let outcome = checked.unwrap_or_else(Into::into);
        report.acls = outcome.count;
        report.findings.extend(outcome.findings);
    }
    let audit = Audit { source: &checker.source, target, selection, commits: &commits, purpose: Purpose::Check };
    report.findings.extend(audit.run(timeout).await);
    let problem = match admin::quotas(&checker.source).await? {
        Some(0) => return Ok(report),
        Some(count) => format!("the source's {count} client quotas are not copied"),
        None => "the source does not list its client quotas, and none are copied".into(),
    };
    report.findings.push(Finding::warning("quotas", problem, "set them again with `lockgate user quota`"));
    Ok(report)
}

impl Checker<'_> {
    /// Returns the number of offsets, and warnings.
    async fn topic(&self, name: &str, original: &SourceTopic) -> Result<(u64, Vec<Finding>)> {
        const REPLACE: &str = "--exclude it, and move its applications to a new topic";
        let Settings { values: mut settings, findings } =
            Settings::of(&subject(name), original.configs.as_ref().map_err(Fault::clone)?)?;
        let full = TopicName::parse(&format!("{}{name}", self.namespace))
            .map_err(|error| Fault::lasting(error.message, REPLACE))?;
        let partitions = original.logs.len() as u32;
        if partitions > MAX_PARTITIONS {
            return Err(Fault::lasting(
                format!("it has {partitions} partitions; the limit is {MAX_PARTITIONS}"),
                REPLACE,
            ));
        }
        self.target.map(|target| target.login.check_topic(&full.to_string(), &MIRROR_ACTIONS)).transpose()?;
        if let Some(target) = self.target
            && let Counterpart::Missing = counterpart(target, name, original).await?
        {
            settings.insert(MIRROR.into(), original.identity.clone());
            let create = proto::CreateTopic { name: full.to_string(), partitions, settings, ..Default::default() };
            target.call::<proto::CheckTopicOk>(&proto::CheckTopic { change: Some(Change::Create(create)) }).await?;
        }
        let bounds =
            log::bounds(&self.source, &Vec::from_iter(&original.logs)).await.into_iter().collect::<Result<Vec<_>>>()?;
        // The oldest records show the message format, and that the user may read them.
        if let Some((log, bounds)) = original.logs.iter().zip(&bounds).find(|(_, bounds)| bounds.start < bounds.stable)
        {
            log.fetch(&self.source, bounds.start).await?;
        }
        Ok((bounds.iter().map(|bounds| bounds.end.saturating_sub(bounds.start)).sum(), findings))
    }

    async fn groups(&self, cluster: &Cluster, selection: &Selection) -> Result<groups::Outcome> {
        coordinators::check_loaded(&self.source, cluster, selection).await?;
        let mut outcome = groups::Outcome::default();
        for group in admin::groups(&self.source, cluster, selection).await? {
            outcome.findings.extend(groups::limitation(&group));
            if group.kind != "share" {
                let commits = group.commits(&self.source, |topic| cluster.topics.contains_key(topic), false).await?;
                let invalid = groups::full_name(self.namespace, &group.id).err().filter(|_| !commits.is_empty());
                outcome.findings.extend(invalid.map(|fault| fault.finding(groups::subject(&group.id))));
                outcome.commits.extend((!commits.is_empty()).then_some((group.id, commits)));
            }
        }
        Ok(outcome)
    }
}
