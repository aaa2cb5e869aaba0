//! A migration's state, in the companion cache `NAME.migration`, where applications neither see nor flush it.
//!
//! The lease only avoids contention, and tells whether a copier is running. Safety rests on the state's epoch, with
//! which a copier fences its predecessors in the cache itself.

use std::time::{Duration, Instant};

use bytes::Bytes;
use lockgate_client::Cache;
use lockgate_wire::proto::cache_op::Expiry;
use lockgate_wire::proto::{CacheAction, CacheOp, CacheStatus};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::job::{Job, Selection, find_cache};
use super::progress::Progress;
use crate::Finding;
use crate::fault::{Cause, Fault};
use crate::link::Link;
use crate::link::open_or_create;
use crate::redis::import::target::{Target, delete};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the lease and a request outlive their process.
const LIFETIME: Expiry = Expiry::TtlMs(5_000);
/// How long a request waits for a copier that has lost its connection.
const RECONNECT_WAIT: Duration = Duration::from_secs(10);

const STATE: &str = "state";
const PROGRESS: &str = "progress";
const LEASE: &str = "lease";
/// Exists while `copy --follow` runs, also between its sessions, when it has no lease.
const FOLLOWER: &str = "follower";

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct State {
    /// The state of a deleted cache does not apply to a new one of the same name.
    pub(super) topic_id: u64,
    /// Those of all primaries, separated by commas.
    pub(super) run_id: String,
    pub(super) selection: Selection,
    /// The writer id of all copiers.
    pub(super) writer: u64,
    pub(super) epoch: u64,
    /// The process that started the epoch.
    pub(super) copier: u64,
    /// The final report. Once it is set, the state never changes.
    pub(super) finished: Option<Progress>,
}

impl State {
    pub(super) fn check_selection(&self, job: &Job<'_>) -> Result<(), Finding> {
        if self.selection == job.selection {
            return Ok(());
        }
        let problem = format!("it is a copy of {}, not of {}", self.selection.describe(), job.selection.describe());
        Err(Finding::error(job.cache_subject(), problem, "use the same --match and database, or another --cache"))
    }

    pub(super) fn check_source(&self, job: &Job<'_>, run_id: &str) -> Result<(), Finding> {
        if self.run_id == run_id {
            return self.check_selection(job);
        }
        let first_only_in =
            |these: &str, those: &str| these.split(',').find(|id| !those.contains(id)).unwrap_or("absent").to_owned();
        let what = if self.run_id.contains(',') || run_id.contains(',') {
            "a primary of its source has restarted or was replaced, added or removed"
        } else {
            "its source has restarted or was replaced"
        };
        let old = first_only_in(&self.run_id, run_id);
        let new = first_only_in(run_id, &self.run_id);
        let problem = format!("{what}, and may have lost data: the run_id was {old}, and is {new}");
        let remedy = "keep the copy with `lockgate migrate finish --force`, or delete the cache and copy again";
        Err(Finding::error(job.cache_subject(), problem, remedy))
    }
}

/// What another command can ask of the running copier.
#[derive(Clone, Copy)]
pub(super) enum Request {
    /// Copy all changes up to now.
    Sync,
    /// Also check that the source is quiet.
    Drain,
}

impl Request {
    /// The keys of the request and of its response.
    fn keys(self) -> (&'static str, &'static str) {
        match self {
            Self::Sync => ("sync", "sync-response"),
            Self::Drain => ("drain", "drain-response"),
        }
    }
}

/// What a copier's process does.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Presence {
    /// It runs, with or without the lease.
    Following,
    /// It gives up the lease, so that `finish` can take over if it keeps failing.
    Reconnecting,
    Gone,
}

pub(super) struct Versioned<T> {
    pub(super) value: T,
    pub(super) version: u64,
}

pub(super) struct Store {
    pub(super) link: Link,
    /// The migration's target.
    pub(super) cache: Cache,
    companion: Target,
}

pub(super) fn companion_name(cache: &str) -> String {
    format!("{cache}.migration")
}

fn put(key: &'static str, value: &impl Serialize) -> CacheOp {
    CacheOp { value: json!(value).to_string().into(), ..CacheOp::new(CacheAction::Put, key.into()) }
}

/// Makes a write depend on the version of its key, or on its absence.
fn if_unchanged(op: CacheOp, version: Option<u64>) -> CacheOp {
    CacheOp { if_version: version, if_exists: Some(version.is_some()), ..op }
}

impl Store {
    /// The store and the state, if a migration has started.
    pub(super) async fn find(job: &Job<'_>) -> Result<Option<(Self, State)>, Fault> {
        let (link, name) = (job.link().await?, &job.options.cache);
        let Some(cache) = find_cache(&link, name).await? else { return Ok(None) };
        let Some(companion) = find_cache(&link, &companion_name(name)).await? else { return Ok(None) };
        let store = Self { companion: Target::over(companion, link.clone()), link, cache };
        Ok(store.state().await?.map(|state| (store, state)))
    }

    pub(super) async fn create(job: &Job<'_>, cache: Cache) -> Result<Self, Fault> {
        let link = job.link().await?;
        let companion = open_or_create(&link.client, job.host, &companion_name(&job.options.cache)).await?;
        Ok(Self { companion: Target::over(companion, link.clone()), link, cache })
    }

    async fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<Versioned<T>>, Fault> {
        let Some(entry) = self.link.bounded(self.companion.cache.get(key)).await? else { return Ok(None) };
        let value = serde_json::from_slice(&entry.value).map_err(|error| {
            let cache = &self.companion.cache.topic().name;
            Fault::new(Cause::Io, format!("key {key} of {cache} is not a migration's; use another --cache: {error}"))
        })?;
        Ok(Some(Versioned { value, version: entry.version }))
    }

