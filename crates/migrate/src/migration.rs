//! `migrate copy`: schedules the rounds, and the copies of group offsets and ACLs between them.

use std::time::{Duration, Instant};

use crate::acls::{self, Plan};
use crate::fault::{Kind, Outage, PAUSE, Result, retry};
use crate::groups::{self, GroupCopier, Purpose};
use crate::source::Source;
use crate::source::metadata::survey;
use crate::topic::{self, TopicCopier};
use crate::topics::{Topics, orphans, select};
use crate::{Finding, Report, Selection, SourceConfig, Target, concurrently, expiry};

const SURVEY_EVERY: Duration = Duration::from_secs(2);
const SURVEY_IN_OUTAGE_EVERY: Duration = Duration::from_millis(300);
const GROUPS_EVERY: Duration = Duration::from_secs(1);
const ACLS_EVERY: Duration = Duration::from_secs(5);
/// A slow periodic step pauses for this multiple of its duration, up to the maximum.
const REST_FACTOR: u32 = 5;
const REST_MAX: Duration = Duration::from_secs(30);

/// How to copy.
#[derive(Clone, Copy, Default)]
pub struct CopyMode {
    /// Continues until every topic has finished or failed, through any outage.
    pub follows: bool,
    /// Replaces the mirrors that cannot continue.
    pub recopies: bool,
}

/// A copy from one source to one target.
pub struct Migration {
    pub(crate) source: Source,
    pub(crate) target: Target,
    selection: Selection,
    pub(crate) topics: Topics,
    survey: Periodic<Vec<Finding>>,
    pub(crate) groups: Periodic<groups::Outcome>,
    acls: Periodic<acls::Outcome>,
    /// What was found once the copy had caught up.
    review: Option<Vec<Finding>>,
}

/// A step that is repeated, with its last result.
#[derive(Default)]
pub(crate) struct Periodic<T> {
    pub(crate) last: T,
    /// When it last ended, and how long it rests at least.
    rest: Option<(Instant, Duration)>,
    outage: Outage,
}

impl<T> Periodic<T> {
    fn is_due(&self, interval: Duration) -> bool {
        self.rest.is_none_or(|(since, rest)| since.elapsed() >= interval.max(rest))
    }

    fn record(&mut self, started: Instant, result: Result<T>, limit: Duration) -> Result<()> {
        // The time of a failure or of the first run, which creates everything, does not predict the next.
        let is_typical = result.is_ok() && self.rest.is_some();
        let rest = if is_typical { (started.elapsed() * REST_FACTOR).min(REST_MAX) } else { Duration::ZERO };
        self.rest = Some((Instant::now(), rest));
        if let Some(outcome) = self.outage.record(started, result, limit)? {
            self.last = outcome;
        }
        Ok(())
    }
}

impl Migration {
    /// Connects to nothing yet.
    pub fn new(source: SourceConfig, target: Target, selection: Selection) -> Self {
        let (topics, survey, groups, acls) = Default::default();
        Self { source: Source::new(source), target, selection, topics, survey, groups, acls, review: None }
    }

    /// Copies at least what the source has now, and passes the progress to `observe` after each round. A topic's
    /// failure is a finding. The future may be dropped at any time.
    pub async fn copy(&mut self, mode: CopyMode, observe: &mut dyn FnMut(&Report)) -> Result<()> {
        self.catch_up(mode, observe).await?;
        if !mode.follows {
            self.copy_metadata(Purpose::Copy).await;
        }
        Ok(())
    }

