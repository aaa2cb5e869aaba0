//! Access control for the admin port.
//!
//! The policy depends on the bind address, never on a request's source address: a sidecar proxy makes remote requests
//! arrive from loopback.

use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::path::Path;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::{LIVE_PATH, METRICS_PATH, READY_PATH, STARTING_PATH};
use crate::config::Config;
use crate::run::ServerError;

/// Failed attempts are not rate-limited, so a token must be too long to guess.
const MIN_TOKEN_BYTES: usize = 16;
const MAX_TOKEN_FILE_BYTES: u64 = 4096;

/// Which requests the admin port serves.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) enum Access {
    /// Bound to loopback without a token: every request with a local `Host` is served.
    #[default]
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
            tracing::info!(
                "the admin port serves only probes; for metrics, set admin.token_file or admin.public_metrics"
            );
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
pub(super) async fn enforce(State(access): State<Access>, mut request: Request, next: Next) -> Response {
    let is_trusted = match access {
        Access::Local if request.headers().get(header::HOST).is_none_or(is_local_host) => true,
        Access::Local => {
            let why = "this port only serves requests whose Host is localhost or an IP address\n";
            return (StatusCode::MISDIRECTED_REQUEST, why).into_response();
        }
        Access::Restricted { token, public_metrics } => {
            let is_trusted = token.is_some_and(|token| presents(request.headers(), &token));
            let is_open = match request.uri().path() {
                LIVE_PATH | READY_PATH | STARTING_PATH => true,
                METRICS_PATH => public_metrics,
                _ => false,
            };
            if !is_trusted && !is_open {
                let why = "send the token from admin.token_file as `Authorization: Bearer TOKEN`; \
                           admin.public_metrics = on opens /metrics without one\n";
                return (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Bearer")], why).into_response();
            }
            is_trusted
        }
    };
    request.extensions_mut().insert(ShowDetails(is_trusted));
    next.run(request).await
}

/// Any other host name may be a DNS rebinding attack, in which a web page reads the response.
fn is_local_host(host: &HeaderValue) -> bool {
    let authority = host.to_str().ok().and_then(|host| host.parse::<Authority>().ok());
    authority.is_some_and(|authority| {
        let name = authority.host().trim_matches(['[', ']']);
        name == "localhost" || name.parse::<IpAddr>().is_ok()
    })
}

/// Whether the request carries the bearer token with this digest.
fn presents(headers: &HeaderMap, digest: &[u8; 32]) -> bool {
    let credentials = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
    credentials.is_some_and(|(scheme, token)| {
        scheme.eq_ignore_ascii_case("bearer") && bool::from(Sha256::digest(token.trim())[..].ct_eq(digest))
    })
}
