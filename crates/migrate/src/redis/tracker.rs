//! Collects the names of changed keys with `CLIENT TRACKING BCAST`, which needs no configuration of the source.
//!
//! A task reads the invalidations continuously, because Redis disconnects a subscriber that falls behind. An
//! invalidation does not name its key's database.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use lockgate_wire::glob;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::info::{IMPORT_INSTEAD, Info, SOURCE};
use super::job::{Halt, Job, Selection};
use super::keys::KeySet;
use crate::Finding;
use crate::fault::Fault;
use crate::redis::import::source::{Command, Reply, Source};

const PING_INTERVAL: Duration = Duration::from_millis(20);

/// The number of completed pings, or why the connection has failed.
type Pings = Result<u64, String>;

pub(super) struct Tracker {
    changed: Arc<Mutex<KeySet>>,
    pings: watch::Receiver<Pings>,
    /// Aborts the reader when it is dropped.
    _reader: JoinSet<()>,
}

fn lock(changed: &Mutex<KeySet>) -> MutexGuard<'_, KeySet> {
    changed.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Tracker {
    /// Starts tracking the server that `info` describes.
    pub(super) async fn start(job: &Job<'_>, info: &Info) -> Result<Self, Halt> {
        let mut source = job.source().await?;
        if Info::read(&mut source).await?.run_id() != info.run_id() {
            return Err(source.failure("two connections reached different servers; give the primary's address").into());
        }
        let id = match set_up(&mut source, vec!["CLIENT".into(), "ID".into()]).await? {
            Reply::Integer(id) => id.to_string(),
            reply => return Err(source.unexpected(&reply).into()),
        };
        let mut track = Vec::from(["CLIENT", "TRACKING", "ON", "BCAST", "REDIRECT"].map(Bytes::from));
        let pattern = job.selection.glob();
        track.extend([id.into(), "PREFIX".into(), pattern.slice(..glob::prefix_length(&pattern))]);
        set_up(&mut source, track).await?;
        set_up(&mut source, vec!["SUBSCRIBE".into(), "__redis__:invalidate".into()]).await?;

        let (changed, (sender, pings), mut reader) = (Arc::default(), watch::channel(Ok(0)), JoinSet::new());
        let (shared, selection) = (Arc::clone(&changed), job.selection.clone());
        reader.spawn(async move {
            let Err(failure) = read(source, &selection, &shared, &sender).await;
            sender.send_modify(|pings| *pings = Err(failure.to_string()));
        });
        Ok(Self { changed, pings, _reader: reader })
    }

    /// Waits for the invalidations of all writes that Redis has acknowledged so far.
    pub(super) async fn barrier(&self) -> Result<(), Fault> {
        let lost = |what: String| Fault::interrupted(what);
        let mut pings = self.pings.clone();
        // The ping in flight may have been sent before those writes.
        let wanted = pings.borrow().clone().map_err(lost)? + 2;
        let reached = pings.wait_for(|pings| !pings.as_ref().is_ok_and(|count| *count < wanted)).await;
        reached.map_err(|error| lost(error.to_string()))?.clone().map(drop).map_err(lost)
    }

    pub(super) fn changed(&self) -> MutexGuard<'_, KeySet> {
        lock(&self.changed)
    }

    pub(super) fn take(&self) -> KeySet {
        std::mem::take(&mut self.changed())
    }
}

async fn set_up(source: &mut Source, command: Command) -> Result<Reply, Halt> {
    match source.call(command).await? {
        Reply::Error(text) if text.starts_with("ERR") || text.starts_with("NOPERM") => {
            let rights = "+client|id +client|tracking +subscribe +ping &__redis__:invalidate";
            let remedy = format!("use Redis 6 or later and a user with {rights}, {IMPORT_INSTEAD}");
            Err(Finding::error(SOURCE, format!("its changes cannot be tracked: {text}"), remedy).into())
        }
        reply @ Reply::Error(_) => Err(source.unexpected(&reply).into()),
        reply => Ok(reply),
    }
}

async fn read(
    mut source: Source,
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
