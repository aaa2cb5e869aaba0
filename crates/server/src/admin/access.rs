//! Access control for probes, metrics and events. The HTTP API authenticates its own requests.
//!
//! The policy depends on the bind address, never on a request's source address: a sidecar proxy makes remote requests
//! arrive from loopback.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use lockgate_http::{Peer, is_local_host};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::api_thread::ApiHandle;
use super::{EVENTS_PATH, LIVE_PATH, METRICS_PATH, READY_PATH, STARTING_PATH};
use crate::config::Config;
use crate::error::ServerError;

/// The most events that one check of a stream's credential covers.
const EVENTS_PER_CHECK: usize = 256;
/// Failed attempts are not rate-limited, so a token must be too long to guess.
const MIN_TOKEN_BYTES: usize = 16;
const MAX_TOKEN_FILE_BYTES: u64 = 4096;

/// Which requests the admin port serves.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Access {
    /// Bound to loopback without a token: every request with a local `Host` is served.
    Local,
    /// Probes are open but omit their details. Everything else requires the token.
    Restricted {
        /// SHA-256 of the bearer token, if one is configured.
        token: Option<[u8; 32]>,
        /// Whether metrics are open too.
        public_metrics: bool,
    },
}

/// Request extension: whether a probe's response may include details.
#[derive(Clone, Copy)]
pub(super) struct ShowDetails(pub(super) bool);

impl Access {
    /// Builds the configured policy, reading the token file if there is one.
    pub(crate) fn load(config: &Config) -> Result<Self, ServerError> {
        let read = |file: &Path| read_token(file).map_err(|error| ServerError::AdminToken { file: file.into(), error });
        let token = config.admin_token_file.as_deref().map(read).transpose()?;
        if token.is_none() && config.admin_listen.ip().is_loopback() {
            return Ok(Self::Local);
        }
        if token.is_none() && !config.admin_public_metrics {
            tracing::info!("the admin port serves no metrics; set admin.token_file or admin.public_metrics");
        }
        Ok(Self::Restricted { token, public_metrics: config.admin_public_metrics })
    }
}

/// Reads a token file and returns the token's digest.
fn read_token(file: &Path) -> io::Result<[u8; 32]> {
    let text = lockgate_wire::text::read(File::open(file)?, MAX_TOKEN_FILE_BYTES)?;
    let token = text.trim();
    if token.len() < MIN_TOKEN_BYTES || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(io::Error::other(format!(
            "it must hold one token of at least {MIN_TOKEN_BYTES} ASCII characters without spaces; generate one with \
             `openssl rand -hex 32`"
        )));
    }
    Ok(Sha256::digest(token).into())
}

/// Middleware that enforces the policy. Routes are protected unless they are listed here.
pub(super) async fn enforce(
    State((access, api)): State<(Access, ApiHandle)>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    mut request: Request,
    next: Next,
) -> Response {
    let headers = request.headers();
    let has_own_access = match access {
        Access::Local => headers.get(header::HOST).is_none_or(is_local_host),
        Access::Restricted { token, .. } => token.is_some_and(|token| presents(headers, &token)),
    };
    // A principal that may view the cluster needs no admin token for events.
    if request.uri().path() == EVENTS_PATH && !has_own_access && headers.contains_key(header::AUTHORIZATION) {
        match api.check_viewer(headers, &peer).await {
            Ok(()) => {
                let headers = headers.clone();
                return next.run(request).await.map(|events| while_authorized(events, api, headers, peer));
            }
            Err(rejection) if rejection.status() != StatusCode::UNAUTHORIZED => return rejection,
            Err(_) => {}
        }
    }
    match access {
        _ if has_own_access => {}
        Access::Local => {
            let why = "this port only serves requests whose Host is localhost or an IP address\n";
            return (StatusCode::MISDIRECTED_REQUEST, why).into_response();
        }
        Access::Restricted { public_metrics, .. } => {
            let is_open = match request.uri().path() {
                LIVE_PATH | READY_PATH | STARTING_PATH => true,
                METRICS_PATH => public_metrics,
                _ => false,
            };
            if !is_open {
                let why = "send the token from admin.token_file as `Authorization: Bearer TOKEN`; \
                           admin.public_metrics = \"on\" opens /metrics without one\n";
                return (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Bearer")], why).into_response();
            }
        }
    }
    request.extensions_mut().insert(ShowDetails(has_own_access));
    next.run(request).await
}

/// Ends an event stream when its credential has expired or lost its permission. Keep-alives are checked too.
fn while_authorized(events: Body, api: ApiHandle, headers: HeaderMap, peer: Peer) -> Body {
    let viewer = Arc::new((api, headers, peer));
    let checked = events.into_data_stream().ready_chunks(EVENTS_PER_CHECK).take_while(move |_| {
        let viewer = viewer.clone();
        async move {
            let status = viewer.0.check_viewer(&viewer.1, &viewer.2).await.err().map(|rejection| rejection.status());
            !matches!(status, Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN))
        }
    });
    Body::from_stream(checked.flat_map(stream::iter))
}

/// Whether the request carries the bearer token with this digest.
fn presents(headers: &HeaderMap, digest: &[u8; 32]) -> bool {
    let credentials = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
    credentials.is_some_and(|(scheme, token)| {
        scheme.eq_ignore_ascii_case("bearer") && bool::from(Sha256::digest(token.trim())[..].ct_eq(digest))
    })
}
