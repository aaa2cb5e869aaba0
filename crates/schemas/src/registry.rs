//! A registry's schemas, fetched on demand and shared by all readers.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use crate::cache::{Cache, Loaded};
use crate::client::Client;
use crate::config::{Config, ConfigError};
use crate::error::{DecodeError, Result};
use crate::framing::{Framed, Part, SchemaId};
use crate::limits::{MAX_MISSES, MISS_WINDOW, RETRY_TIMEOUTS};
use crate::schema::{Decoded, Schema};

/// A schema registry and the cache of its schemas. Clones share both.
#[derive(Clone)]
pub struct Registry {
    /// One schema is fetched at a time, so that concurrent readers share a request, and also its timeout.
    client: Arc<tokio::sync::Mutex<Client>>,
    cache: Arc<Mutex<Cache>>,
}

impl Registry {
    /// Reads the credentials and the CA file. It does not connect.
    ///
    /// # Errors
    /// One of those files cannot be used.
    pub fn open(config: &Config) -> std::result::Result<Self, ConfigError> {
        let cache = Cache::new(config.timeout * RETRY_TIMEOUTS);
        Ok(Self { client: Arc::new(Client::new(config)?.into()), cache: Arc::new(cache.into()) })
    }

    /// A decoder for one reader of records.
    pub fn decoder(&self) -> Decoder {
        Decoder { registry: self.clone(), key_misses: Misses::new(), value_misses: Misses::new() }
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn cached(&self, id: SchemaId) -> Option<Result<Arc<Schema>>> {
        self.cache().get(id, Instant::now())
    }

    async fn fetch(&self, id: SchemaId) -> Result<Arc<Schema>> {
        let mut client = self.client.clone().lock_owned().await;
        if let Some(outcome) = self.cached(id) {
            return outcome;
        }
        // The task outlives a reader that gives up, so the next reader finds its outcome.
        let registry = self.clone();
        let task = tokio::spawn(async move {
            let outcome = load(&mut client, id).await;
            if let Err(error @ DecodeError::Unavailable(_)) = &outcome {
                tracing::warn!("{error}; records with uncached schemas are shown as bytes");
            }
            registry.cache().put(id, outcome, Instant::now())
        });
        task.await.map_err(|_| DecodeError::Unavailable("the request was aborted".into()))?
    }
}

impl std::fmt::Debug for Registry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Registry").finish_non_exhaustive()
    }
}

async fn load(client: &mut Client, id: SchemaId) -> Result<Loaded> {
    let source = client.fetch(id).await?;
    let source_bytes = source.size();
    let schema = Schema::compile(source).await?;
    Ok(Loaded { bytes: source_bytes + schema.built_in_bytes(), schema: Arc::new(schema) })
}

/// Decodes the records of one reader. It limits that reader's failing requests, without affecting other readers.
pub struct Decoder {
    registry: Registry,
    key_misses: Misses,
    value_misses: Misses,
}

impl Decoder {
    /// Decodes a key or value. It waits only if the schema has to be fetched, and is cancel-safe.
    ///
    /// # Errors
    /// The reason to show with the undecoded bytes.
    pub async fn decode(&mut self, framed: &Framed) -> std::result::Result<Decoded, DecodeError> {
        if let Some(outcome) = self.registry.cached(framed.id) {
            return outcome?.decode(framed);
        }
        let misses = match framed.part {
            Part::Key => &mut self.key_misses,
            Part::Value => &mut self.value_misses,
        };
        if misses.since.elapsed() >= MISS_WINDOW {
            *misses = Misses::new();
        }
        if misses.count >= MAX_MISSES {
            return Err(DecodeError::TooManyMisses);
        }
        self.registry.fetch(framed.id).await.inspect_err(|_| misses.count += 1)?.decode(framed)
    }
}

/// The failed requests of the current window.
struct Misses {
    count: u32,
    since: Instant,
}

impl Misses {
    fn new() -> Self {
        Self { count: 0, since: Instant::now() }
    }
}
