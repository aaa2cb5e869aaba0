//! The admin thread: the admin port's connections, probes and metrics, telemetry export, and signal handling. It only
//! reads the state that shards publish, so the hot path never waits for it.

pub(crate) mod access;
mod api_node;
mod api_thread;
mod bounded;
mod client_port;
mod event_stream;
pub mod metrics;
mod process;
mod sampler;
mod telemetry;
mod test_hooks;
#[cfg(test)]
mod tests;

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::middleware::from_fn_with_state;
use axum::response::IntoResponse;
use axum::routing::get;
use axum::serve::ListenerExt;
use axum::{Extension, Router};
use lockgate_http::{Api, Peer};
use lockgate_wire::{HostPort, NodeId};
use rustix::process::{Resource, getrlimit};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::time::timeout;

use self::access::{Access, ShowDetails};
use self::api_node::ApiNode;
use self::api_thread::{ApiHandle, ApiThread};
use self::bounded::{Bounded, MIN_CONNECTIONS};
use self::client_port::ClientPort;
pub(crate) use self::process::resident_bytes;
use self::sampler::Sampler;
use self::test_hooks::TestHooks;
use crate::accept::Admission;
use crate::config::{Config, Telemetry};
use crate::error::ServerError;
use crate::inbox::InboxSender;
use crate::net::http::HttpServer;
use crate::status::{NodeStatus, Phase};
use crate::tls::{Certificate, Certificates, RELOAD_INTERVAL};

/// The name of the signal that service managers send.
pub(crate) const SIGTERM: &str = "SIGTERM";

const SIGHUP_IGNORED: &str = "SIGHUP ignored: certificates reload automatically; send SIGTERM or SIGINT to shut down";

const LIVE_PATH: &str = "/v1/system/live";
const READY_PATH: &str = "/v1/system/ready";
const STARTING_PATH: &str = "/v1/system/starting";
const EVENTS_PATH: &str = "/v1/events";
const METRICS_PATH: &str = "/metrics";

/// How long shutdown waits for the collector to accept the final export.
const FINAL_EXPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the admin port may take to send its last responses after the shards have stopped.
const FINAL_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Connections get one thread per shard, up to this number.
const MAX_THREADS: usize = 32;
/// Expensive handlers get a thread for this many of those.
const THREADS_PER_API_THREAD: usize = 4;

