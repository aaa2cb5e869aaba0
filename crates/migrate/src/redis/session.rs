//! One epoch of a copier: it takes over the migration, fences its predecessors, and copies until its goal or a failure.

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use lockgate_client::Cache;
use lockgate_wire::display;
use lockgate_wire::proto::ScanCacheOk;
use tokio::time::sleep;

use super::info::{Info, SOURCE};
use super::job::{Halt, Job, find_cache};
use super::mirror::Mirror;
use super::progress::Progress;
use super::store::{POLL_INTERVAL, Request, State, Store};
use super::tracker::Tracker;
use crate::Finding;
use crate::fault::Fault;
use crate::link::open_or_create;
use crate::redis::client::Redis;
use crate::redis::import::target::Target;

pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// How often unchanged progress is printed.
const REMINDER: Duration = Duration::from_secs(30);
/// A lag is shown as outdated once no round has completed for this long.
const LAG_LIFETIME_SECONDS: i64 = 10;

#[derive(Clone, Copy)]
pub(super) enum Goal {
    Copy,
    Follow,
    /// With how long the source must be quiet.
    Drain(Duration),
}

struct Session<'a> {
    job: &'a Job<'a>,
    store: Store,
    /// As this session has written it.
    state: State,
    tracker: Tracker,
    progress: &'a RefCell<Progress>,
}

/// A migration starts only in a cache that never had a key. An empty one may be a finished migration's whose state was
/// deleted, and refilling it would run completed jobs again.
pub(super) fn check_unused(job: &Job<'_>, totals: &[ScanCacheOk], was_written: bool) -> Result<(), Finding> {
    let problem = match totals.iter().map(|partition| partition.total_keys).sum() {
        0 if !was_written => return Ok(()),
        0 => "it is empty but has been in use, so a copy could bring back deleted keys, such as completed jobs".into(),
        keys => format!("it has {}, and no migration in progress", display::count(keys, "key")),
    };
    Err(Finding::error(job.cache_subject(), problem, "to start over, delete the cache, or name a new one with --cache"))
}

/// Eviction counters restart with each leader, so only the setting shows that no key is lost.
pub(super) fn check_eviction(job: &Job<'_>, totals: &[ScanCacheOk]) -> Result<(), Finding> {
    if !totals.iter().flat_map(|partition| &partition.usage).any(|usage| usage.evicts) {
        return Ok(());
    }
    let name = &job.options.cache;
    let remedy = format!("until the migration is finished: lockgate topic alter {name} --set eviction=reject");
    Err(Finding::error(job.cache_subject(), "it may evict copied keys", remedy))
}

fn superseded(cache: &Cache) -> Halt {
    let what = format!("another command has taken over the migration to {}", cache.topic().name);
    Fault::interrupted(what).into()
}

/// Keeps `progress` current, for the report after an interruption.
pub(super) async fn run(job: &Job<'_>, goal: Goal, progress: &RefCell<Progress>) -> Result<Progress, Halt> {
    let found = Store::find(job).await?;
    if let Some(mut finished) = found.as_ref().and_then(|(_, state)| state.finished.clone()) {
        let problem = "its migration is finished, so nothing more was copied";
        finished.findings = vec![Finding::warning(job.cache_subject(), problem, "to start over, delete the cache")];
        return Ok(finished);
    }
    let mut source = job.source().await?;
    let info = Info::read(&mut source).await?;
    info.check_role()?;
    let tracker = Tracker::start(job, &info).await?;
    let (store, state) = take_over(job, found, &info.run_id()).await?;
    *progress.borrow_mut() = Progress { lag: None, findings: Vec::new(), ..store.progress().await? };
    let session = Session { job, store, state, tracker, progress };
    tokio::select! {
        result = session.work(source, goal) => result,
        result = session.stay_in_charge() => result,
        Err(halt) = session.report_progress() => Err(halt),
    }
}

async fn take_over(job: &Job<'_>, found: Option<(Store, State)>, run_id: &str) -> Result<(Store, State), Halt> {
    let (store, old) = match found {
        Some((store, state)) => {
            state.check_source(job, run_id)?;
            (store, Some(state))
        }
        None => {
            let link = job.link().await?;
            let cache = open_or_create(&link.client, job.host, &job.options.cache).await?;
            let totals = link.totals(&cache).await?;
            check_unused(job, &totals, link.was_written(&cache).await?).and(check_eviction(job, &totals))?;
            let store = Store::create(job, cache).await?;
            store.save_progress(&Progress::default()).await?;
            (store, None)
        }
    };
    store.hold_lease(job.id).await?;
    let state = State {
        topic_id: store.cache.topic().id.0,
        run_id: run_id.into(),
        selection: job.selection.clone(),
        writer: old.as_ref().map_or(job.id, |old| old.writer),
        epoch: old.as_ref().map_or(1, |old| old.epoch + 1),
        copier: job.id,
        finished: None,
    };
    if store.replace_state(old.as_ref(), &state).await? { Ok((store, state)) } else { Err(superseded(&store.cache)) }
}

