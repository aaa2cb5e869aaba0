//! Authentication, and the pool of native sessions through which requests reach the engine.
//!
//! A request has a session to itself, so a long poll never holds up another request. Idle sessions are reused for the
//! same credentials and client address, which saves hashing a password for every request.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use axum::extract::{ConnectInfo, FromRequestParts};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use lockgate_client::core::Resend;
use lockgate_client::{Client, ClientConfig, Credentials, LocalConnection, Topic};
use lockgate_wire::frame::HARD_MAX_FRAME_BYTES;
use lockgate_wire::op::{Body, ROUTES_PUBLISHES};
use lockgate_wire::proto::{PrincipalName, WhoAmI, WhoAmIOk};
use lockgate_wire::queue::is_overflow;
use lockgate_wire::typed::{Outcome, Request};
use lockgate_wire::{Error, ErrorKind, HostPort};
use ring::digest::{SHA256, digest};
use tokio::sync::oneshot;

use crate::error::{ApiError, Result};
use crate::{Api, Peer, Port, SessionClient, staleness};

/// How long a native request is retried.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);
/// Idle sessions that are kept; one more replaces the oldest.
const MAX_IDLE: usize = 256;
/// An idle session is closed after one to two times this period.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest `Authorization` header. It leaves space for a token with the most roles.
const MAX_CREDENTIAL_BYTES: usize = 32 << 10;

#[derive(Clone, PartialEq)]
struct Key {
    /// A digest of the `Authorization` header.
    credentials: Vec<u8>,
    /// The names in the client certificate, if that authenticates the session.
    certificate: Option<Arc<[String]>>,
    client: IpAddr,
    listener: Option<Arc<str>>,
    /// A session that was revoked under other access rules must not reject credentials that are valid again.
    access_version: u64,
    /// See [`Session::for_routing`].
    routes_publishes: bool,
}

struct Idle {
    key: Key,
    client: Client,
    topic: Option<Arc<Topic>>,
    principal: OnceLock<Option<PrincipalName>>,
    since: Instant,
}

/// The idle sessions, oldest first.
#[derive(Default)]
pub(crate) struct Pool(Mutex<VecDeque<Idle>>);

impl Pool {
    fn idle(&self) -> MutexGuard<'_, VecDeque<Idle>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, key: &Key) -> Option<Idle> {
        let mut idle = self.idle();
        let at = idle.iter().rposition(|other| other.key == *key)?;
        idle.remove(at).filter(|session| session.client.is_connected())
    }

    fn put(&self, session: Idle) {
        let mut idle = self.idle();
        if idle.len() == MAX_IDLE {
            idle.pop_front();
        }
        idle.push_back(session);
    }

    pub(crate) async fn expire_idle(&self) {
        loop {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            self.idle().retain(|session| session.since.elapsed() < IDLE_TIMEOUT);
        }
    }
}

/// A native session with the caller's credentials. It returns to the pool when it is dropped.
pub(crate) struct Session {
    client: Client,
    key: Key,
    address: SocketAddr,
    credentials: Option<Credentials>,
    /// The topic of its last publish.
    topic: Option<Arc<Topic>>,
    /// Requested only once some principal has a quota.
    principal: OnceLock<Option<PrincipalName>>,
    /// The client's count before this request.
    stale_reads: u64,
    /// Cleared while a long poll may still occupy it.
    pub(crate) is_reusable: bool,
    pub(crate) api: Api,
}

impl Session {
    pub(crate) async fn open(api: &Api, headers: &HeaderMap, peer: &Peer) -> Result<Self> {
        let authorization = headers.get(header::AUTHORIZATION);
        let credentials = authorization.map(parse_credentials).transpose()?;
        let view = api.view()?;
        let (is_local, certificate, listener) = match &peer.port {
            Port::Admin => (api.0.settings.is_local, None, None),
            Port::Client { is_local, certificate, listener } => {
                (*is_local, certificate.clone(), Some(listener.clone()))
            }
        };
        // Explicit credentials take precedence, as in the native protocol.
        let certificate =
            certificate.filter(|names| credentials.is_none() && view.access.certificate_principal(names).is_some());
        if certificate.is_some() {
            // A browser presents its certificate on behalf of any page. TLS already rules out DNS rebinding.
            check_origin(headers)?;
        } else if credentials.is_none() {
            check_anonymous(is_local && !view.access.is_required, headers)?;
        }
        let key = Key {
            credentials: authorization
                .map(|value| digest(&SHA256, value.as_bytes()).as_ref().into())
                .unwrap_or_default(),
            certificate,
            client: peer.address.ip(),
            listener,
            access_version: view.access.version,
            routes_publishes: false,
        };
        let session = Self::acquire(api, key, peer.address, credentials).await?;
        peer.is_authenticated.fetch_or(authorization.is_some() || peer.port != Port::Admin, Ordering::Relaxed);
        Ok(session)
    }

