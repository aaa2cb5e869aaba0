//! The public keys of identity providers: discovered, fetched and cached.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use jsonwebtoken::jwk::{Jwk, KeyOperations, PublicKeyUse};
use lockgate_wire::HostPort;
use lockgate_wire::name::shown;
use lockgate_wire::proto::IdentityProvider;
use serde_json::Value;
use tokio::sync::watch;

use crate::outbound::{self, Destinations};

/// Keys are fetched again at this age, so that a withdrawn one stops verifying.
const MAX_AGE: Duration = Duration::from_secs(300);
/// While a provider is unreachable, its keys are used up to this age.
const MAX_STALE_AGE: Duration = Duration::from_secs(3_600);
/// Tokens wait for such a refresh until this long after its start, and not at all once a fetch has failed.
const REFRESH_WAIT: Duration = Duration::from_millis(500);
/// The pause after a failed fetch, and after one for an unknown key id, which anyone can cause.
const MIN_INTERVAL: Duration = Duration::from_secs(5);
/// Providers whose keys are cached.
const MAX_CACHED: usize = 1_024;
/// Signing keys of one provider.
const MAX_KEYS: usize = 128;

#[derive(Default)]
struct Cached {
    keys: Option<(Arc<[Jwk]>, Instant)>,
    /// The fetch in flight: a channel that closes at its end, and its start.
    fetch: Option<(watch::Receiver<()>, Instant)>,
    paused_until: Option<Instant>,
    /// Whether the last fetch failed.
    has_failed: bool,
}

impl Cached {
    /// The keys, if they include this one and are younger than `max_age`.
    fn with(&self, key_id: Option<&str>, max_age: Duration) -> Option<Arc<[Jwk]>> {
        let (keys, _) = self.keys.as_ref().filter(|(_, fetched)| fetched.elapsed() < max_age)?;
        keys.iter().any(|key| key_id.is_none() || key.common.key_id.as_deref() == key_id).then(|| keys.clone())
    }
}

/// By issuer and configured URL.
type Cache = BTreeMap<(String, String), Arc<Mutex<Cached>>>;

pub(crate) struct ProviderKeys {
    fetcher: Arc<Fetcher>,
    cache: Mutex<Cache>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ProviderKeys {
    pub(crate) fn new(trusted: Vec<HostPort>) -> Self {
        Self { fetcher: Arc::new(Fetcher { trusted }), cache: Mutex::default() }
    }

    /// A provider's keys, refreshed if they are old or lack `key_id`. `None`: the provider is unavailable and that key is
    /// not cached. The log says why.
    pub(super) async fn get(&self, provider: &IdentityProvider, key_id: Option<&str>) -> Option<Arc<[Jwk]>> {
        if !provider.jwks.is_empty()
            && let Ok(keys) = parse(provider.jwks.as_bytes())
        {
            return Some(keys);
        }
        let entry = self.entry(provider);
        let (fetch, is_cached) = {
            let mut cached = lock(&entry);
            if let Some(keys) = cached.with(key_id, MAX_AGE) {
                return Some(keys);
            }
            let is_cached = cached.with(key_id, MAX_STALE_AGE).is_some();
            if cached.fetch.is_none() && cached.paused_until.is_none_or(|until| until <= Instant::now()) {
                cached.fetch =
                    Some((self.refresh(provider.clone(), entry.clone(), key_id.map(str::to_owned)), Instant::now()));
            }
            (cached.fetch.clone().filter(|_| !(is_cached && cached.has_failed)), is_cached)
        };
        match fetch {
            Some((mut fetch, start)) if is_cached => {
                drop(tokio::time::timeout_at((start + REFRESH_WAIT).into(), fetch.changed()).await)
            }
            Some((mut fetch, _)) => drop(fetch.changed().await),
            None => {}
        }
        let cached = lock(&entry);
        cached.with(key_id.filter(|_| cached.has_failed), MAX_STALE_AGE)
    }

    /// Fetches in a task, which concurrent exchanges share and a disconnecting caller does not cancel.
    fn refresh(
        &self,
        provider: IdentityProvider,
        entry: Arc<Mutex<Cached>>,
        key_id: Option<String>,
    ) -> watch::Receiver<()> {
        let ((running, ended), fetcher) = (watch::channel(()), self.fetcher.clone());
        tokio::spawn(async move {
            let fetched = fetcher.fetch(&provider).await;
            let mut cached = lock(&entry);
            (cached.fetch, cached.has_failed) = (None, fetched.is_err());
            match fetched {
                Ok(keys) => cached.keys = Some((keys, Instant::now())),
                Err(why) => {
                    tracing::warn!("cannot get the keys of identity provider {}: {why}", shown(&provider.issuer))
                }
            }
            let is_missing = cached.with(key_id.as_deref(), MAX_AGE).is_none();
            cached.paused_until = is_missing.then(|| Instant::now() + MIN_INTERVAL);
            drop(running);
        });
        ended
    }

    fn entry(&self, provider: &IdentityProvider) -> Arc<Mutex<Cached>> {
        let mut cache = lock(&self.cache);
        // A provider with its own key set shares no entry with one that fetches.
        let source = if provider.jwks.is_empty() { &provider.jwks_url } else { "inline" };
        let id = (provider.issuer.clone(), source.to_owned());
        if cache.len() >= MAX_CACHED && !cache.contains_key(&id) {
            cache.pop_first();
        }
        cache.entry(id).or_default().clone()
    }
}

struct Fetcher {
    trusted: Vec<HostPort>,
}

impl Fetcher {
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
    let signs = |key: &Jwk| {
        matches!(key.common.public_key_use, None | Some(PublicKeyUse::Signature))
            && key.common.key_operations.as_ref().is_none_or(|allowed| allowed.contains(&KeyOperations::Verify))
    };
    let keys: Arc<[Jwk]> = keys.filter(signs).take(MAX_KEYS).collect();
    if keys.is_empty() { Err("the key set has no signing key in its list `keys`".into()) } else { Ok(keys) }
}