    pub(crate) async fn catch_up(&mut self, mode: CopyMode, observe: &mut dyn FnMut(&Report)) -> Result<()> {
        let limit = if mode.follows { Duration::MAX } else { self.target.timeout };
        self.topics.by_name.values_mut().flat_map(|topic| &mut topic.partitions).for_each(|one| one.renew_goal());
        let mut is_first = true;
        loop {
            let has_outage = self.topics.has_outage() || self.survey.outage.is_ongoing();
            if std::mem::take(&mut is_first)
                || self.survey.is_due(if has_outage { SURVEY_IN_OUTAGE_EVERY } else { SURVEY_EVERY })
            {
                self.reconcile(limit).await?;
            }
            let has_backlog = self.topics.copy(&self.source, &self.target, limit).await;
            for (name, topic) in self.topics.by_name.iter_mut().filter(|_| mode.recopies) {
                is_first |= retry(limit, async || topic.replace_if_diverged(&self.target, name).await).await?;
            }
            let topics = || self.topics.by_name.values();
            let has_ended = topics().len() > 0 && topics().all(TopicCopier::has_ended);
            let has_caught_up = !self.survey.outage.is_ongoing()
                && topics().all(|topic| topic.has_ended() || (topic.active_id().is_some() && topic.has_reached_goal()));
            if has_caught_up && self.review.is_none() {
                self.review = Some(retry(limit, async || self.review().await).await?);
            }
            if has_ended || (has_caught_up && !mode.follows) {
                return Ok(());
            }
            if mode.follows && !self.survey.outage.is_ongoing() {
                self.follow_metadata().await;
            }
            observe(&self.report());
            if !has_backlog {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    async fn reconcile(&mut self, limit: Duration) -> Result<()> {
        let started = Instant::now();
        let result = match select(&self.source, &self.selection).await {
            Ok((cluster, findings)) => {
                self.topics.reconcile(&self.source, &self.target, cluster, limit).await;
                Ok(findings)
            }
            // A wrong address should not take the whole timeout to show.
            Err(fault) if self.topics.cluster.brokers.is_empty() && limit != Duration::MAX => return Err(fault),
            Err(fault) => {
                self.topics.notice_opened(&self.target).await;
                Err(fault)
            }
        };
        self.survey.record(started, result, limit)
    }

    async fn review(&self) -> Result<Vec<Finding>> {
        let mut findings = orphans(&self.target, &self.selection, &self.topics.cluster).await?;
        findings.retain(|finding| self.topics.by_name.keys().all(|name| topic::subject(name) != finding.subject));
        for warning in
            concurrently(self.topics.by_name.iter().map(|(name, one)| expiry::warning(&self.target, name, one))).await
        {
            findings.extend(warning?);
        }
        Ok(findings)
    }

    async fn follow_metadata(&mut self) {
        if self.selection.groups && self.groups.is_due(GROUPS_EVERY) {
            let (source, target, ends) = (&self.source, &self.target, &self.topics.ends());
            let copier = GroupCopier { source, target, selection: &self.selection, ends, purpose: Purpose::Copy };
            if let Err(fault) =
                self.groups.record(Instant::now(), copier.run(&self.topics.cluster).await, Duration::MAX)
            {
                self.groups.last = fault.into();
            }
        }
        if self.selection.acls && self.acls.is_due(ACLS_EVERY) {
            let (started, result) = (Instant::now(), self.copy_acls().await);
            if let Err(fault) = self.acls.record(started, result, Duration::MAX) {
                self.acls.last = fault.into();
            }
        }
    }

    /// Copies the group offsets and the ACLs once.
    pub(crate) async fn copy_metadata(&mut self, purpose: Purpose) {
        let (source, target, ends) = (&self.source, &self.target, &self.topics.ends());
        if self.selection.groups {
            let (copier, mut fresh) = (GroupCopier { source, target, selection: &self.selection, ends, purpose }, None);
            let copied = retry(target.timeout, async || {
                let result = copier.run(fresh.as_ref().unwrap_or(&self.topics.cluster)).await;
                if result.as_ref().is_err_and(|fault| fault.kind == Kind::Transient) {
                    fresh = Some(survey(source, &self.selection).await?);
                }
                result
            });
            self.groups.last = copied.await.unwrap_or_else(Into::into);
        }
        if self.selection.acls {
            self.acls.last = retry(target.timeout, async || self.copy_acls().await).await.unwrap_or_else(Into::into);
        }
    }

    async fn copy_acls(&self) -> Result<acls::Outcome> {
        Plan::read(&self.source, &self.target.namespace).await?.apply(&self.target, true).await
    }

    /// The state so far.
    pub fn report(&self) -> Report {
        let (groups, acls) = (&self.groups, &self.acls);
        let mut findings = [
            &self.survey.last[..],
            self.review.as_deref().unwrap_or_default(),
            &groups.last.findings,
            &acls.last.findings,
        ]
        .concat();
        let outages = [(&self.survey.outage, "source"), (&groups.outage, "groups"), (&acls.outage, "ACLs")];
        findings.extend(outages.into_iter().filter_map(|(outage, subject)| outage.finding(subject)));
        let topics = self.topics.by_name.iter().map(|(name, topic)| topic.report(name, &mut findings)).collect();
        if self.survey.outage.is_ongoing() {
            findings.retain(|finding| !finding.is_outage() || finding.subject == "source");
        }
        Report { topics, groups: groups.last.commits.len(), acls: acls.last.count, findings }
    }
}
