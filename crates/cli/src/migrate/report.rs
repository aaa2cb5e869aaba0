//! The final report of a migration command, and its exit code.

use lockgate_migrate::{Finding, Severity};
use serde_json::{Value, json};

use super::args::Kind;
use crate::args::Global;
use crate::failure::Failure;
use crate::{escape, output};

/// The `max_batch_bytes` of a new queue or cache, for findings about one that does not exist yet.
pub(super) const DEFAULT_ITEM_BYTES: usize = 17 << 20;

pub(super) struct Report {
    pub(super) source: Kind,
    pub(super) findings: Vec<Finding>,
    /// The text that follows the findings.
    pub(super) summary: String,
    /// An object with the JSON fields of this kind of source.
    pub(super) details: Value,
}

pub(super) fn is_error(finding: &Finding) -> bool {
    matches!(finding.severity, Severity::Error)
}

/// A finding as text. Names come from the source, so control characters are escaped.
pub(super) fn describe(finding: &Finding) -> String {
    let [subject, problem, remedy] =
        [&finding.subject, &finding.problem, &finding.remedy].map(|text| escape::line(text));
    format!("{}: {subject}: {problem}\n  {remedy}", finding.severity.name())
}

impl Report {
    /// Prints the report, and fails if a finding is an error.
    pub(super) fn print(mut self, global: &Global) -> Result<(), Failure> {
        self.findings.sort_by_key(|finding| !is_error(finding));
        output::print(global, || self.text(), || self.json())?;
        match self.findings.iter().filter(|finding| is_error(finding)).count() as u64 {
            0 => Ok(()),
            errors => {
                let what = format!("the report lists {}", output::count(errors, "error"));
                Err(Failure::Incomplete { what, unknown: false })
            }
        }
    }

    fn text(&self) -> String {
        self.findings.iter().map(describe).chain([self.summary.clone()]).collect::<Vec<_>>().join("\n")
    }

    fn json(&self) -> Value {
        let findings = self.findings.iter().map(|Finding { severity, subject, problem, remedy, .. }| {
            json!({ "severity": severity.name(), "subject": subject, "problem": problem, "remedy": remedy })
        });
        let mut fields = self.details.as_object().cloned().unwrap_or_default();
        fields.insert("source".into(), self.source.name().to_lowercase().into());
        fields.insert("findings".into(), findings.collect());
        fields.into()
    }
}