/// Called with a signal's name.
pub(crate) type OnSignal = Box<dyn Fn(&'static str) + Send>;

/// The admin thread's part of the configuration.
pub(crate) struct AdminSettings {
    node: NodeId,
    telemetry: Option<Telemetry>,
    trusted_providers: Vec<HostPort>,
    schema_registry: Option<lockgate_http::SchemaRegistry>,
    max_connections: usize,
    /// The threads that serve connections.
    threads: usize,
}

impl AdminSettings {
    pub(crate) fn load(config: &Config) -> Result<Self, ServerError> {
        let schema_registry = config.schema_registry.as_ref().map(|registry| registry.open()).transpose();
        Ok(Self {
            node: config.node,
            telemetry: config.telemetry.clone(),
            trusted_providers: config.oidc_trusted_hosts.clone(),
            schema_registry: schema_registry.map_err(ServerError::SchemaRegistry)?,
            max_connections: Self::max_connections(config),
            threads: usize::from(config.shards).min(MAX_THREADS),
        })
    }

    pub(crate) fn max_connections(config: &Config) -> usize {
        let share = getrlimit(Resource::Nofile).current.map_or(usize::MAX, |all| (all / 8) as usize);
        config.admin_max_connections.min(share).max(MIN_CONNECTIONS)
    }
}

/// The admin thread.
pub(crate) struct Admin {
    node: Arc<ApiNode>,
    runtime: tokio::runtime::Handle,
    api_thread: ApiThread,
    hooks: TestHooks,
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl Admin {
    /// Serves on `listener`, and passes SIGINT and SIGTERM to `on_signal`, if given. Failing to install the handlers is
    /// an error: a node that cannot shut down gracefully must not start.
    pub(crate) fn start(
        listener: TcpListener,
        status: Arc<NodeStatus>,
        access: Access,
        AdminSettings { node: id, telemetry, trusted_providers, schema_registry, max_connections, threads }: AdminSettings,
        on_signal: Option<OnSignal>,
        on_failure: impl FnOnce(io::Error) + Send + 'static,
    ) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("http")
            .on_thread_start(crate::cpus::policy::avoid_preempting)
            .enable_all()
            .build()?;
        let guard = runtime.enter();
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let signals = match on_signal {
            Some(on_signal) => {
                let [interrupt, terminate, hangup] =
                    [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()].map(signal);
                Some((interrupt?, terminate?, hangup?, on_signal))
            }
            None => None,
        };
        drop(guard);
        let (stop, stopped) = oneshot::channel();
        let (node, is_local) = (Arc::new(ApiNode::new(status.clone())), matches!(access, Access::Local));
        let version = crate::version::get();
        let settings = lockgate_http::Settings { node: id, version, is_local, trusted_providers, schema_registry };
        let api = Api::new(node.clone(), settings);
        let api_thread = ApiThread::start(api, threads.div_ceil(THREADS_PER_API_THREAD))?;
        let (api, handle) = (api_thread.handle.clone(), runtime.handle().clone());
        let hooks = TestHooks::default();
        let routes = routes(status.clone(), access, api, &hooks);
        let thread = std::thread::Builder::new().name("admin".into()).spawn(move || {
            runtime.block_on(async {
                if let Some((mut interrupt, mut terminate, mut hangup, on_signal)) = signals {
                    tokio::spawn(async move {
                        loop {
                            tokio::select! {
                                _ = interrupt.recv() => on_signal("SIGINT"),
                                _ = terminate.recv() => on_signal(SIGTERM),
                                // Not a shutdown: log rotation and reload hooks send it, and `nohup` expects it ignored.
                                _ = hangup.recv() => tracing::info!("{SIGHUP_IGNORED}"),
                            }
                        }
                    });
                }
                let Certificates { clients, nodes, admin } = status.certificates.clone();
                // Only a tapped listener gives handlers its own address type as `ConnectInfo`.
                let listener = Bounded::new(listener, admin.clone(), max_connections).tap_io(|_| {});
                for certificate in clients.into_iter().chain(nodes).chain(admin) {
                    tokio::spawn(watch(certificate));
                }
                let (end, ended) = oneshot::channel();
                let reports = telemetry.map(|to| tokio::spawn(telemetry::report(to, status.clone(), ended)));
                let service = routes.into_make_service_with_connect_info::<Peer>();
                let (close, closed) = oneshot::channel::<()>();
                let server = axum::serve(listener, service).with_graceful_shutdown(async { drop(closed.await) });
                let mut server = std::pin::pin!(server.into_future());
                tokio::select! {
                    result = &mut server => {
                        if let Err(error) = result {
                            on_failure(error);
                        }
                    }
                    _ = stopped => {
                        drop(close);
                        if timeout(FINAL_RESPONSE_TIMEOUT, server).await.is_err() {
                            tracing::warn!("closing the admin port connections that are still busy");
                        }
                    }
                }
                drop(end);
                if let Some(reports) = reports {
                    drop(timeout(FINAL_EXPORT_TIMEOUT, reports).await);
                }
            });
            // Do not wait for a pending DNS lookup of the collector, or for a blocked certificate read.
            runtime.shutdown_background();
        })?;
        Ok(Self { node, runtime: handle, api_thread, hooks, stop, thread })
    }

    /// Lets the HTTP API reach the shards.
    pub(crate) fn open_api(&self, admission: Arc<Admission>, ports: Vec<u16>) {
        self.node.ports.get_or_init(|| ports);
        self.node.admission.get_or_init(|| admission);
    }

    /// Has the shards take samples until the admin thread stops.
    pub(crate) fn start_sampling(&self, config: &Config, status: Arc<NodeStatus>, shards: Arc<[InboxSender]>) {
        self.hooks.connect(shards.clone());
        self.runtime.spawn(Sampler::of(config).run(status, shards));
    }

    /// The server for the client listeners' HTTP connections, which do not count against the admin port's limit.
    /// `is_local`: all those listeners bind loopback.
    pub(crate) fn client_port(&self, is_local: bool) -> Arc<dyn HttpServer> {
        Arc::new(ClientPort { runtime: self.runtime.clone(), routes: self.api_thread.handle.data_router(), is_local })
    }

    pub(crate) fn stop(self) {
        if self.stop.send(()).is_err() {
            tracing::debug!("the admin thread had already exited");
        }
        if self.thread.join().is_err() {
            tracing::error!("the admin thread panicked");
        }
        self.api_thread.stop();
    }
}

/// Polls a certificate's files for changes, on a thread that may block.
async fn watch(certificate: Arc<Certificate>) {
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let certificate = Arc::clone(&certificate);
        if let Err(error) = tokio::task::spawn_blocking(move || certificate.reload_if_changed()).await {
            tracing::error!("certificate reloading has stopped: {error}");
            return;
        }
    }
}

