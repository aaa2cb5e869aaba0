//! What a pass over offsets, rights or definitions is for, and how it reports a difference.

use crate::{Deletions, Finding};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Changes nothing, and expects no copy yet.
    Check,
    Copy,
    /// Changes nothing.
    Verify,
    /// The last pass, which requires stopped applications.
    Finish,
}

impl Purpose {
    pub(crate) fn writes(self) -> bool {
        matches!(self, Self::Copy | Self::Finish)
    }

    pub(crate) fn deletes(self, deletions: Deletions) -> bool {
        self.writes() && deletions == Deletions::Apply
    }

    /// Something that has to be resolved before the applications move.
    pub(crate) fn obstacle(self, subject: String, problem: &str, remedy: &str) -> Finding {
        match self {
            Self::Finish => Finding::error(subject, problem, remedy),
            _ => Finding::warning(subject, problem, remedy),
        }
    }

    /// Something copied that the source no longer has. `removal` says how to remove it.
    pub(crate) fn leftover(self, deletions: Deletions, subject: String, problem: &str, removal: &str) -> Finding {
        if deletions == Deletions::Keep {
            // No copy follows a finish.
            let removal = if self == Self::Finish && removal == APPLY { "delete it on the target" } else { removal };
            return Finding::warning(subject, problem, format!("if that is not intended, {removal}"));
        }
        let remedy = format!("{removal}, or accept the difference with --deletions keep");
        match self {
            Self::Verify | Self::Finish => Finding::error(subject, problem, remedy),
            Self::Check | Self::Copy => Finding::warning(subject, problem, remedy),
        }
    }
}

/// The removal of what the copier may delete itself.
pub(crate) const APPLY: &str = "run `migrate copy --deletions apply`";

/// An argument of a command in a remedy, for a shell.
pub(crate) fn quoted(argument: &str) -> String {
    format!("'{}'", argument.replace('\'', r"'\''"))
}
