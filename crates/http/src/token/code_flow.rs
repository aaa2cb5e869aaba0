//! OpenID Connect's authorization code flow with PKCE (RFC 7636), as a public client whose id is the provider's audience.
//!
//! The browser keeps the verifier, so any node can complete a sign-in that another one has started.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::dangerous::insecure_decode;
use lockgate_wire::name::shown;
use lockgate_wire::proto::IdentityProvider;
use lockgate_wire::{ErrorKind, HostPort};
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::Semaphore;

use crate::error::{ApiError, Result};
use crate::outbound::{self, Destinations};

/// How long an issuer's metadata is cached.
const MAX_AGE: Duration = Duration::from_secs(300);
/// The same for a failure to get it.
const RETRY_AFTER: Duration = Duration::from_secs(5);
const MAX_CACHED: usize = 1_024;
/// Concurrent requests to one issuer's token endpoint. Callers need no credentials.
const MAX_REDEMPTIONS: usize = 16;
/// Requested if the issuer supports them, since role mappings need their claims.
const OPTIONAL_SCOPES: [&str; 3] = ["profile", "email", "groups"];

#[derive(Deserialize)]
struct Metadata {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    #[serde(default)]
    scopes_supported: Vec<String>,
}

struct Issuer {
    /// With its expiry. It is locked while it is fetched, so concurrent sign-ins share one request.
    metadata: tokio::sync::Mutex<(Option<Arc<Metadata>>, Instant)>,
    redemptions: Semaphore,
    next_warning: Mutex<Instant>,
}

/// One sign-in.
pub(crate) struct Attempt<'a> {
    pub(crate) provider: &'a IdentityProvider,
    pub(crate) redirect_uri: &'a str,
    pub(crate) verifier: &'a str,
}

impl Attempt<'_> {
    /// Ties the ID token to this attempt, even if the provider ignores PKCE.
    fn nonce(&self) -> String {
        hash(&format!("nonce {}", self.verifier))
    }
}

/// See the module.
pub(crate) struct CodeFlow {
    trusted: Vec<HostPort>,
    issuers: Mutex<BTreeMap<String, Arc<Issuer>>>,
}

impl CodeFlow {
    pub(crate) fn new(trusted: Vec<HostPort>) -> Self {
        Self { trusted, issuers: Mutex::default() }
    }

    /// Where the browser has to go.
    pub(crate) async fn authorization_url(&self, attempt: Attempt<'_>, state: &str) -> Result<String> {
        let metadata = self.metadata(&attempt.provider.issuer).await?;
        let query = form(&[
            ("response_type", "code"),
            ("client_id", &attempt.provider.audience),
            ("redirect_uri", attempt.redirect_uri),
            ("scope", format!("openid {}", metadata.scopes_supported.join(" ")).trim_end()),
            ("state", state),
            ("nonce", &attempt.nonce()),
            ("code_challenge", &hash(attempt.verifier)),
            ("code_challenge_method", "S256"),
        ]);
        let separator = if metadata.authorization_endpoint.contains('?') { '&' } else { '?' };
        Ok(format!("{}{separator}{query}", metadata.authorization_endpoint))
    }