    async fn acquire(api: &Api, key: Key, address: SocketAddr, credentials: Option<Credentials>) -> Result<Self> {
        let (client, topic, principal) = match api.0.sessions.take(&key) {
            Some(idle) => (idle.client, idle.topic, idle.principal),
            None => (Box::pin(connect(api, &key, address, credentials.clone())).await?, None, OnceLock::new()),
        };
        let stale_reads = client.admin().stale_reads();
        Ok(Self {
            client,
            key,
            address,
            credentials,
            topic,
            principal,
            stale_reads,
            is_reusable: true,
            api: api.clone(),
        })
    }

    /// Another session of the same caller, whose publishes the engine admits on a grant for any exchange of their
    /// namespace. Each of them must first be authorized by its own exchange.
    pub(crate) async fn for_routing(&self) -> Result<Self> {
        let key = Key { routes_publishes: true, ..self.key.clone() };
        Self::acquire(&self.api, key, self.address, self.credentials.clone()).await
    }

    /// Looks up a topic, without a request if the session has just used it and it is unchanged.
    pub(crate) async fn cached_topic(&mut self, name: &str) -> Result<Arc<Topic>> {
        let view = self.api.view()?;
        let is_current = |topic: &Arc<Topic>| {
            view.topic(topic.id).is_some_and(|now| {
                now.name == name
                    && now.partitioning_version == topic.partitioning_version
                    && now.config.max_batch_bytes == u64::from(topic.max_batch_bytes)
            })
        };
        let topic = match self.topic.take().filter(is_current) {
            Some(topic) => topic,
            None => Arc::new(self.client.topology(name).await?),
        };
        Ok(self.topic.insert(topic).clone())
    }

    /// The caller's user or API key. `None`: the caller is anonymous.
    pub(crate) async fn principal(&self) -> Result<Option<&PrincipalName>> {
        if let Some(known) = self.principal.get() {
            return Ok(known.as_ref());
        }
        let own: WhoAmIOk = Box::pin(self.read(WhoAmI {})).await?;
        Ok(self.principal.get_or_init(|| own.principal).as_ref())
    }

    /// Sends a request that is safe to repeat.
    pub(crate) async fn read<B: Body, A: Body>(&self, request: B) -> Result<A> {
        Ok(self.client.request(&request, TIMEOUT, Resend::Safe).await?.0)
    }

    /// Sends a request that must not be applied twice.
    pub(crate) async fn change<B: Body, A: Body>(&self, request: B) -> Result<A> {
        Ok(self.client.request(&request, TIMEOUT, Resend::Never).await?.0)
    }
}

impl Deref for Session {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if self.client.admin().stale_reads() > self.stale_reads {
            staleness::mark();
        }
        if self.is_reusable {
            let (key, client, topic) = (self.key.clone(), self.client.clone(), self.topic.take());
            let principal = std::mem::take(&mut self.principal);
            self.api.0.sessions.put(Idle { key, client, topic, principal, since: Instant::now() });
        }
    }
}

impl FromRequestParts<Api> for Session {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self> {
        let peer = ConnectInfo::<Peer>::from_request_parts(parts, api).await;
        let ConnectInfo(peer) = peer.map_err(|error| ApiError::new(ErrorKind::Internal, error.body_text()))?;
        Self::open(api, &parts.headers, &peer).await
    }
}

/// Adds [`ROUTES_PUBLISHES`] to a session's handshake. It also gives a full queue's rejection a terminal kind,
/// because the client would retry what AMQP reports at once.
struct Routing(Box<dyn LocalConnection>);

