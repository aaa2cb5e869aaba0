//! The HTTP API, the token exchange and the dashboard.
//!
//! A handler translates between JSON and the native protocol's typed requests, and sends those over an in-process
//! session that carries the caller's credentials. The engine therefore makes every access decision, and forwards
//! requests for partitions that other nodes lead.

#[macro_use]
mod json;

mod body_memory;
mod counts;
mod dashboard;
mod data_routes;
mod error;
mod exchange_publish;
mod extract;
mod history;
mod leaders;
pub mod management;
mod names;
mod openapi;
pub mod outbound;
mod publisher;
mod response_memory;
mod routes;
mod session;
mod staleness;
pub mod token;

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{SystemTime, UNIX_EPOCH};

use axum::Router;
use axum::body::HttpBody;
use axum::extract::Request;
use axum::http::{HeaderMap, Method, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use lockgate_catalog::ClusterView;
use lockgate_wire::{ErrorKind, HostPort, NodeId, proto};
use tokio::sync::{Semaphore, watch};

pub use extract::close_after_unread_body;
pub use lockgate_client::{LocalConnection, Transport};

pub use crate::body_memory::Reserve;
pub use crate::history::History;
pub use crate::names::stored_grants;
pub use crate::routes::decoding::SchemaRegistry;
pub use crate::session::is_local_host;

use crate::error::{ApiError, Unavailable};
use crate::session::Pool;
use crate::token::code_flow::CodeFlow;
use crate::token::provider_keys::ProviderKeys;

/// The memory of the request bodies that are held at once, including their parsed items.
const BODY_BYTES_IN_FLIGHT: usize = 256 << 20;
/// See [`is_lightweight`].
const LIGHTWEIGHT_BODY_BYTES: u64 = 16 << 10;

/// What the API needs of the node that serves it.
pub trait Node: Send + Sync + 'static {
    /// Opens a session for typed requests. It may block briefly.
    fn open_session(&self, client: SessionClient) -> io::Result<Box<dyn LocalConnection>>;

    /// The catalog's versions as this node has received them.
    fn history(&self) -> &History;

    /// Becomes true when the node starts to shut down.
    fn draining(&self) -> watch::Receiver<bool>;

    /// Whether its readiness probe succeeds.
    fn is_ready(&self) -> bool;

    /// The bound admin and client ports.
    fn ports(&self) -> Vec<u16>;

    /// An empty reservation for a request's body.
    fn request_memory(&self) -> Reserve;

    /// A new response's share of the memory for unread responses.
    fn response_allowance(&self) -> usize;

    /// Charges a response to that memory until it is sent. Also returns whether it fits.
    fn hold_response(&self, body: bytes::Bytes) -> (bytes::Bytes, bool);
}

/// The API's part of a node's configuration.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The serving node.
    pub node: NodeId,
    /// Its version and build id.
    pub version: &'static str,
    /// Whether the admin port is local, so that requests without credentials may reach the engine.
    pub is_local: bool,
    /// Identity providers that may be reached at private addresses or without TLS.
    pub trusted_providers: Vec<HostPort>,
    /// The registry through which records are decoded on request.
    pub schema_registry: Option<SchemaRegistry>,
}

/// The connection of a request. The server provides it as `ConnectInfo`.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The client's address.
    pub address: SocketAddr,
    /// Where it has connected.
    pub port: Port,
    /// Set once a request on this connection has presented valid credentials or, on a client listener, needed none.
    pub is_authenticated: Arc<AtomicBool>,
}

/// The kind of port that has accepted a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Port {
    /// The admin port.
    Admin,
    /// A client listener.
    Client {
        /// Whether all client listeners are local, so that requests without credentials may reach the engine.
        is_local: bool,
        /// The names in the client's verified certificate.
        certificate: Option<Arc<[String]>>,
        /// The listener's name.
        listener: Arc<str>,
    },
}

/// The HTTP client on whose behalf a session is opened.
#[derive(Debug)]
pub struct SessionClient {
    /// Its address.
    pub address: SocketAddr,
    /// The names in its verified certificate.
    pub certificate: Option<Arc<[String]>>,
    /// Its listener; `None` for the admin port.
    pub listener: Option<Arc<str>>,
}

/// The state that all handlers share.
#[derive(Clone)]
pub struct Api(Arc<Shared>);

