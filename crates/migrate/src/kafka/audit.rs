//! Looks for the differences that copying does not resolve. It changes neither side.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::Finding;
use crate::fault::Result;
use crate::kafka::purpose::Purpose;
use crate::kafka::source::Source;
use crate::kafka::source::admin::Commits;
use crate::kafka::source::broker::BrokerConfig;
use crate::kafka::topics::{orphans, select};
use crate::kafka::{Selection, Target, access, defaults, opened};
use crate::retry::retry;

pub(crate) struct Audit<'a> {
    pub(crate) source: &'a Source,
    /// Only a check may lack it.
    pub(crate) target: Option<&'a Target>,
    pub(crate) selection: &'a Selection,
    /// The source's offsets, by group.
    pub(crate) commits: &'a BTreeMap<String, Commits>,
    pub(crate) purpose: Purpose,
}

impl Audit<'_> {
    pub(crate) async fn run(&self, timeout: Duration) -> Vec<Finding> {
        retry(timeout, async || Box::pin(self.attempt()).await)
            .await
            .unwrap_or_else(|fault| vec![fault.finding("comparison")])
    }

    async fn attempt(&self) -> Result<Vec<Finding>> {
        let (cluster, _) = select(self.source, self.selection).await?;
        let config = BrokerConfig::read(self.source).await?;
        let mut findings = defaults::of_topics(config.as_ref());
        if self.selection.acls {
            findings.extend(access::implicit::review(self, &cluster, config.as_ref()).await?);
        }
        let Some(target) = self.target else { return Ok(findings) };
        if self.selection.groups {
            findings.extend(defaults::of_groups(config.as_ref(), target).await?);
        }
        if self.purpose != Purpose::Check {
            findings.extend(orphans(target, self.selection, &cluster, self.purpose).await?);
            findings.extend(opened::compare(self.source, target, self.selection, &cluster).await?);
        }
        Ok(findings)
    }
}
