//! Migration from RabbitMQ. Definitions are copied by the code of `amqp import`, which is idempotent, so the only
//! state is a marker that the migration is finished.

mod api;
mod backlog;
mod check;
mod marker;

use std::time::Duration;

use lockgate_client::{Client, ClientConfig};
use lockgate_http::management::{self, Export, Omission, Target};
use lockgate_migrate::{Finding, Severity};
use lockgate_wire::name::DEFAULT_PART;
use serde_json::json;

use self::api::Api;
use self::marker::Marker;
use super::args::{Command, FinishArgs, Kind, Options};
use super::follow::Retries;
use super::report::{Report, describe, is_error};
use crate::args::Global;
use crate::connect::log_in;
use crate::failure::Failure;
use crate::interrupt::Interrupt;
use crate::output;

const FOLLOW_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Outcome {
    definitions: management::Report,
    findings: Vec<Finding>,
    /// The messages in RabbitMQ, if they were counted.
    backlog: Option<u64>,
    /// An earlier or concurrent `finish` has ended the copy.
    is_finished: bool,
}

struct Job<'a> {
    global: &'a Global,
    options: &'a Options,
    api: Api,
}

pub(super) async fn run(command: &Command, global: &Global) -> Result<Report, Failure> {
    let job = Job { global, options: command.options(), api: Api::new(command.options())? };
    Ok(match command {
        Command::Check(_) => job.check().await?.report("ready"),
        Command::Copy(copy) if copy.follow => {
            let (mut interrupt, mut last) = (Interrupt::listen()?, Outcome::default());
            tokio::select! {
                result = job.follow(&mut last) => result?,
                _ = interrupt.next() => {}
            }
            last.report("copying")
        }
        Command::Copy(_) => job.copy_once().await?.report("copying"),
        Command::Verify(_) => job.verify(Severity::Warning).await?.report("verified"),
        Command::Finish(args) => job.finish(args).await?.report("finished"),
    })
}

