//! The public keys of identity providers: discovered, fetched and cached.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use lockgate_wire::HostPort;
use lockgate_wire::name::shown;
use lockgate_wire::proto::IdentityProvider;
use serde_json::Value;

use crate::outbound::{self, Destinations};

/// Keys are fetched again at this age, so that a withdrawn one stops verifying.
const MAX_AGE: Duration = Duration::from_secs(300);
/// While a provider is unreachable, its keys are used up to this age.
const MAX_STALE_AGE: Duration = Duration::from_secs(3_600);
/// The least time between two fetches from one provider. Anyone can cause one by presenting an unknown key id.
const MIN_INTERVAL: Duration = Duration::from_secs(5);
/// Providers whose keys are cached.
const MAX_CACHED: usize = 1_024;
/// Signing keys of one provider.
const MAX_KEYS: usize = 128;

#[derive(Default)]
struct Cached {
    keys: Option<(Arc<[Jwk]>, Instant)>,
    attempted: Option<Instant>,
}

/// By issuer and configured URL. An entry is locked while it is fetched, so concurrent exchanges share one request.
type Cache = BTreeMap<(String, String), Arc<tokio::sync::Mutex<Cached>>>;

pub(crate) struct ProviderKeys {
    trusted: Vec<HostPort>,
    cache: Mutex<Cache>,
}

impl ProviderKeys {
    pub(crate) fn new(trusted: Vec<HostPort>) -> Self {
        Self { trusted, cache: Mutex::default() }
    }

    /// A provider's keys, refreshed if they are old or lack `key_id`. `None`: they are unavailable, and the log says why.
    pub(super) async fn get(&self, provider: &IdentityProvider, key_id: Option<&str>) -> Option<Arc<[Jwk]>> {
        let entry = self.entry(provider);
        let mut cached = entry.lock().await;
        if !provider.jwks.is_empty()
            && let Ok(keys) = parse(provider.jwks.as_bytes())
        {
            return Some(keys);
        }
        let is_current = cached.keys.as_ref().is_some_and(|(keys, fetched)| {
            fetched.elapsed() < MAX_AGE
                && keys.iter().any(|key| key_id.is_none() || key.common.key_id.as_deref() == key_id)
        });
        if !is_current && cached.attempted.is_none_or(|at| at.elapsed() >= MIN_INTERVAL) {
            // Set before as well, because the caller may disconnect during the fetch.
            cached.attempted = Some(Instant::now());
            match self.fetch(provider).await {
                Ok(keys) => cached.keys = Some((keys, Instant::now())),
                Err(why) => {
                    tracing::warn!("cannot get the keys of identity provider {}: {why}", shown(&provider.issuer))
                }
            }
            cached.attempted = Some(Instant::now());
        }
        let usable = cached.keys.as_ref().filter(|(_, fetched)| fetched.elapsed() < MAX_STALE_AGE);
        usable.map(|(keys, _)| keys.clone())
    }

    fn entry(&self, provider: &IdentityProvider) -> Arc<tokio::sync::Mutex<Cached>> {
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        // A provider with its own key set shares no entry with one that fetches.
        let source = if provider.jwks.is_empty() { &provider.jwks_url } else { "inline" };
        let id = (provider.issuer.clone(), source.to_owned());
        if cache.len() >= MAX_CACHED && !cache.contains_key(&id) {
            cache.pop_first();
        }
        cache.entry(id).or_default().clone()
    }

    async fn fetch(&self, provider: &IdentityProvider) -> Result<Arc<[Jwk]>, String> {
        if !provider.jwks.is_empty() {
            return parse(provider.jwks.as_bytes());
        }
        let url = match provider.jwks_url.as_str() {
            "" => self.discover(&provider.issuer).await?,
            url => url.to_owned(),
        };
        parse(&self.download(&url).await?)
    }

    /// Returns the URL of an issuer's key set (OpenID Connect Discovery).
    async fn discover(&self, issuer: &str) -> Result<String, String> {
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let metadata: Value = serde_json::from_slice(&self.download(&url).await?).unwrap_or_default();
        let found = metadata["jwks_uri"].as_str().filter(|_| metadata["issuer"] == issuer);
        found.map(str::to_owned).ok_or_else(|| format!("{} has no jwks_uri for this issuer", shown(&url)))
    }

    async fn download(&self, url: &str) -> Result<bytes::Bytes, String> {
        match outbound::send(url, None, Destinations::PublicOr(&self.trusted)).await {
            Ok((200, body)) => Ok(body),
            Ok((status, _)) => Err(format!("{} responded with status {status}", shown(url))),
            Err(why) => Err(format!("{}: {why}", shown(url))),
        }
    }
}

/// The signing keys of a key set. Keys of unknown types and those for encryption are skipped.
pub(super) fn parse(json: &[u8]) -> Result<Arc<[Jwk]>, String> {
    let set: Value = serde_json::from_slice(json).map_err(|error| format!("the key set is not JSON: {error}"))?;
    let keys =
        set["keys"].as_array().into_iter().flatten().filter_map(|key| serde_json::from_value::<Jwk>(key.clone()).ok());
    let signs = |key: &Jwk| matches!(key.common.public_key_use, None | Some(PublicKeyUse::Signature));
    let keys: Arc<[Jwk]> = keys.filter(signs).take(MAX_KEYS).collect();
    if keys.is_empty() { Err("the key set has no signing key in its list `keys`".into()) } else { Ok(keys) }
}