struct Shared {
    node: Arc<dyn Node>,
    settings: Settings,
    sessions: Pool,
    provider_keys: ProviderKeys,
    code_flow: CodeFlow,
    body_bytes: Arc<Semaphore>,
}

impl Api {
    /// Creates the API of a node.
    pub fn new(node: Arc<dyn Node>, settings: Settings) -> Self {
        let provider_keys = ProviderKeys::new(settings.trusted_providers.clone());
        let code_flow = CodeFlow::new(settings.trusted_providers.clone());
        let body_bytes = Arc::new(Semaphore::new(BODY_BYTES_IN_FLIGHT));
        Self(Arc::new(Shared { node, settings, sessions: Pool::default(), provider_keys, code_flow, body_bytes }))
    }

    /// The routes of the API and the dashboard. Each authenticates its own requests. The server must run them
    /// inside [`Api::respond`].
    pub fn router(&self) -> Router {
        let (router, description) = routes::all().split_for_parts();
        router
            .merge(openapi::router(description))
            .merge(dashboard::router())
            .merge(management::router())
            .method_not_allowed_fallback(async || ApiError::http(405, "this route does not support the method"))
            .fallback(async || ApiError::http(404, "no such route; /v1/openapi.json lists all"))
            .with_state(self.clone())
    }

    /// The routes of [`Api::router`] that a client listener serves.
    pub fn data_router(&self) -> Router {
        self.router().layer(from_fn(data_routes::enforce))
    }

    /// The middleware around every route. A shutdown can close a handler's session at any step, so it is identified
    /// as the cause here.
    pub async fn respond(self, request: Request, next: Next) -> Response {
        let is_repeatable = request.method() == Method::GET && request.uri().path().starts_with("/v1/tenants/");
        let response = staleness::report(pin!(close_after_unread_body(request, next))).await;
        let mut response = response_memory::charge(&*self.0.node, response, is_repeatable).await;
        if let Some(error) = response.extensions_mut().remove::<Unavailable>()
            && self.is_draining()
        {
            response.headers_mut().remove(header::CONTENT_LENGTH);
            *response.body_mut() = error.during_shutdown().into_response().into_body();
        }
        response
    }

    /// Closes idle sessions. Runs until it is dropped.
    pub async fn maintain(self) {
        self.0.sessions.expire_idle().await;
    }

    /// Checks that a request's credentials may view the cluster, for the node's own routes.
    ///
    /// # Errors
    /// The response that rejects the request.
    pub async fn check_viewer(&self, headers: &HeaderMap, peer: &Peer) -> Result<(), Response> {
        let check = async {
            let session = session::Session::open(self, headers, peer).await?;
            session.read::<_, proto::ListSettingsOk>(proto::ListSettings {}).await
        };
        check.await.map(drop).map_err(IntoResponse::into_response)
    }

    fn view(&self) -> Result<Arc<ClusterView>, ApiError> {
        self.0
            .node
            .history()
            .latest()
            .ok_or_else(|| ApiError::new(ErrorKind::Recovering, "the node is starting; retry"))
    }

    fn is_draining(&self) -> bool {
        *self.0.node.draining().borrow()
    }

    /// Completes when the node starts to shut down, with the error for a request that was waiting.
    async fn drained(&self) -> ApiError {
        drop(self.0.node.draining().wait_for(|is_draining| *is_draining).await);
        ApiError::shutting_down()
    }
}

/// Whether a request's handler never computes for long, so that it may share a thread with the probes: a publish or a
/// settle with a small body.
pub fn is_lightweight(request: &Request) -> bool {
    request.method() == Method::POST
        && matches!(request.uri().path().rsplit('/').next(), Some("records" | "settle" | "extend"))
        && request.body().size_hint().exact().is_some_and(|bytes| bytes <= LIGHTWEIGHT_BODY_BYTES)
}

fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64)
}

/// Unpredictable, and never 0.
fn random() -> Result<u64, ApiError> {
    let bits = ring::rand::generate::<[u8; 8]>(&ring::rand::SystemRandom::new());
    let bits = bits.map_err(|_| ApiError::new(ErrorKind::Overloaded, "the operating system gave no random bytes"))?;
    Ok(u64::from_le_bytes(bits.expose()) | 1 << 63)
}
