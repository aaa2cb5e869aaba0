//! What a migration reports to the operator.

/// Whether a finding makes the command fail.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// Something was not copied, or will not work.
    Error,
    /// Something needs attention, or will work differently.
    Warning,
}

impl Severity {
    /// Its name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
        }
    }
}

const RETRYING: &str = "retrying";

/// One problem, with its remedy.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Finding {
    /// Whether it makes the command fail.
    pub severity: Severity,
    /// What it concerns, such as `topic orders`.
    pub subject: String,
    /// What is wrong.
    pub problem: String,
    /// What the operator can do.
    pub remedy: String,
}

impl Finding {
    /// A finding that makes the command fail.
    pub fn error(subject: impl Into<String>, problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { severity: Severity::Error, subject: subject.into(), problem: problem.into(), remedy: remedy.into() }
    }

    /// A finding that does not.
    pub fn warning(subject: impl Into<String>, problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { severity: Severity::Warning, ..Self::error(subject, problem, remedy) }
    }

    /// Whether it makes the command fail.
    pub fn is_error(&self) -> bool {
        self.severity == Severity::Error
    }

    /// A warning about a failure that is being retried.
    pub fn outage(subject: impl Into<String>, problem: impl Into<String>) -> Self {
        Self::warning(subject, problem, RETRYING)
    }

    /// Whether it is such a warning.
    pub fn is_outage(&self) -> bool {
        self.remedy == RETRYING
    }
}
