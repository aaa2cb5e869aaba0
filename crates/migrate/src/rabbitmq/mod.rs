//! Migration from RabbitMQ. Definitions are copied by the code of `amqp import`, which is idempotent, so the only
//! state is a marker that the migration is finished.

mod api;
mod backlog;
mod check;
mod marker;

use std::time::Duration;

use lockgate_client::Client;
use lockgate_http::management::{self, Export, Omission, Target};
use lockgate_wire::display;
use lockgate_wire::name::DEFAULT_PART;
use serde_json::json;

use self::api::Api;
use self::marker::Marker;
use crate::fault::Fault;
use crate::retry::retry_until_interrupted;
use crate::{Deletions, Endpoint, Finish, Host, Step, Summary};
use crate::{Finding, Severity};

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
    host: &'a dyn Host,
    options: &'a Options,
    api: Api,
}

/// What to copy, from where and to where.
pub struct Options {
    /// RabbitMQ's management API.
    pub source: Endpoint,
    /// The tenant whose namespaces the virtual hosts become; by default, that of the login.
    pub tenant: Option<String>,
    /// Leaves out users and permissions.
    pub skip_users: bool,
    /// See its type.
    pub deletions: Deletions,
}

/// Runs one step of a migration.
pub async fn run(step: Step, options: &Options, host: &dyn Host) -> Result<Summary, Fault> {
    let job = Job { host, options, api: Api::new(&options.source)? };
    Ok(match step {
        Step::Check => job.check().await?.report("ready"),
        Step::Follow => {
            let mut last = Outcome::default();
            tokio::select! {
                () = host.interrupted()? => {}
                result = job.follow(&mut last) => result?,
            }
            last.report("copying")
        }
        Step::Copy => job.copy_once().await?.report("copying"),
        Step::Verify => job.verify(Severity::Warning).await?.report("verified"),
        Step::Finish(args) => job.finish(&args).await?.report("finished"),
    })
}

impl Job<'_> {
    async fn export(&self) -> Result<Export, Fault> {
        self.api.get("definitions", Export::parse).await
    }

    /// The client, and the tenant whose namespaces the virtual hosts become.
    async fn connect(&self) -> Result<(Client, String), Fault> {
        let client = self.host.connect().await?;
        let tenant = match &self.options.tenant {
            Some(tenant) => tenant.clone(),
            None => client.amqp().tenant().await?,
        };
        Ok((client, tenant))
    }

    fn target<'t>(&self, tenant: &'t str) -> Target<'t> {
        Target { tenant, vhost: "/", skips_users: self.options.skip_users, is_strict: true }
    }

    async fn check(&self) -> Result<Outcome, Fault> {
        let target = self.target(self.options.tenant.as_deref().unwrap_or(DEFAULT_PART));
        let mut outcome = Outcome::of(self.export().await?.check(target));
        outcome.findings.extend(check::run(&self.api).await?);
        outcome.backlog = Some(backlog::list(&self.api, Severity::Warning, &mut outcome.findings).await?);
        Ok(outcome)
    }

    async fn copy(&self, export: &Export) -> Result<Outcome, Fault> {
        let (client, tenant) = self.connect().await?;
        Ok(Outcome::of(Box::pin(export.import(&client, self.target(&tenant))).await?))
    }

    async fn marker(&self) -> Result<Marker, Fault> {
        let (client, tenant) = self.connect().await?;
        Ok(Marker::new(client, &tenant, self.api.address(), self.options.source.timeout))
    }

    async fn copy_once(&self) -> Result<Outcome, Fault> {
        let export = self.export().await?;
        match self.marker().await?.find().await? {
            Some(finding) => Ok(Outcome { findings: vec![finding], is_finished: true, ..Outcome::default() }),
            None => self.copy(&export).await,
        }
    }

    async fn follow(&self, last: &mut Outcome) -> Result<(), Fault> {
        let mut copied = None;
        loop {
            retry_until_interrupted(self.host, async || self.copy_if_needed(&mut copied, last).await).await?;
            if last.is_finished {
                return Ok(());
            }
            tokio::time::sleep(FOLLOW_INTERVAL).await;
        }
    }

    async fn copy_if_needed(&self, copied: &mut Option<Export>, last: &mut Outcome) -> Result<(), Fault> {
        // In this order, no change that RabbitMQ gets after the finish is copied. RabbitMQ may also be gone by then.
        let export = self.export().await;
        if let Some(finding) = self.marker().await?.find().await? {
            (last.findings, last.is_finished) = (vec![finding], true);
            return Ok(());
        }
        let export = export?;
        let has_changed = copied.as_ref() != Some(&export);
        // The operator may have resolved an error on Lockgate, which the export does not show.
        if has_changed || last.findings.iter().any(Finding::is_error) {
            let outcome = self.copy(&export).await?;
            for new in outcome.findings.iter().filter(|finding| !last.findings.contains(finding)) {
                self.host.found(new);
            }
            if has_changed || outcome.findings != last.findings {
                self.host.note(&format!("copied {}", outcome.counts()));
            }
            (*copied, *last) = (Some(export), outcome);
        }
        Ok(())
    }

    async fn verify(&self, backlog_severity: Severity) -> Result<Outcome, Fault> {
        let (export, (client, tenant)) = (self.export().await?, self.connect().await?);
        let mut outcome = Outcome::of(export.compare(&client, self.target(&tenant)).await?);
        outcome.backlog = Some(backlog::list(&self.api, backlog_severity, &mut outcome.findings).await?);
        Ok(outcome)
    }

    async fn finish(&self, args: &Finish) -> Result<Outcome, Fault> {
        let outcome = self.check_drained(args).await?;
        if !outcome.findings.iter().any(Finding::is_error) {
            self.marker().await?.set(self.host).await?;
        }
        Ok(outcome)
    }

    async fn check_drained(&self, args: &Finish) -> Result<Outcome, Fault> {
        if args.force {
            let problem = "it was not contacted, so its backlog and its latest definitions are unknown";
            let finding = Finding::warning("RabbitMQ", problem, "if it returns, move its messages with its shovel");
            return Ok(Outcome { findings: vec![finding], ..Outcome::default() });
        }
        // A wrong address or credential should fail before the wait.
        self.export().await?;
        self.connect().await?;
        self.host.note("waiting for RabbitMQ's statistics");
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
        let counts = counts.map(|(count, what)| display::count(count, what)).join(", ");
        format!("{counts}, {} {}", self.policies(), if self.policies() == 1 { "policy" } else { "policies" })
    }

    fn policies(&self) -> u64 {
        self.definitions.policies + self.definitions.operator_policies
    }

    fn report(self, state: &str) -> Summary {
        let state = match state {
            _ if self.findings.iter().any(Finding::is_error) => "failed",
            _ if self.is_finished => "finished",
            state => state,
        };
        let held = self.backlog.map(|count| format!("; RabbitMQ holds {}", display::count(count, "message")));
        let text = format!("{state}: {}{}", self.counts(), held.unwrap_or_default());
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
