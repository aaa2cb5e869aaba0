//! Migration from Redis to a cache. Keys are copied by the code of `cache import`.

mod check;
mod compare;
mod finish;
mod info;
mod job;
mod keys;
mod mirror;
mod pages;
mod progress;
mod session;
mod sizes;
mod store;
mod tracker;
mod verify;

use std::cell::RefCell;

use serde_json::json;

use self::job::{Halt, Job};
use self::progress::Progress;
use self::session::Goal;
use self::store::Store;
use super::args::{Command, Kind};
use super::follow::Retries;
use super::report::Report;
use crate::args::Global;
use crate::failure::Failure;
use crate::interrupt::{GRACE, Interrupt};

pub(super) async fn run(command: &Command, global: &Global) -> Result<Report, Failure> {
    let (job, last) = (Job::new(command.options(), global)?, RefCell::default());
    let (state, result) = match command {
        Command::Check(_) => ("ready", check::run(&job).await),
        Command::Copy(copy) if copy.follow => {
            let mut interrupt = Interrupt::listen()?;
            tokio::select! {
                result = follow(&job, &last) => ("copying", result),
                _ = interrupt.next() => ("copying", Ok(last.take())),
            }
        }
        Command::Copy(_) => ("copying", session::run(&job, Goal::Copy, &last).await),
        Command::Verify(_) => ("verified", verify::run(&job).await),
        Command::Finish(args) => ("finished", finish::run(&job, args, &last).await),
    };
    if matches!(command, Command::Copy(_) | Command::Finish(_)) && global.client.get().is_some() {
        // If this fails, the lease lapses.
        drop(tokio::time::timeout(GRACE, release_lease(&job)).await);
    }
    let was_refused = result.is_err();
    let progress = match result {
        Ok(progress) => progress,
        Err(Halt::Refused(finding)) => Progress { findings: vec![finding], ..last.take() },
        Err(Halt::Failed(failure)) => return Err(failure),
    };
    let state = match state {
        _ if progress.has_errors() => "failed",
        _ if progress.is_finished => "finished",
        state => state,
    };
    let summary = match command {
        _ if was_refused => format!("{}: {state}", job.cache_subject()),
        Command::Check(_) => format!("checked {}", progress.size()),
        _ => format!("{}: {state}, {}, {}", job.cache_subject(), progress.size(), progress.describe_lag()),
    };
    let Progress { keys, bytes, lag, findings, .. } = progress;
    let details = json!({ "cache": job.options.cache, "state": state, "keys": keys, "bytes": bytes, "lag": lag });
    Ok(Report { source: Kind::Redis, findings, summary, details })
}

/// Invalidations are lost between sessions, so each starts with a scan.
async fn follow(job: &Job<'_>, progress: &RefCell<Progress>) -> Result<Progress, Halt> {
    let mut retries = Retries::default();
    loop {
        match session::run(job, Goal::Follow, progress).await {
            Err(Halt::Failed(failure)) => {
                progress.borrow_mut().lag = None;
                // `finish` and `verify` must not wait for a copier that keeps failing.
                drop(tokio::time::timeout(GRACE, release_lease(job)).await);
                retries.pause(failure, job.global).await?;
            }
            result => return result,
        }
    }
}

async fn release_lease(job: &Job<'_>) -> Result<(), Failure> {
    let Some((store, _)) = Store::find(job).await? else { return Ok(()) };
    store.release_lease(job.id).await
}
