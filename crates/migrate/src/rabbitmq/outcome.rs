//! The result of a step, and its report.

use lockgate_http::management::{self, Omission};
use lockgate_wire::display;
use serde_json::json;

use crate::{Finding, Severity, Summary};

#[derive(Default)]
pub(super) struct Outcome {
    pub(super) definitions: management::Report,
    pub(super) findings: Vec<Finding>,
    /// The messages in RabbitMQ, if they were counted.
    pub(super) backlog: Option<u64>,
    /// An earlier or concurrent `finish` has ended the copy.
    pub(super) is_finished: bool,
}

impl Outcome {
    pub(super) fn of(definitions: management::Report) -> Self {
        let finding = |one: &Omission, is_error: bool| {
            let fallback =
                if is_error { "change or delete it in RabbitMQ" } else { "check that no client depends on it" };
            let severity = if is_error { Severity::Error } else { Severity::Warning };
            Finding { severity, ..Finding::error(&one.what, &one.reason, one.remedy.unwrap_or(fallback)) }
        };
        // A shovel may be moving a backlog.
        let failed = definitions.failed.iter().map(|one| finding(one, !one.is_parameter()));
        let findings = failed.chain(definitions.unsupported.iter().map(|one| finding(one, false))).collect();
        Self { definitions, findings, ..Self::default() }
    }

    pub(super) fn counts(&self) -> String {
        let management::Report { exchanges, queues, bindings, users, .. } = self.definitions;
        let counts = [(exchanges, "exchange"), (queues, "queue"), (bindings, "binding"), (users, "user")];
        let counts = counts.map(|(count, what)| display::count(count, what)).join(", ");
        format!("{counts}, {} {}", self.policies(), if self.policies() == 1 { "policy" } else { "policies" })
    }

    fn policies(&self) -> u64 {
        self.definitions.policies + self.definitions.operator_policies
    }

    pub(super) fn report(self, state: &str) -> Summary {
        let state = match state {
            _ if self.findings.iter().any(Finding::is_error) => "failed",
            _ if self.is_finished => "finished",
            state => state,
        };
        let held = self.backlog.map(|count| format!("; RabbitMQ holds {}", display::count(count, "message")));
        let text = match held {
            // It has not read the definitions.
            None if state == "finished" => state.into(),
            held => format!("{state}: {}{}", self.counts(), held.unwrap_or_default()),
        };
        let management::Report { exchanges, queues, bindings, users, permissions, .. } = self.definitions;
        let details = json!({
            "state": state,
            "exchanges": exchanges,
            "queues": queues,
            "bindings": bindings,
            "policies": self.policies(),
            "users": users,
            "permissions": permissions,
            "backlog": self.backlog,
        });
        Summary { findings: self.findings, text, details }
    }
}
