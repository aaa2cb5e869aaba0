//! How far a Redis migration has come: for standard error, for other commands, and for the final report.

use lockgate_wire::display;
use lockgate_wire::proto::ScanCacheOk;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::info::WriteCounter;
use crate::Finding;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Progress {
    /// This and the next: of the cache, or for `check`, of the source.
    pub(super) keys: u64,
    pub(super) bytes: u64,
    /// The changed keys that are not copied yet. It is unknown until a scan is complete.
    pub(super) lag: Option<u64>,
    /// The Unix time, in seconds, up to which every change has been copied.
    pub(super) synced_at: Option<i64>,
    /// The first primary's, as of the start of the last complete round.
    pub(super) source_writes: Option<WriteCounter>,
    /// Those of the other primaries, which the state of version 0.5.0 lacks.
    #[serde(default)]
    pub(super) further_writes: Vec<WriteCounter>,
    pub(super) is_finished: bool,
    #[serde(serialize_with = "serialize_findings", deserialize_with = "deserialize_findings")]
    pub(super) findings: Vec<Finding>,
}

impl Progress {
    pub(super) fn set_totals(&mut self, partitions: &[ScanCacheOk]) {
        self.keys = partitions.iter().map(|partition| partition.total_keys).sum();
        self.bytes = partitions.iter().map(|partition| partition.total_bytes).sum();
    }

    pub(super) fn set_write_counters(&mut self, mut counters: impl Iterator<Item = WriteCounter>) {
        self.source_writes = counters.next();
        self.further_writes = counters.collect();
    }

    pub(super) fn write_counters(&self) -> Option<Vec<WriteCounter>> {
        Some([&[self.source_writes?], &self.further_writes[..]].concat())
    }

    pub(super) fn has_errors(&self) -> bool {
        self.findings.iter().any(Finding::is_error)
    }

    pub(super) fn size(&self) -> String {
        format!("{} ({})", display::count(self.keys, "key"), display::bytes(self.bytes as f64))
    }

    pub(super) fn describe_lag(&self) -> String {
        let unknown = if self.is_finished { "lag unknown" } else { "scan incomplete" };
        self.lag.map_or(unknown.into(), |keys| format!("lag {}", display::count(keys, "key")))
    }
}

fn serialize_findings<S: Serializer>(findings: &[Finding], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(findings.iter().map(|one| (one.is_error(), [&one.subject, &one.problem, &one.remedy])))
}

fn deserialize_findings<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Finding>, D::Error> {
    let stored = Vec::<(bool, [String; 3])>::deserialize(deserializer)?;
    let findings = stored.into_iter().map(|(is_error, [subject, problem, remedy])| {
        if is_error { Finding::error(subject, problem, remedy) } else { Finding::warning(subject, problem, remedy) }
    });
    Ok(findings.collect())
}