    /// The key's new version, unless a condition has failed. That can also be due to the write's own first attempt.
    async fn write(&self, op: CacheOp) -> Result<Option<u64>, Fault> {
        let result = self.companion.apply(vec![vec![op]]).await?.swap_remove(0);
        Ok((result.status() == CacheStatus::Ok).then_some(result.version))
    }

    fn applies(&self, state: &State) -> bool {
        state.topic_id == self.cache.topic().id.0
    }

    pub(super) async fn state(&self) -> Result<Option<State>, Fault> {
        Ok(self.get(STATE).await?.map(|state| state.value).filter(|state| self.applies(state)))
    }

    /// Compare-and-set. Returns whether the state is `new` afterwards.
    pub(super) async fn replace_state(&self, old: Option<&State>, new: &State) -> Result<bool, Fault> {
        let stored = self.get::<State>(STATE).await?;
        if stored.as_ref().map(|stored| &stored.value).filter(|state| self.applies(state)) == old {
            self.write(if_unchanged(put(STATE, new), stored.map(|stored| stored.version))).await?;
        }
        Ok(self.state().await?.as_ref() == Some(new))
    }

    pub(super) async fn progress(&self) -> Result<Progress, Fault> {
        Ok(self.get(PROGRESS).await?.map(|progress| progress.value).unwrap_or_default())
    }

    pub(super) async fn save_progress(&self, progress: &Progress) -> Result<(), Fault> {
        self.write(put(PROGRESS, progress)).await.map(drop)
    }

    /// Takes or renews the lease. It waits for that of a dead copier to lapse, and fails if a live one renews it.
    pub(super) async fn hold_lease(&self, id: u64) -> Result<(), Fault> {
        let mut first_seen = None;
        loop {
            match self.get::<u64>(LEASE).await? {
                Some(Versioned { value, version }) if value != id => {
                    if *first_seen.get_or_insert(version) != version {
                        let what = format!("another copier is writing to {}", self.cache.topic().name);
                        return Err(Fault::interrupted(what));
                    }
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                lease => {
                    let renewal = CacheOp { expiry: Some(LIFETIME), ..put(LEASE, &id) };
                    if self.write(if_unchanged(renewal, lease.map(|lease| lease.version))).await?.is_some() {
                        return Ok(());
                    }
                }
            }
        }
    }

    async fn release(&self, key: &'static str, id: u64) -> Result<(), Fault> {
        if let Some(held) = self.get::<u64>(key).await?.filter(|held| held.value == id) {
            self.write(if_unchanged(delete(&key.into()), Some(held.version))).await?;
        }
        Ok(())
    }

    /// Tells other commands what this process does.
    pub(super) async fn announce(&self, id: u64, presence: Presence) -> Result<(), Fault> {
        if presence == Presence::Gone {
            self.release(FOLLOWER, id).await?;
        } else {
            self.write(CacheOp { expiry: Some(LIFETIME), ..put(FOLLOWER, &id) }).await?;
        }
        if presence == Presence::Following { Ok(()) } else { self.release(LEASE, id).await }
    }

    pub(super) async fn has_follower(&self) -> Result<bool, Fault> {
        Ok(self.get::<u64>(FOLLOWER).await?.is_some())
    }

    /// Whether a copier has the lease. The wait for one that reconnects is subtracted from `budget`.
    async fn await_copier(&self, job: &Job<'_>, budget: &mut Duration) -> Result<bool, Fault> {
        while self.get::<u64>(LEASE).await?.is_none() {
            let started = Instant::now();
            if budget.is_zero() || !self.has_follower().await? {
                return Ok(false);
            }
            if *budget == RECONNECT_WAIT {
                job.host.note("waiting for the copier to reconnect");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            *budget = budget.saturating_sub(started.elapsed());
        }
        Ok(true)
    }

    /// Waits for the copier's response. `None`: no copier is running, or it cannot reconnect.
    pub(super) async fn ask(
        &self,
        job: &Job<'_>,
        request: Request,
        quiet_for: Duration,
    ) -> Result<Option<Progress>, Fault> {
        let ((key, response_key), mut first_version, mut response) = (request.keys(), None, None);
        let mut is_scanning = false;
        let mut budget = RECONNECT_WAIT;
        while response.is_none() && self.await_copier(job, &mut budget).await? {
            let version = self.write(CacheOp { expiry: Some(LIFETIME), ..put(key, &quiet_for) }).await?;
            first_version = first_version.or(version);
            tokio::time::sleep(POLL_INTERVAL).await;
            let latest = self.get::<(u64, Progress)>(response_key).await?.map(|latest| latest.value);
            response = latest.filter(|(served, _)| Some(*served) >= first_version).map(|(_, progress)| progress);
            if !is_scanning && self.progress().await?.lag.is_none() {
                is_scanning = true;
                job.host.note("waiting for the copier to complete its scan");
            }
        }
        if first_version.is_some() {
            self.write(delete(&Bytes::from(key))).await?;
        }
        Ok(response)
    }

    /// A request whose sender is still waiting, with how long the source must be quiet.
    pub(super) async fn pending(&self, request: Request) -> Result<Option<Versioned<Duration>>, Fault> {
        self.get(request.keys().0).await
    }

    pub(super) async fn respond(&self, request: Request, version: u64, progress: &Progress) -> Result<(), Fault> {
        self.write(put(request.keys().1, &(version, progress))).await.map(drop)
    }
}