fn routes(status: Arc<NodeStatus>, access: Access, api: ApiHandle, hooks: &TestHooks) -> Router {
    Router::new()
        .route(LIVE_PATH, get(|| async { json_response(StatusCode::OK, r#"{"live":true}"#.into()) }))
        .route(READY_PATH, get(ready))
        .route(STARTING_PATH, get(starting))
        .route(EVENTS_PATH, get(event_stream::events))
        .route(METRICS_PATH, get(metrics_text))
        .merge(hooks.routes())
        .route_layer(from_fn_with_state((access, api.clone()), access::enforce))
        .with_state(status)
        .merge(api.router())
}

fn json_response(code: StatusCode, body: String) -> impl IntoResponse {
    (code, [(header::CONTENT_TYPE, "application/json")], body)
}

/// The readiness probe. Returns 200 once the node serves clients and has caught up, so that a rolling restart may
/// proceed to the next node; otherwise 503 with the reasons. Draining takes precedence over every other reason.
/// Impairments are listed too, but do not make the node unready, since it can still serve readers.
async fn ready(
    State(status): State<Arc<NodeStatus>>,
    Extension(ShowDetails(details)): Extension<ShowDetails>,
) -> impl IntoResponse {
    let reasons: Vec<String> = match status.phase() {
        Phase::Ready => {
            let catching_up = status.shards.iter().filter_map(|shard| shard.published.load().catching_up.clone());
            status.certificates.unreadiness().chain(catching_up).chain(status.unreadiness()).collect()
        }
        Phase::Draining => vec!["draining".to_owned()],
        Phase::Starting => startup_steps(&status),
    };
    let code = if reasons.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    if !details {
        return json_response(code, json!({ "ready": code == StatusCode::OK }).to_string());
    }
    let impaired: Vec<String> =
        status.shards.iter().flat_map(|shard| shard.published.load().impairments.clone()).collect();
    let body = json!({ "ready": code == StatusCode::OK, "reasons": reasons, "impaired": impaired });
    json_response(code, body.to_string())
}

/// Describes the remaining startup steps.
fn startup_steps(status: &NodeStatus) -> Vec<String> {
    let awaited = status.awaited_peers();
    if !awaited.is_empty() {
        return std::iter::once(status.wait_reason().to_owned()).chain(awaited).collect();
    }
    let open = status.shards.iter().enumerate().filter_map(|(number, shard)| {
        match (shard.recovered.load(Ordering::Acquire), shard.ready.load(Ordering::Acquire)) {
            (false, _) => Some(format!("shard {number} is recovering")),
            (true, false) => Some(format!("shard {number} is opening its partitions")),
            (true, true) => None,
        }
    });
    let open: Vec<String> = open.collect();
    if open.is_empty() { vec!["the listener is about to open".into()] } else { open }
}

/// The startup probe. Returns 503 during recovery, and 200 once startup has finished or only waits for other nodes,
/// regardless of the node's current health. A startup probe must not kill a node that waits for a peer which starts
/// later.
async fn starting(
    State(status): State<Arc<NodeStatus>>,
    Extension(ShowDetails(details)): Extension<ShowDetails>,
) -> impl IntoResponse {
    let is_starting = status.phase() == Phase::Starting && status.awaited_peers().is_empty();
    let recovered = status.shards.iter().filter(|shard| shard.recovered.load(Ordering::Acquire)).count();
    let body = match details {
        true => format!(r#"{{"starting":{is_starting},"shards":{},"recovered":{recovered}}}"#, status.shards.len()),
        false => format!(r#"{{"starting":{is_starting}}}"#),
    };
    json_response(if is_starting { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK }, body)
}

async fn metrics_text(State(status): State<Arc<NodeStatus>>) -> impl IntoResponse {
    match metrics::render(&status) {
        Ok(text) => {
            let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
            (StatusCode::OK, [(header::CONTENT_TYPE, kind)], text)
        }
        Err(error) => (
            StatusCode::INTERNAL_SERVER_ERROR,
            [(header::CONTENT_TYPE, "text/plain")],
            format!("metrics could not be written: {error}"),
        ),
    }
}
