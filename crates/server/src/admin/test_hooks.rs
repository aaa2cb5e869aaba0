//! Admin routes that let tests wait for a change and trigger background work. They are not a stable interface.
//!
//! They exist only if `LOCKGATE_TEST_HOOKS=on`, and need the admin token unless the port is on loopback without one.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::routing::{get, post};
use serde_json::json;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::json_response;
use crate::inbox::{InboxSender, Message};

const SHARD_TIMEOUT: Duration = Duration::from_secs(10);

type Failure = (StatusCode, &'static str);
const UNAVAILABLE: Failure = (StatusCode::SERVICE_UNAVAILABLE, "a shard is starting, stopped or busy; retry\n");

/// The routes' access to the shards.
#[derive(Clone, Default)]
pub(super) struct TestHooks(Arc<OnceLock<Arc<[InboxSender]>>>);

impl TestHooks {
    pub(super) fn connect(&self, shards: Arc<[InboxSender]>) {
        self.0.get_or_init(|| shards);
    }

    pub(super) fn routes<S: Clone + Send + Sync + 'static>(&self) -> Router<S> {
        if std::env::var_os("LOCKGATE_TEST_HOOKS").is_none_or(|value| value != "on") {
            return Router::new();
        }
        Router::new().route("/test/progress", get(progress)).route("/test/flush", post(flush)).with_state(self.clone())
    }

    fn shards(&self) -> Result<&[InboxSender], Failure> {
        self.0.get().map(|shards| &**shards).ok_or(UNAVAILABLE)
    }
}

fn send(shard: &InboxSender, message: Message) -> Result<(), Failure> {
    shard.try_send(message).map_or(Ok(()), |_| Err(UNAVAILABLE))
}

/// Reports what the shards have applied. Metrics and probes are at least as recent afterwards.
async fn progress(State(hooks): State<TestHooks>) -> Result<impl IntoResponse, Failure> {
    let mut shards = Vec::new();
    for shard in hooks.shards()? {
        let (caller, report) = oneshot::channel();
        send(shard, Message::Report(caller))?;
        shards.push(timeout(SHARD_TIMEOUT, report).await.ok().and_then(Result::ok).ok_or(UNAVAILABLE)?);
    }
    let applied = shards.iter().flat_map(|shard| &shard.applied);
    let body = json!({
        "newest_view": shards.iter().map(|shard| shard.view_version).max(),
        "applied_view": shards.iter().map(|shard| if shard.is_view_open { shard.view_version } else { 0 }).min(),
        "applied": applied.map(|(group, index)| (group.0.to_string(), index.0)).collect::<BTreeMap<_, _>>(),
        "flushing": shards.iter().any(|shard| shard.is_flushing),
    });
    Ok(json_response(StatusCode::OK, body.to_string()))
}

/// Starts a flush of every partition, which later progress reports cover.
async fn flush(State(hooks): State<TestHooks>) -> Result<StatusCode, Failure> {
    hooks.shards()?.iter().try_for_each(|shard| send(shard, Message::Flush))?;
    Ok(StatusCode::ACCEPTED)
}