    /// Returns the ID token for a code. The caller has to verify its signature.
    pub(crate) async fn redeem(&self, attempt: Attempt<'_>, code: &str) -> Result<String> {
        let name = &attempt.provider.issuer;
        let (issuer, metadata) = (self.issuer(name), self.metadata(name).await?);
        let _permit = issuer.redemptions.try_acquire().map_err(|_| {
            let message = format!("the limit of {MAX_REDEMPTIONS} concurrent sign-ins is reached; retry shortly");
            ApiError::new(ErrorKind::Overloaded, message)
        })?;
        let body = form(&[
            ("grant_type", "authorization_code"),
            ("client_id", &attempt.provider.audience),
            ("redirect_uri", attempt.redirect_uri),
            ("code", code),
            ("code_verifier", attempt.verifier),
        ]);
        let body = Some(("application/x-www-form-urlencoded", body));
        let response =
            match outbound::send_as(&metadata.token_endpoint, body, Destinations::PublicOr(&self.trusted)).await {
                Ok((..500, response)) => serde_json::from_slice::<Value>(&response).unwrap_or_default(),
                failed => {
                    let mut next_warning = issuer.next_warning.lock().unwrap_or_else(PoisonError::into_inner);
                    if *next_warning <= Instant::now() {
                        *next_warning = Instant::now() + RETRY_AFTER;
                        let why = failed.map_or_else(|why| why, |(status, _)| format!("status {status}"));
                        tracing::warn!("cannot use the token endpoint of identity provider {}: {why}", shown(name));
                    }
                    return Err(unavailable());
                }
            };
        let token = response["id_token"].as_str().ok_or_else(|| {
            rejected(match response["error"].as_str() {
                Some("invalid_grant") => "the code has expired or was used; sign in again",
                _ => "the provider issued no ID token; register the audience there as a public client with PKCE",
            })
        })?;
        let claims = insecure_decode::<Value>(token).map(|token| token.claims).unwrap_or_default();
        if claims["iss"] != *name || claims["nonce"] != attempt.nonce() {
            return Err(rejected("the ID token belongs to another sign-in; sign in again"));
        }
        Ok(token.to_owned())
    }

    fn issuer(&self, name: &str) -> Arc<Issuer> {
        let mut issuers = self.issuers.lock().unwrap_or_else(PoisonError::into_inner);
        if issuers.len() >= MAX_CACHED && !issuers.contains_key(name) {
            issuers.pop_first();
        }
        let create = || Issuer {
            metadata: (None, Instant::now()).into(),
            redemptions: Semaphore::new(MAX_REDEMPTIONS),
            next_warning: Instant::now().into(),
        };
        issuers.entry(name.to_owned()).or_insert_with(|| create().into()).clone()
    }

    async fn metadata(&self, name: &str) -> Result<Arc<Metadata>> {
        let (issuer, name, trusted) = (self.issuer(name), name.to_owned(), self.trusted.clone());
        // In a task, so that a caller cannot cause one fetch after another by disconnecting.
        let lookup = tokio::spawn(async move {
            let mut cached = issuer.metadata.lock().await;
            if cached.1 <= Instant::now() {
                *cached = match discover(&name, &trusted).await {
                    Ok(metadata) => (Some(metadata.into()), Instant::now() + MAX_AGE),
                    Err(why) => {
                        tracing::warn!("cannot sign in through identity provider {}: {why}", shown(&name));
                        (None, Instant::now() + RETRY_AFTER)
                    }
                };
            }
            cached.0.clone()
        });
        lookup.await.ok().flatten().ok_or_else(unavailable)
    }
}

async fn discover(issuer: &str, trusted: &[HostPort]) -> std::result::Result<Metadata, String> {
    let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
    let (status, body) = outbound::send(&url, None, Destinations::PublicOr(trusted)).await?;
    let metadata =
        serde_json::from_slice::<Metadata>(&body).ok().filter(|found| status == 200 && found.issuer == issuer);
    let mut metadata = metadata.ok_or_else(|| {
        format!("its metadata (status {status}) has no authorization and token endpoints for this issuer")
    })?;
    // The dashboard navigates there, and another scheme could run a script.
    let endpoint = &metadata.authorization_endpoint;
    if !(endpoint.starts_with("https://") || (endpoint.starts_with("http://") && issuer.starts_with("http://"))) {
        return Err(format!("its authorization endpoint {} is not an HTTPS URL", shown(endpoint)));
    }
    let scopes = OPTIONAL_SCOPES.into_iter().map(String::from);
    metadata.scopes_supported = scopes.filter(|scope| metadata.scopes_supported.contains(scope)).collect();
    Ok(metadata)
}

fn form(fields: &[(&str, &str)]) -> String {
    serde_html_form::to_string(fields).expect("pairs of strings can be encoded")
}

fn hash(text: &str) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, text.as_bytes()))
}

fn unavailable() -> ApiError {
    ApiError::http(503, "the identity provider is unavailable for sign-in; the node's log says why")
}

fn rejected(why: &str) -> ApiError {
    ApiError::new(ErrorKind::Unauthenticated, format!("the sign-in failed: {why}"))
}
