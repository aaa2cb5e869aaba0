//! `migrate finish`. Only a running copier knows which keys have changed, so it is asked to copy the remainder.

use std::cell::RefCell;

use jiff::Timestamp;
use lockgate_migrate::{Finding, Severity};

use super::info::Info;
use super::job::{Halt, Job};
use super::progress::Progress;
use super::session::{self, Goal};
use super::store::{Request, State, Store};
use crate::cache::import::link::LAST_EPOCH;
use crate::migrate::args::FinishArgs;
use crate::output;

pub(super) async fn run(job: &Job<'_>, args: &FinishArgs, progress: &RefCell<Progress>) -> Result<Progress, Halt> {
    let (store, state) = Store::find(job).await?.ok_or_else(|| job.not_copied())?;
    let last = match state.finished {
        Some(finished) => finished,
        None if args.force => abandoned(job, store.progress().await?),
        None => {
            state.check_source(job, Info::read(&mut job.source().await?).await?.run_id())?;
            let drained = match store.ask(job, Request::Drain, args.quiet_for).await? {
                Some(drained) => drained,
                None => {
                    output::note(job.global, "no `migrate copy --follow` is running, so every key is copied again");
                    session::run(job, Goal::Drain(args.quiet_for), progress).await?
                }
            };
            if drained.has_errors() {
                return Ok(drained);
            }
            Progress { lag: Some(0), ..drained }
        }
    };
    commit(job, &store, Progress { is_finished: true, ..last }).await
}

/// The report for a copy that is accepted as it is.
fn abandoned(job: &Job<'_>, mut last: Progress) -> Progress {
    let missing = match last.synced_at.and_then(|seconds| Timestamp::from_second(seconds).ok()) {
        Some(time) => format!("changes since {time} may be missing or partly applied"),
        None => "any key may be missing".into(),
    };
    let problem = format!("it was finished without its source (last known: {}), so {missing}", last.describe_lag());
    last.findings.iter_mut().for_each(|finding| finding.severity = Severity::Warning);
    last.findings.push(Finding::warning(job.cache_subject(), problem, "check the applications' data before using it"));
    last
}

/// Afterwards no copier can start, and the cache rejects the writes of those that are running or suspended.
async fn commit(job: &Job<'_>, store: &Store, last: Progress) -> Result<Progress, Halt> {
    loop {
        let state = store.state().await?.ok_or_else(|| job.not_copied())?;
        if let Some(finished) = state.finished {
            store.link.fence(&store.cache, state.writer, LAST_EPOCH).await?;
            return Ok(finished);
        }
        store.replace_state(Some(&state), &State { finished: Some(last.clone()), ..state.clone() }).await?;
    }
}
