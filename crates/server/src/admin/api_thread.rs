//! The threads that run the HTTP API's expensive handlers.
//!
//! A handler may compute for long without yielding, as when it parses a large body or lists a large catalog. The
//! connections' threads serve only probes and lightweight requests, so a probe never waits for such a handler.

use std::io;
use std::thread::JoinHandle;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use lockgate_http::{Api, Peer};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

/// Owns the threads, which also end if this is dropped.
pub(super) struct ApiThread {
    pub(super) handle: ApiHandle,
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

/// The API for callers on other threads. Each connection has at most one request there.
#[derive(Clone)]
pub(super) struct ApiHandle {
    api: Api,
    runtime: Handle,
}

impl ApiThread {
    pub(super) fn start(api: Api, threads: usize) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("http-api")
            .enable_all()
            .build()?;
        let handle = ApiHandle { api: api.clone(), runtime: runtime.handle().clone() };
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new().name("http-api".into()).spawn(move || {
            runtime.spawn(api.maintain());
            runtime.block_on(stopped).unwrap_or_default();
            // The lookup of an identity provider's name must not delay the shutdown.
            runtime.shutdown_background();
        })?;
        Ok(Self { handle, stop, thread })
    }

    pub(super) fn stop(self) {
        drop(self.stop);
        if self.thread.join().is_err() {
            tracing::error!("the HTTP API's thread panicked");
        }
    }
}

impl ApiHandle {
    /// The routes of the API and the dashboard.
    pub(super) fn router(&self) -> Router {
        self.offload(self.api.router())
    }

    /// The routes that a client listener serves.
    pub(super) fn data_router(&self) -> Router {
        self.offload(self.api.data_router())
    }

    /// This is a single layer, because each one costs every request several allocations.
    fn offload(&self, routes: Router) -> Router {
        let forward = async |State(handle): State<Self>, request: Request, next: Next| {
            if lockgate_http::is_lightweight(&request) {
                return handle.api.respond(request, next).await;
            }
            handle.run(handle.api.clone().respond(request, next)).await.unwrap_or_else(aborted)
        };
        routes.layer(from_fn_with_state(self.clone(), forward))
    }

    /// See [`Api::check_viewer`].
    pub(super) async fn check_viewer(&self, headers: &HeaderMap, peer: &Peer) -> Result<(), Response> {
        let (api, headers, peer) = (self.api.clone(), headers.clone(), peer.clone());
        self.run(async move { api.check_viewer(&headers, &peer).await }).await.ok_or_else(aborted)?
    }

    /// Runs `work` on the API's thread; `None` if it did not complete. Dropping the future cancels the work, which is
    /// how a long poll ends when its client disconnects.
    pub(super) async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> Option<T> {
        let mut task = JoinSet::new();
        task.spawn_on(work, &self.runtime);
        task.join_next().await?.ok()
    }
}

fn aborted() -> Response {
    (StatusCode::INTERNAL_SERVER_ERROR, "the request was aborted; see the node's log\n").into_response()
}
