//! Migration from Redis to a cache. Keys are copied by the code of `cache import`.

mod check;
mod client;
mod compare;
pub mod export;
mod finish;
pub mod import;
mod info;
mod job;
mod keys;
mod losses;
mod mirror;
mod pages;
mod progress;
mod session;
mod sizes;
mod store;
mod tracker;
mod verify;

use std::cell::RefCell;
use std::time::Duration;

use serde_json::json;

use self::job::{Halt, Job};
use self::progress::Progress;
use self::session::{Goal, HEARTBEAT_INTERVAL};
use self::store::{Presence, Store};
use crate::fault::Fault;
use crate::retry::retry_until_interrupted;
use crate::{Endpoint, Host, Step, Summary};

/// How long a copier tries to announce its presence or to release its lease.
const GRACE: Duration = Duration::from_secs(2);

/// What to copy, from where and to where.
pub struct Options {
    /// The Redis deployment. For an export, it is the destination.
    pub source: Endpoint,
    /// The cache on Lockgate.
    pub cache: String,
    /// A glob pattern for keys.
    pub pattern: Option<Vec<u8>>,
}

/// Runs one step of a migration.
pub async fn run(step: Step, options: &Options, host: &dyn Host) -> Result<Summary, Fault> {
    let job = Job::new(options, host, matches!(step, Step::Follow))?;
    let last = RefCell::default();
    let (state, result) = match step {
        Step::Check => ("ready", check::run(&job).await),
        Step::Follow => tokio::select! {
            () = host.interrupted()? => ("copying", Ok(last.take())),
            result = follow(&job, &last) => ("copying", result),
        },
        Step::Copy => ("copying", session::run(&job, Goal::Copy, &last).await),
        Step::Verify => ("verified", verify::run(&job).await),
        Step::Finish(args) => ("finished", finish::run(&job, &args, &last).await),
    };
    if !matches!(step, Step::Check | Step::Verify) {
        announce(&job, Presence::Gone).await;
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
    let text = match step {
        _ if was_refused => format!("{}: {state}", job.cache_subject()),
        Step::Check => format!("checked {}", progress.size()),
        _ => format!("{}: {state}, {}, {}", job.cache_subject(), progress.size(), progress.describe_lag()),
    };
    let Progress { keys, bytes, lag, findings, .. } = progress;
    let details = json!({ "cache": job.options.cache, "state": state, "keys": keys, "bytes": bytes, "lag": lag });
    Ok(Summary { findings, text, details })
}

/// Invalidations are lost between sessions, so each starts with a scan.
async fn follow(job: &Job<'_>, progress: &RefCell<Progress>) -> Result<Progress, Halt> {
    let session = async || match session::run(job, Goal::Follow, progress).await {
        Err(Halt::Failed(fault)) => {
            progress.borrow_mut().lag = None;
            announce(job, Presence::Reconnecting).await;
            Err(fault)
        }
        result => Ok(result),
    };
    let heartbeats = async {
        loop {
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
            announce(job, Presence::Following).await;
        }
    };
    tokio::select! {
        result = retry_until_interrupted(job.host, session) => result?,
        never = heartbeats => never,
    }
}

/// If this fails, the lease and the earlier announcement lapse.
async fn announce(job: &Job<'_>, presence: Presence) {
    let attempt = async {
        let Some((store, _)) = Store::find(job).await? else { return Ok(()) };
        store.announce(job.id, presence).await
    };
    if job.host.is_connected() {
        drop(tokio::time::timeout(GRACE, attempt).await);
    }
}