impl Job<'_> {
    async fn export(&self) -> Result<Export, Failure> {
        self.api.get("definitions", Export::parse).await
    }

    /// The client, and the tenant whose namespaces the virtual hosts become.
    async fn connect(&self) -> Result<(Client, String), Failure> {
        let client = match self.global.client.get() {
            Some(client) => client.clone(),
            None => {
                let (first, config) = log_in(self.global).await?;
                first.end().await;
                let client = Client::connect(ClientConfig { call_timeout: self.options.timeout, ..config }).await?;
                self.global.client.get_or_init(|| client).clone()
            }
        };
        let tenant = match &self.options.tenant {
            Some(tenant) => tenant.clone(),
            None => client.amqp().tenant().await?,
        };
        Ok((client, tenant))
    }

    fn target<'t>(&self, tenant: &'t str) -> Target<'t> {
        Target { tenant, vhost: "/", skips_users: self.options.skip_users, is_strict: true }
    }

    async fn check(&self) -> Result<Outcome, Failure> {
        let target = self.target(self.options.tenant.as_deref().unwrap_or(DEFAULT_PART));
        let mut outcome = Outcome::of(self.export().await?.check(target));
        outcome.findings.extend(check::run(&self.api).await?);
        outcome.backlog = Some(backlog::list(&self.api, Severity::Warning, &mut outcome.findings).await?);
        Ok(outcome)
    }

    async fn copy(&self, export: &Export) -> Result<Outcome, Failure> {
        let (client, tenant) = self.connect().await?;
        Ok(Outcome::of(Box::pin(export.import(&client, self.target(&tenant))).await?))
    }

    async fn marker(&self) -> Result<Marker, Failure> {
        let (client, tenant) = self.connect().await?;
        Ok(Marker::new(client, &tenant, self.api.address(), self.options.timeout))
    }

    async fn copy_once(&self) -> Result<Outcome, Failure> {
        let export = self.export().await?;
        match self.marker().await?.find().await? {
            Some(finding) => Ok(Outcome { findings: vec![finding], is_finished: true, ..Outcome::default() }),
            None => self.copy(&export).await,
        }
    }

    async fn follow(&self, last: &mut Outcome) -> Result<(), Failure> {
        let (mut retries, mut copied) = (Retries::default(), None);
        loop {
            match self.copy_if_needed(&mut copied, last).await {
                Ok(()) if last.is_finished => return Ok(()),
                Ok(()) => tokio::time::sleep(FOLLOW_INTERVAL).await,
                Err(failure) => retries.pause(failure, self.global).await?,
            }
        }
    }

    async fn copy_if_needed(&self, copied: &mut Option<Export>, last: &mut Outcome) -> Result<(), Failure> {
        // In this order, no change that RabbitMQ gets after the finish is copied. RabbitMQ may also be gone by then.
        let export = self.export().await;
        if let Some(finding) = self.marker().await?.find().await? {
            (last.findings, last.is_finished) = (vec![finding], true);
            return Ok(());
        }
        let export = export?;
        let has_changed = copied.as_ref() != Some(&export);
        // The operator may have resolved an error on Lockgate, which the export does not show.
        if has_changed || last.findings.iter().any(is_error) {
            let outcome = self.copy(&export).await?;
            for new in outcome.findings.iter().filter(|finding| !last.findings.contains(finding)) {
                output::note(self.global, describe(new));
            }
            if has_changed || outcome.findings != last.findings {
                output::note(self.global, format_args!("copied {}", outcome.counts()));
            }
            (*copied, *last) = (Some(export), outcome);
        }
        Ok(())
    }

    async fn verify(&self, backlog_severity: Severity) -> Result<Outcome, Failure> {
        let (export, (client, tenant)) = (self.export().await?, self.connect().await?);
        let mut outcome = Outcome::of(export.compare(&client, self.target(&tenant)).await?);
        outcome.backlog = Some(backlog::list(&self.api, backlog_severity, &mut outcome.findings).await?);
        Ok(outcome)
    }

    async fn finish(&self, args: &FinishArgs) -> Result<Outcome, Failure> {
        let outcome = self.check_drained(args).await?;
        if !outcome.findings.iter().any(is_error) {
            self.marker().await?.set(self.global).await?;
        }
        Ok(outcome)
    }

    async fn check_drained(&self, args: &FinishArgs) -> Result<Outcome, Failure> {
        if args.force {
            let problem = "it was not contacted, so its backlog and its latest definitions are unknown";
            let finding = Finding::warning("RabbitMQ", problem, "if it returns, move its messages with its shovel");
            return Ok(Outcome { findings: vec![finding], ..Outcome::default() });
        }
        // A wrong address or credential should fail before the wait.
        self.export().await?;
        self.connect().await?;
        output::note(self.global, "waiting for RabbitMQ's statistics");
        let publishers = backlog::watch_publishers(&self.api, args.quiet_for).await?;
        let mut outcome = self.verify(Severity::Error).await?;
        outcome.findings.extend(publishers);
        Ok(outcome)
    }
}

impl Outcome {
    fn of(definitions: management::Report) -> Self {
        let finding = |one: &Omission, is_error: bool| {
            let fallback = if one.reason.contains("inequivalent arg") {
                "delete it in Lockgate, and copy the definitions again"
            } else if is_error {
                "change or delete it in RabbitMQ"
            } else {
                "check that no client depends on it"
            };
            let (problem, remedy) = one.reason.split_once("; ").unwrap_or((&one.reason, fallback));
            let severity = if is_error { Severity::Error } else { Severity::Warning };
            Finding { severity, ..Finding::error(&one.what, problem, remedy) }
        };
        // The shovels that move the backlog are parameters too.
        let failed = definitions.failed.iter().map(|one| finding(one, !one.is_parameter()));
        let findings = failed.chain(definitions.unsupported.iter().map(|one| finding(one, false))).collect();
        Self { definitions, findings, ..Self::default() }
    }

    fn counts(&self) -> String {
        let management::Report { exchanges, queues, bindings, users, .. } = self.definitions;
        let counts = [(exchanges, "exchange"), (queues, "queue"), (bindings, "binding"), (users, "user")];
        let counts = counts.map(|(count, what)| output::count(count, what)).join(", ");
        format!("{counts}, {} {}", self.policies(), if self.policies() == 1 { "policy" } else { "policies" })
    }

    fn policies(&self) -> u64 {
        self.definitions.policies + self.definitions.operator_policies
    }

    fn report(self, state: &str) -> Report {
        let state = match state {
            _ if self.findings.iter().any(is_error) => "failed",
            _ if self.is_finished => "finished",
            state => state,
        };
        let held = self.backlog.map(|count| format!("; RabbitMQ holds {}", output::count(count, "message")));
        let summary = format!("{state}: {}{}", self.counts(), held.unwrap_or_default());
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
        Report { source: Kind::RabbitMq, findings: self.findings, summary, details }
    }
}
