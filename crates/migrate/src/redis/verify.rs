//! `migrate verify`: compares every key of either side. A key that changes meanwhile counts as lag.

use std::time::Duration;

use bytes::Bytes;
use lockgate_client::KeyCursor;
use lockgate_wire::display;

use super::compare::{Comparison, Difference, Scope};
use super::info::{Info, SOURCE};
use super::job::{Halt, Job, find_cache};
use super::keys::{KeyErrors, SourceScan, TargetPage, split_existing};
use super::losses::Losses;
use super::progress::Progress;
use super::store::{Request, Store};
use super::tracker::Tracker;
use crate::Finding;
use crate::redis::client::Redis;
use crate::redis::import::target::Target;

struct Verifier {
    source: Redis,
    target: Target,
    tracker: Tracker,
    /// As of the start.
    info: Info,
    errors: KeyErrors,
    remedy: &'static str,
    lag: u64,
}

pub(super) async fn run(job: &Job<'_>) -> Result<Progress, Halt> {
    let (mut source, link, selection) = (job.source().await?, job.link().await?, &job.selection);
    let info = Info::read(&mut source).await?;
    info.check_role()?;
    let cache = find_cache(&link, &job.options.cache).await?.ok_or_else(|| job.not_copied())?;
    let tracker = Tracker::start(job, &info).await?;
    let mut remedy = "keep applications off the cache, stop any running copier, and run `lockgate migrate copy` again";
    match Store::find(job).await? {
        Some((_, state)) if state.finished.is_some() => {
            remedy = "the migration is finished, so check which applications have written to either side since";
        }
        Some((store, state)) => {
            state.check_source(job, &info.run_id())?;
            // The copier applies the earlier changes, and the tracker sees the later ones.
            if store.ask(job, Request::Sync, Duration::ZERO).await?.is_none() && store.has_follower().await? {
                let problem = "its copier is still reconnecting, so nothing was compared";
                let remedy = "resolve the error that `migrate copy --follow` shows, or stop it, and try again";
                return Err(Finding::error(job.cache_subject(), problem, remedy).into());
            }
        }
        None => remedy = "no migration is in progress; repeat the import or export, or copy to a new cache",
    }

    let mut scan = SourceScan::new(info.databases(selection), selection);
    let target = Target::over(cache.clone(), link.clone());
    let mut verifier = Verifier { source, target, tracker, info, errors: KeyErrors::default(), remedy, lag: 0 };
    while let Some((database, names)) = scan.next(&mut verifier.source).await? {
        verifier.compare(database, &names).await?;
    }
    let mut next = Some(KeyCursor::default());
    while let Some(cursor) = next {
        let page = TargetPage::read(&link, &cache, cursor, selection).await?;
        next = page.next;
        for (database, names) in page.selected {
            let (_, absent) = split_existing(&mut verifier.source, database, &names).await?;
            verifier.compare(database, &absent).await?;
        }
    }

    Info::read(&mut verifier.source).await?.check_role()?;
    let losses = Losses::find(&mut verifier.source, &verifier.info, selection).await?;
    let mut findings = [losses.findings(&verifier.info, selection), verifier.errors.findings()].concat();
    if verifier.lag > 0 {
        let problem = format!("{} changed meanwhile, and could not be compared", display::count(verifier.lag, "key"));
        findings.push(Finding::warning(SOURCE, problem, "for a complete comparison, stop the writers"));
    }
    let mut progress = Progress { lag: Some(verifier.lag), findings, ..Progress::default() };
    progress.set_totals(&link.totals(&cache).await?);
    Ok(progress)
}

impl Verifier {
    async fn compare(&mut self, database: u32, names: &[Bytes]) -> Result<(), Halt> {
        for name in names {
            if let Some(skip) = self.target.refusal(database, name) {
                self.errors.skip(database, name, &skip);
            }
        }
        let comparison = Comparison { source: &mut self.source, target: &self.target, database };
        let differences = comparison.run(names, Scope::Everything).await?;
        if differences.is_empty() {
            return Ok(());
        }
        let info = Info::read(&mut self.source).await?;
        self.tracker.barrier().await?;
        let (changed, groups_changed) = (self.tracker.changed(), info.may_have_changed_groups(&self.info));
        if changed.is_incomplete || info.may_have_changed_any_key(&self.info) {
            let problem = "too many of its keys have changed during the comparison";
            return Err(Finding::error(SOURCE, problem, "try again with fewer writers").into());
        }
        for (name, difference) in differences {
            if changed.names.contains(&name) || (difference == Difference::Groups && groups_changed) {
                self.lag += 1;
            } else {
                self.errors.add(database, &name, difference.describe(), self.remedy);
            }
        }
        Ok(())
    }
}
