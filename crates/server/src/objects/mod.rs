//! Object storage: executes the engine's store requests on threads of its own, and encrypts every object.
//!
//! Only a node with a backup key has these threads. Every request gets exactly one outcome in its shard's inbox, unless
//! the node stops first.

mod cloud;
mod failures;
mod key;
mod store;
mod stores;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use lockgate_engine::ObjectToken;
use lockgate_engine::object_store::{Failure, Operation, Outcome, Request};
use tokio::runtime::{Builder, Runtime};

use self::failures::{misconfigured, unavailable};
pub(crate) use self::key::BackupKey;
pub use self::key::create_backup_key;
use self::stores::Stores;
use crate::config::Config;
use crate::inbox::{InboxSender, Message};

/// These threads encrypt and run the HTTP clients.
const WORKERS_MIN: usize = 2;
const WORKERS_MAX: usize = 4;
/// Threads for a directory's files and for name resolution, started on demand.
const BLOCKING_THREADS_MAX: usize = 32;
/// The part of a request's timeout that is left for delivering its outcome.
const DELIVERY_MS: u64 = 2_000;
/// The pause while a shard's inbox is full.
const DELIVERY_RETRY: Duration = Duration::from_millis(1);

/// The node's executor, shared by its shards. Dropping it abandons the requests in flight, and waits for nothing.
pub(crate) struct Objects {
    /// Present until the drop.
    runtime: Option<Runtime>,
    stores: Arc<Stores>,
}

impl Objects {
    /// Starts the threads. A store is opened by its first request.
    pub(crate) fn start(config: &Config, key: BackupKey) -> io::Result<Self> {
        tracing::info!("backup keys: {}; the first encrypts new objects", key.fingerprints());
        let placement = config.placement.clone();
        let runtime = Builder::new_multi_thread()
            .worker_threads(usize::from(config.shards).clamp(WORKERS_MIN, WORKERS_MAX))
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .thread_name("object-store")
            .on_thread_start(move || placement.pin_helper())
            .enable_all()
            .build()?;
        Ok(Self { runtime: Some(runtime), stores: Arc::new(Stores::new(config.object_store.clone(), key)) })
    }

    /// Never blocks. The engine bounds the number of requests in flight.
    pub(crate) fn submit(&self, token: ObjectToken, request: Request, inbox: InboxSender) {
        let Some(runtime) = &self.runtime else { return };
        let stores = self.stores.clone();
        drop(runtime.spawn(async move {
            let outcome = supervise(stores, request).await;
            let mut message = Message::ObjectDone { token, outcome };
            while let Some(undelivered) = inbox.try_send(message) {
                message = undelivered;
                tokio::time::sleep(DELIVERY_RETRY).await;
            }
        }));
    }
}

impl Drop for Objects {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// The failure of every request on a node without a key.
pub(crate) fn no_key() -> Failure {
    misconfigured(
        "object_store.key_file is not set; on every node, set it to the key from `lockgate backup key`, set \
         object_store.url to write backups, and restart",
    )
}

/// Runs a request as a task of its own, so that it has an outcome even if it hangs or the library panics.
async fn supervise(stores: Arc<Stores>, request: Request) -> Outcome {
    let action = match &request.operation {
        Operation::Put { key, .. } | Operation::PutPack { key, .. } => format!("write object {key}"),
        Operation::Get { key } => format!("read object {key}"),
        Operation::List { directory, .. } => format!("list {directory}/"),
        Operation::Delete { .. } => "delete objects".to_owned(),
    };
    let limit = Duration::from_millis(request.operation.timeout_ms() - DELIVERY_MS);
    let mut task = tokio::spawn(async move { stores.execute(request).await });
    let ended = tokio::time::timeout(limit, &mut task).await;
    task.abort();
    match ended {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(_)) => Err(unavailable(format!("cannot {action}: the store's client failed; see the broker's log"))),
        Err(_) => Err(unavailable(format!(
            "cannot {action}: no result within {} s; check the store's load and the network",
            limit.as_secs()
        ))),
    }
}
