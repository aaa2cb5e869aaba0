//! The admin thread: probes and metrics over HTTP, reports to a collector, and the process's signals. The one place with an async runtime.
//! Nothing on the hot path waits for it; it reads what shards publish.

mod bounded;
mod following;
pub mod metrics;
mod process;
pub(crate) mod telemetry;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{IpAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::time::timeout;

use self::bounded::Bounded;
use self::telemetry::Telemetry;
use crate::status::{NodeStatus, Phase, WAITS_FOR_PEERS};
use crate::tls::{Certificate, Certificates, LOOK_EVERY};

/// The name of the signal that service managers send.
pub(crate) const SIGTERM: &str = "SIGTERM";

/// How long the node's end may wait for a collector to take the last report.
const LAST_REPORT: Duration = Duration::from_secs(2);

/// Called with a signal's name.
pub(crate) type OnSignal = Box<dyn Fn(&'static str) + Send>;

/// The admin thread.
pub(crate) struct Admin {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl Admin {
    /// Serves on `listener`, and tells SIGINT and SIGTERM if somebody wants to know. Handlers that cannot be installed
    /// are an error: a node that cannot be stopped in order must not start.
    pub(crate) fn start(
        listener: TcpListener,
        status: Arc<NodeStatus>,
        telemetry: Option<Telemetry>,
        on_signal: Option<OnSignal>,
        on_failure: impl FnOnce(io::Error) + Send + 'static,
    ) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let guard = runtime.enter();
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let signals = match on_signal {
            Some(on_signal) => Some((signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?, on_signal)),
            None => None,
        };
        drop(guard);
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new().name("admin".into()).spawn(move || {
            runtime.block_on(async {
                if let Some((mut interrupt, mut terminate, on_signal)) = signals {
                    tokio::spawn(async move {
                        loop {
                            tokio::select! {
                                _ = interrupt.recv() => on_signal("SIGINT"),
                                _ = terminate.recv() => on_signal(SIGTERM),
                            }
                        }
                    });
                }
                let Certificates { clients, nodes } = status.certificates.clone();
                for certificate in clients.into_iter().chain(nodes) {
                    tokio::spawn(watch(certificate));
                }
                let (end, ended) = oneshot::channel();
                let reports = telemetry.map(|to| tokio::spawn(telemetry::report(to, status.clone(), ended)));
                tokio::select! {
                    result = axum::serve(Bounded::new(listener), routes(status)).into_future() => {
                        if let Err(error) = result {
                            on_failure(error);
                        }
                    }
                    _ = stopped => {}
                }
                drop(end);
                if let Some(reports) = reports {
                    drop(timeout(LAST_REPORT, reports).await);
                }
            });
            // Neither the name of a collector that is still looked up nor a certificate that is still read is waited for.
            runtime.shutdown_background();
        })?;
        Ok(Self { stop, thread })
    }

    pub(crate) fn stop(self) {
        if self.stop.send(()).is_err() {
            tracing::debug!("the admin thread had already exited");
        }
        if self.thread.join().is_err() {
            tracing::error!("the admin thread panicked");
        }
    }
}

/// Has a certificate's files looked at, by a thread that may wait for them.
async fn watch(certificate: Arc<Certificate>) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let certificate = Arc::clone(&certificate);
        if let Err(error) = tokio::task::spawn_blocking(move || certificate.look()).await {
            tracing::error!("certificate reloading has stopped: {error}");
            return;
        }
    }
}

fn routes(status: Arc<NodeStatus>) -> Router {
    Router::new()
        .route("/v1/system/live", get(|| async { answer(StatusCode::OK, r#"{"live":true}"#.into()) }))
        .route("/v1/system/ready", get(ready))
        .route("/v1/system/starting", get(starting))
        .route("/v1/events", get(following::events))
        .route("/metrics", get(metrics_text))
        .layer(from_fn(refuse_names))
        .with_state(status)
}

/// Whoever is on this machine asks by address, or for `localhost`. A browser that asks by another name was sent here by the name's
/// owner, whose page would read the answer.
async fn refuse_names(request: Request, next: Next) -> Response {
    let is_here = |host: &HeaderValue| {
        let authority = host.to_str().ok().and_then(|host| host.parse::<Authority>().ok());
        authority.is_some_and(|authority| {
            let name = authority.host().trim_matches(['[', ']']);
            name == "localhost" || name.parse::<IpAddr>().is_ok()
        })
    };
    if request.headers().get(header::HOST).is_none_or(is_here) {
        return next.run(request).await;
    }
    let what = "this port only serves requests whose Host is localhost or an IP address\n";
    (StatusCode::MISDIRECTED_REQUEST, what).into_response()
}

fn answer(code: StatusCode, body: String) -> impl IntoResponse {
    (code, [(header::CONTENT_TYPE, "application/json")], body)
}

/// 200 when clients are served and the node has what it missed, so that the next one may be restarted; else 503 with the reasons. Draining is
/// answered before anything else is asked. What a node that serves cannot do at the moment is named too; that alone takes no readers away from it.
async fn ready(State(status): State<Arc<NodeStatus>>) -> impl IntoResponse {
    let reasons: Vec<String> = match status.phase() {
        Phase::Ready => status.shards.iter().filter_map(|shard| shard.published.load().catching_up.clone()).collect(),
        Phase::Draining => vec!["draining".to_owned()],
        Phase::Starting => missing(&status),
    };
    let code = if reasons.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let impaired: Vec<String> =
        status.shards.iter().flat_map(|shard| shard.published.load().impairments.clone()).collect();
    let body = json!({ "ready": code == StatusCode::OK, "reasons": reasons, "impaired": impaired });
    answer(code, body.to_string())
}

/// What a start still waits for.
fn missing(status: &NodeStatus) -> Vec<String> {
    let awaited = status.awaited_peers();
    if !awaited.is_empty() {
        return std::iter::once(WAITS_FOR_PEERS.to_owned()).chain(awaited).collect();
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

/// 200 once the start is over, however the node is now, or waits for other nodes only; 503 while it still recovers. A start-up probe
/// waits for the 200 and leaves the process alone meanwhile. It must not end who waits for a node that starts later.
async fn starting(State(status): State<Arc<NodeStatus>>) -> impl IntoResponse {
    let is_starting = status.phase() == Phase::Starting && status.awaited_peers().is_empty();
    let recovered = status.shards.iter().filter(|shard| shard.recovered.load(Ordering::Acquire)).count();
    let body = format!(r#"{{"starting":{is_starting},"shards":{},"recovered":{recovered}}}"#, status.shards.len());
    answer(if is_starting { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK }, body)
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
