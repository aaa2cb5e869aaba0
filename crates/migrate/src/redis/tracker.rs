//! Collects the names of changed keys with `CLIENT TRACKING BCAST`, which needs no configuration of the source.
//!
//! A task per primary reads the invalidations continuously, because Redis disconnects a subscriber that falls behind. An
//! invalidation does not name its key's database.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::try_join_all;
use lockgate_wire::glob;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::info::{IMPORT_INSTEAD, Info, SOURCE};
use super::job::{Halt, Job, Selection};
use super::keys::KeySet;
use crate::Finding;
use crate::fault::Fault;
use crate::redis::client::{Code, Command, Connection, Reply, command};

const PING_INTERVAL: Duration = Duration::from_millis(20);

/// The number of completed pings, or why the connection has failed.
type Pings = Result<u64, Fault>;

#[derive(Default)]
pub(super) struct Tracker {
    changed: Arc<Mutex<KeySet>>,
    /// Of each primary.
    pings: Vec<watch::Receiver<Pings>>,
    /// Aborts the readers when it is dropped.
    readers: JoinSet<()>,
}

fn lock(changed: &Mutex<KeySet>) -> MutexGuard<'_, KeySet> {
    changed.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Tracker {
    /// Starts tracking the primaries that `info` describes.
    pub(super) async fn start(job: &Job<'_>, info: &Info) -> Result<Self, Halt> {
        let mut source = job.source().await?;
        if Info::read(&mut source).await?.run_id() != info.run_id() {
            return Err(source.failure("two connections reached different servers; give the primary's address").into());
        }
        let mut tracker = Self::default();
        for mut primary in source.primaries {
            subscribe(&mut primary, &job.selection).await?;
            let (sender, pings) = watch::channel(Ok(0));
            let changed = Arc::clone(&tracker.changed);
            let selection = job.selection.clone();
            tracker.pings.push(pings);
            tracker.readers.spawn(async move {
                let Err(failure) = read(primary, &selection, &changed, &sender).await;
                sender.send_modify(|pings| *pings = Err(failure));
            });
        }
        Ok(tracker)
    }

    /// Waits for the invalidations of all writes that Redis has acknowledged so far.
    pub(super) async fn barrier(&self) -> Result<(), Fault> {
        try_join_all(self.pings.iter().cloned().map(await_next_ping)).await.map(drop)
    }

    pub(super) fn changed(&self) -> MutexGuard<'_, KeySet> {
        lock(&self.changed)
    }

    pub(super) fn take(&self) -> KeySet {
        std::mem::take(&mut self.changed())
    }
}

async fn await_next_ping(mut pings: watch::Receiver<Pings>) -> Pings {
    // The ping in flight may have been sent before the caller's writes.
    let wanted = pings.borrow().clone()? + 2;
    let reached = pings.wait_for(|pings| !pings.as_ref().is_ok_and(|count| *count < wanted)).await;
    reached.map_err(|error| Fault::interrupted(error.to_string()))?.clone()
}

async fn subscribe(primary: &mut Connection, selection: &Selection) -> Result<(), Halt> {
    let id = match set_up(primary, command("CLIENT ID")).await? {
        Reply::Integer(id) => id.to_string(),
        reply => return Err(primary.unexpected(&reply).into()),
    };
    let mut track = command("CLIENT TRACKING ON BCAST REDIRECT");
    let pattern = selection.glob();
    track.extend([id.into(), "PREFIX".into(), pattern.slice(..glob::prefix_length(&pattern))]);
    set_up(primary, track).await?;
    set_up(primary, command("SUBSCRIBE __redis__:invalidate")).await.map(drop)
}

async fn set_up(source: &mut Connection, command: Command) -> Result<Reply, Halt> {
    match source.call(command).await? {
        Reply::Error(Code::Generic | Code::CommandDenied, text) => {
            let rights = "+client|id +client|tracking +subscribe +ping &__redis__:invalidate";
            let remedy = format!("use Redis 6 or later and a user with {rights}, {IMPORT_INSTEAD}");
            Err(Finding::error(SOURCE, format!("its changes cannot be tracked: {text}"), remedy).into())
        }
        reply @ Reply::Error(..) => Err(source.unexpected(&reply).into()),
        reply => Ok(reply),
    }
}

async fn read(
    mut source: Connection,
    selection: &Selection,
    changed: &Mutex<KeySet>,
    pings: &watch::Sender<Pings>,
) -> Result<Infallible, Fault> {
    loop {
        let mut reply = source.call(vec!["PING".into()]).await?;
        while let [_, _, keys] = reply.list() {
            note(keys, selection, &mut lock(changed));
            reply = source.receive().await?;
        }
        if reply.list().is_empty() {
            return Err(source.unexpected(&reply));
        }
        pings.send_modify(|pings| pings.iter_mut().for_each(|count| *count += 1));
        tokio::time::sleep(PING_INTERVAL).await;
    }
}

fn note(keys: &Reply, selection: &Selection, changed: &mut KeySet) {
    // A null stands for FLUSHDB or FLUSHALL.
    changed.is_incomplete |= *keys == Reply::Null;
    for key in keys.list() {
        match key.text() {
            Some(name) if selection.has_name(&name) => changed.insert(name),
            Some(_) => {}
            None => changed.is_incomplete = true,
        }
    }
}