impl Session<'_> {
    async fn work(&self, source: Redis, goal: Goal) -> Result<Progress, Halt> {
        let Store { link, cache, .. } = &self.store;
        let target = Target::over(cache.clone(), link.fence(cache, self.state.writer, self.state.epoch).await?);
        // The cache may have forgotten a later fence while this process was suspended.
        if let Some(finished) = self.check_state().await? {
            return Ok(finished);
        }
        let mut mirror = Mirror::new(self.job, source, target, &self.tracker, self.progress).await?;
        match goal {
            Goal::Copy => {
                // The second round copies what has changed during the scan.
                mirror.sync().await?;
                mirror.sync().await?;
                self.measure().await
            }
            Goal::Follow => self.follow(&mut mirror).await,
            Goal::Drain(quiet_for) => self.drain(&mut mirror, quiet_for).await,
        }
    }

    async fn follow(&self, mirror: &mut Mirror<'_>) -> Result<Progress, Halt> {
        loop {
            mirror.round().await?;
            if let Some(request) = self.store.pending(Request::Sync).await? {
                mirror.sync().await?;
                self.store.respond(Request::Sync, request.version, &self.measure().await?).await?;
            }
            if let Some(request) = self.store.pending(Request::Drain).await? {
                let drained = self.drain(mirror, request.value).await?;
                self.store.respond(Request::Drain, request.version, &drained).await?;
                // Lets `finish` withdraw its request.
                sleep(HEARTBEAT_INTERVAL).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Copies the remainder. Without an error in the result, the cache equals the source.
    async fn drain(&self, mirror: &mut Mirror<'_>, quiet_for: Duration) -> Result<Progress, Halt> {
        // The operator may have raised `max_batch_bytes` for the skipped keys.
        let reopened = find_cache(&self.store.link, &self.job.options.cache).await?;
        if let Some(cache) = reopened.filter(|cache| cache.topic().id.0 == self.state.topic_id) {
            mirror.target.cache = cache;
        }
        mirror.retry_skipped();
        let mut write = mirror.find_write(quiet_for).await?;
        // Keys that are skipped or still written to would differ anyway.
        let mut repaired = Vec::new();
        if write.is_none() && !self.progress.borrow().has_errors() {
            repaired = mirror.repair().await?;
            // A comparison of every key can take much longer than the quiet period.
            write = mirror.find_write_since_sync().await?;
        }
        mirror.sync().await?;
        let mut drained = self.measure().await?;
        drained.findings.extend(repaired);
        drained.findings.extend(write.map(|evidence| {
            let remedy = "stop its writers, including job workers and stream consumers, and try again";
            Finding::error(SOURCE, format!("it is still in use: {evidence}"), remedy)
        }));
        Ok(drained)
    }

    /// The final report, if the migration is finished. Fails if another copier has taken over.
    async fn check_state(&self) -> Result<Option<Progress>, Halt> {
        match self.store.state().await? {
            Some(state) if state.finished.is_some() || state == self.state => Ok(state.finished),
            _ => Err(superseded(&self.store.cache)),
        }
    }

    async fn stay_in_charge(&self) -> Result<Progress, Halt> {
        loop {
            sleep(HEARTBEAT_INTERVAL).await;
            if let Some(finished) = self.check_state().await? {
                return Ok(finished);
            }
            self.store.hold_lease(self.job.id).await?;
        }
    }

    /// Completes the progress with the cache's totals and the tracker's backlog, and saves it.
    async fn measure(&self) -> Result<Progress, Halt> {
        let totals = self.store.link.totals(&self.store.cache).await?;
        self.progress.borrow_mut().set_totals(&totals);
        if let Err(finding) = check_eviction(self.job, &totals) {
            return self.check_state().await?.ok_or(finding.into());
        }
        let mut progress = self.progress.borrow().clone();
        progress.lag = progress.lag.map(|lag| lag + self.tracker.changed().names.len() as u64);
        self.store.save_progress(&progress).await?;
        Ok(progress)
    }

    async fn report_progress(&self) -> Result<Infallible, Halt> {
        let (mut shown, mut shown_at) = (String::new(), Instant::now());
        loop {
            sleep(HEARTBEAT_INTERVAL).await;
            let progress = self.measure().await?;
            let is_old = |synced_at: i64| jiff::Timestamp::now().as_second() - synced_at >= LAG_LIFETIME_SECONDS;
            let known =
                if progress.lag.is_some() && progress.synced_at.is_some_and(is_old) { "last known " } else { "" };
            let line = format!("{}: {}, {known}{}", self.job.cache_subject(), progress.size(), progress.describe_lag());
            if line != shown || shown_at.elapsed() >= REMINDER {
                self.job.host.note(&line);
                (shown, shown_at) = (line, Instant::now());
            }
        }
    }
}
