//! The outcomes of earlier requests to the registry: schemas, failures of single ids, and an outage.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::error::{DecodeError, Result};
use crate::framing::SchemaId;
use crate::limits::{MAX_CACHE_BYTES, MAX_CACHE_ENTRIES, REFRESH_AFTER};
use crate::schema::Schema;

/// A compiled schema, and the size of its source.
pub(crate) struct Loaded {
    pub(crate) schema: Arc<Schema>,
    pub(crate) bytes: usize,
}

struct Entry {
    loaded: Loaded,
    refresh_at: Instant,
    used_at: Instant,
}

struct Failure {
    error: DecodeError,
    retry_at: Instant,
}

pub(crate) struct Cache {
    retry_after: Duration,
    schemas: HashMap<SchemaId, Entry>,
    /// Kept apart, so that forged ids do not evict schemas.
    failures: HashMap<SchemaId, Failure>,
    outage: Option<Failure>,
}

impl Cache {
    pub(crate) fn new(retry_after: Duration) -> Self {
        Self { retry_after, schemas: HashMap::new(), failures: HashMap::new(), outage: None }
    }

    /// `None` if the registry has to be asked.
    pub(crate) fn get(&mut self, id: SchemaId, now: Instant) -> Option<Result<Arc<Schema>>> {
        let outage = self.outage.as_ref().filter(|outage| now < outage.retry_at);
        if let Some(entry) = self.schemas.get_mut(&id) {
            entry.used_at = now;
            return (now < entry.refresh_at || outage.is_some()).then(|| Ok(entry.loaded.schema.clone()));
        }
        let failure = self.failures.get(&id).filter(|failure| now < failure.retry_at).or(outage)?;
        Some(Err(failure.error.clone()))
    }

    /// Stores the outcome of a request, and returns the schema to use. That is the cached one during an outage.
    pub(crate) fn put(&mut self, id: SchemaId, outcome: Result<Loaded>, now: Instant) -> Result<Arc<Schema>> {
        let retry_at = now + self.retry_after;
        match outcome {
            Ok(loaded) => {
                let schema = loaded.schema.clone();
                self.schemas.insert(id, Entry { loaded, refresh_at: now + REFRESH_AFTER, used_at: now });
                self.evict();
                Ok(schema)
            }
            Err(error @ DecodeError::Unavailable(_)) => {
                self.outage = Some(Failure { error: error.clone(), retry_at });
                self.schemas.get(&id).map(|entry| entry.loaded.schema.clone()).ok_or(error)
            }
            Err(error) => {
                self.schemas.remove(&id);
                self.failures.retain(|_, failure| now < failure.retry_at);
                if self.failures.len() < MAX_CACHE_ENTRIES {
                    self.failures.insert(id, Failure { error: error.clone(), retry_at });
                }
                Err(error)
            }
        }
    }

    /// Removes the least recently used schemas beyond the limits.
    fn evict(&mut self) {
        while (self.schemas.len() > MAX_CACHE_ENTRIES
            || self.schemas.values().map(|entry| entry.loaded.bytes).sum::<usize>() > MAX_CACHE_BYTES)
            && let Some(oldest) = self.schemas.iter().min_by_key(|(_, entry)| entry.used_at).map(|(id, _)| *id)
        {
            self.schemas.remove(&oldest);
        }
    }
}