impl LocalConnection for Routing {
    fn send(&self, mut request: Request, caller: oneshot::Sender<Outcome>) -> std::result::Result<(), Error> {
        if let Request::Hello(hello) = &mut request {
            hello.features |= ROUTES_PUBLISHES;
        }
        let (relay, outcome) = oneshot::channel();
        self.0.send(request, relay)?;
        tokio::spawn(async move {
            let Ok(mut outcome) = outcome.await else { return };
            if let Err(error) = &mut outcome
                && is_overflow(error)
            {
                error.kind = ErrorKind::InvalidRequest;
            }
            drop(caller.send(outcome));
        });
        Ok(())
    }

    fn is_open(&self) -> bool {
        self.0.is_open()
    }
}

async fn connect(api: &Api, key: &Key, address: SocketAddr, credentials: Option<Credentials>) -> Result<Client> {
    let client = SessionClient { address, certificate: key.certificate.clone(), listener: key.listener.clone() };
    let config = ClientConfig {
        seeds: vec![HostPort { host: "this-node".into(), port: 0 }],
        client_id: "http-api".into(),
        credentials,
        call_timeout: TIMEOUT,
        max_frame_bytes: HARD_MAX_FRAME_BYTES,
        ..ClientConfig::default()
    };
    let node = api.0.node.clone();
    let opened = async { tokio::task::spawn_blocking(move || node.open_session(client)).await? };
    let connection = opened.await.map_err(|error| ApiError::http(503, format!("{error}; retry shortly")))?;
    let connection: Box<dyn LocalConnection> =
        if key.routes_publishes { Box::new(Routing(connection)) } else { connection };
    Ok(Client::local(config, connection).await?)
}

fn parse_credentials(header: &HeaderValue) -> Result<Credentials> {
    let parts =
        header.to_str().ok().filter(|text| text.len() <= MAX_CREDENTIAL_BYTES).and_then(|text| text.split_once(' '));
    let credentials = parts.and_then(|(scheme, value)| match scheme.to_ascii_lowercase().as_str() {
        "bearer" => Some(Credentials::ApiKey(value.trim().into())),
        "basic" => {
            let login = String::from_utf8(STANDARD.decode(value.trim()).ok()?).ok()?;
            let (user, password) = login.split_once(':')?;
            Some(Credentials::Password { user: user.into(), password: password.into() })
        }
        _ => None,
    });
    credentials.ok_or_else(unauthenticated)
}

fn unauthenticated() -> ApiError {
    let message = "send `Authorization: Bearer` with an API key or a token, or `Basic` with a user and a password; the \
                   initial key is in the file admin-key in the data directory";
    ApiError::new(ErrorKind::Unauthenticated, message)
}

/// Without credentials, only the location of a request protects a development node from web pages. A request with
/// credentials needs no such check: a page of another origin cannot set the header, as no preflight request succeeds.
fn check_anonymous(is_allowed: bool, headers: &HeaderMap) -> Result<()> {
    if !is_allowed {
        return Err(unauthenticated());
    }
    if !headers.get(header::HOST).is_none_or(is_local_host) {
        return Err(ApiError::http(421, "without credentials, the Host must be localhost or an IP address"));
    }
    check_origin(headers)
}

fn check_origin(headers: &HeaderMap) -> Result<()> {
    let host = headers.get(header::HOST);
    let is_own = |origin: &HeaderValue| {
        let authority = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
        authority.zip(host).is_some_and(|((_, authority), host)| host == authority)
    };
    // Browsers omit Origin from plain GET requests, such as for an image.
    let is_own_site = |site: &HeaderValue| site == "same-origin" || site == "none";
    if headers.get(header::ORIGIN).is_none_or(is_own) && headers.get("sec-fetch-site").is_none_or(is_own_site) {
        return Ok(());
    }
    Err(ApiError::new(ErrorKind::Forbidden, "a web page of another origin cannot use this API"))
}

/// Whether a `Host` header is `localhost` or an IP address. Any other name may be a DNS rebinding attack, in which a web
/// page reads the response.
pub fn is_local_host(host: &HeaderValue) -> bool {
    let authority = host.to_str().ok().and_then(|host| host.parse::<Authority>().ok());
    authority.is_some_and(|authority| {
        let name = authority.host().trim_matches(['[', ']']);
        name == "localhost" || name.parse::<IpAddr>().is_ok()
    })
}
