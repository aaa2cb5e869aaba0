//! The part of `migrate check` that needs Lockgate: whether the copier's login may write what RabbitMQ has.

use std::collections::BTreeSet;

use lockgate_catalog::access::Action;
use lockgate_wire::amqp::namespace_of;

use super::Job;
use super::source::Source;
use super::target::state_cache;
use crate::fault::{Kind, Result};
use crate::login::Login;
use crate::{Finding, Severity};

/// A copier declares and suspends queues, moves their backlogs and sets their dead-letter exchanges.
const QUEUE_ACTIONS: [Action; 4] = [Action::Publish, Action::Subscribe, Action::Create, Action::Configure];

/// An unreachable target is only a warning, because a check may precede its installation.
pub(super) async fn check(job: &Job<'_>, source: &Source, has_users: bool) -> Vec<Finding> {
    missing(job, source, has_users).await.unwrap_or_else(|fault| {
        let problem = format!("its grants were not checked: {}", fault.problem.lines().next().unwrap_or_default());
        vec![Finding::warning("login on Lockgate", problem, "check --server and the credentials")]
    })
}

async fn missing(job: &Job<'_>, source: &Source, has_users: bool) -> Result<Vec<Finding>> {
    let client = job.host.connect().await?;
    let login = Login::read(&client).await?;
    let tenant = job.options.tenant.as_ref().unwrap_or(&login.tenant);
    let mut findings = Vec::new();
    let cache = state_cache(tenant);
    match login.check_cache(&client, &cache).await {
        Err(fault) if fault.kind == Kind::Lasting => findings.push(fault.finding(format!("cache {cache}"))),
        result => result?,
    }
    if has_users && let Err(fault) = login.check_users(tenant) {
        findings.push(fault.finding("users"));
    }
    for vhost in BTreeSet::from_iter(source.queues.iter().map(|queue| &queue.vhost)) {
        // The check of the definitions reports an invalid name.
        let Ok(namespace) = namespace_of(vhost, tenant) else { continue };
        if let Err(fault) = login.check_topic(&format!("{namespace}/*"), &QUEUE_ACTIONS) {
            // Narrower grants or RabbitMQ's permissions may suffice for these queues.
            findings.push(Finding { severity: Severity::Warning, ..fault.finding(format!("vhost `{vhost}`")) });
        }
    }
    Ok(findings)
}
