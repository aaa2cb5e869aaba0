//! The result of a command, or its progress.

use crate::{Finding, Severity};

/// See the module.
#[derive(Default, Debug)]
pub struct Report {
    /// The selected topics.
    pub topics: Vec<TopicReport>,
    /// The source's groups with offsets in those topics.
    pub groups: usize,
    /// The ACLs that are in force on the target; in a check, those that can be.
    pub acls: usize,
    /// What needs attention.
    pub findings: Vec<Finding>,
}

impl Report {
    /// Adds findings, which replace earlier ones about the same problems.
    pub(crate) fn with(mut self, findings: &[Finding]) -> Self {
        self.findings
            .retain(|old| !findings.iter().any(|new| new.subject == old.subject && new.problem == old.problem));
        self.findings.extend_from_slice(findings);
        self
    }

    pub(crate) fn has_errors(&self) -> bool {
        self.findings.iter().any(|finding| finding.severity == Severity::Error)
    }
}

/// One topic.
#[derive(Default, Debug)]
pub struct TopicReport {
    /// Its name in the source.
    pub name: String,
    /// Its number of partitions.
    pub partitions: usize,
    /// How far it has come.
    pub state: TopicState,
    /// The records that this command has copied or compared; in a check, the source's offsets.
    pub records: u64,
    /// Their stored size.
    pub bytes: u64,
    /// The source's offsets that are not copied.
    pub lag: u64,
    /// The lag omits partitions whose offsets are not known yet, or the topic has failed and its lag is no longer read.
    pub is_lag_partial: bool,
}

/// How far a topic has come.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum TopicState {
    /// It can be copied.
    #[default]
    Ready,
    /// It is a mirror.
    Copying,
    /// What has been copied equals the source.
    Verified,
    /// It is open to producers.
    Finished,
    /// A finding has the reason.
    Failed,
}

impl TopicState {
    /// Its name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Copying => "copying",
            Self::Verified => "verified",
            Self::Finished => "finished",
            Self::Failed => "failed",
        }
    }
}

/// Records and their stored size.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Volume {
    pub(crate) records: u64,
    pub(crate) bytes: u64,
}
