//! Executes a request: selects its store, encrypts and decrypts, and keeps listings between their pages.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use lockgate_engine::object_store::{
    Failure, LISTED_MAX, Member, OBJECT_BYTES_MAX, Operation, Outcome, Request, Response,
};

use super::failures::{damaged, misconfigured, unavailable};
use super::key::{BackupKey, Undecryptable};
use super::store::{Listing, Store};
use crate::config::ObjectStoreConfig;
use crate::config::store_url::StoreUrl;

/// Open stores, the node's own included. The least recently used one is closed.
const STORES_MAX: usize = 8;
/// Unfinished listings. The engine does not say when it abandons one, so the oldest is dropped.
pub(super) const LISTINGS_MAX: usize = 64;

/// The stores of a node, shared by all of its requests.
pub(super) struct Stores {
    config: ObjectStoreConfig,
    key: BackupKey,
    /// The most recently used one is last.
    open: Mutex<VecDeque<Arc<Store>>>,
    listings: Mutex<BTreeMap<u64, Listing>>,
    next_cursor: AtomicU64,
}

impl Stores {
    pub(super) fn new(config: ObjectStoreConfig, key: BackupKey) -> Self {
        Self { config, key, open: Mutex::default(), listings: Mutex::default(), next_cursor: AtomicU64::new(1) }
    }

    pub(super) async fn execute(&self, request: Request) -> Outcome {
        let url = self.url(&request)?;
        let store = self.store(url).await?;
        match request.operation {
            Operation::Put { key, pieces } => {
                let object = self.seal(&key, pieces)?;
                store.put(&key, object).await.map(|()| Response::Done)
            }
            Operation::PutPack { key, members } => {
                let sealed = members.into_iter().map(|(name, pieces)| self.seal(&name, pieces));
                store.put(&key, sealed.collect::<Result<Vec<_>, _>>()?.concat()).await.map(|()| Response::Done)
            }
            Operation::Get { key } => {
                let (name, object) = match Member::parse(&key) {
                    Some(Member { name, pack, range }) => (name, store.get_range(&pack, range).await?),
                    None => (&*key, store.get(&key).await?),
                };
                let opened = self.key.open(name, object);
                opened.map(Response::Object).map_err(|why| undecryptable(&key, &store.url, &self.key, why))
            }
            Operation::List { directory, cursor } => self.list(&store, &directory, cursor).await,
            Operation::Delete { keys } => store.delete(&keys).await.map(|()| Response::Done),
        }
    }

    fn url(&self, request: &Request) -> Result<StoreUrl, Failure> {
        let is_write =
            matches!(request.operation, Operation::Put { .. } | Operation::PutPack { .. } | Operation::Delete { .. });
        match request.source.as_deref() {
            Some(_) if is_write => Err(misconfigured("the source of a restore is only read")),
            Some(source) => StoreUrl::parse(source).map_err(misconfigured),
            None => self.config.url.clone().ok_or_else(|| {
                misconfigured("object_store.url is not set; set it on every node, or name a store to read with --from")
            }),
        }
    }

    /// A store that fails to open is tried again by the next request.
    async fn store(&self, url: StoreUrl) -> Result<Arc<Store>, Failure> {
        if let Some(store) = self.reuse(&url) {
            return Ok(store);
        }
        let config = self.config.clone();
        let opened = tokio::task::spawn_blocking(move || Store::open(url, &config)).await;
        let store = opened.map_err(|_| misconfigured("the store's client failed to start; see the broker's log"))??;
        Ok(self.keep(Arc::new(store)))
    }

    fn reuse(&self, url: &StoreUrl) -> Option<Arc<Store>> {
        let store = lock(&self.open).iter().find(|store| store.url == *url).cloned()?;
        Some(self.keep(store))
    }

    fn keep(&self, store: Arc<Store>) -> Arc<Store> {
        let mut open = lock(&self.open);
        open.retain(|other| other.url != store.url);
        open.push_back(store.clone());
        if open.len() > STORES_MAX {
            open.pop_front();
        }
        store
    }

    fn seal(&self, key: &str, pieces: Vec<Bytes>) -> Result<Vec<u8>, Failure> {
        let bytes: usize = pieces.iter().map(Bytes::len).sum();
        if bytes > OBJECT_BYTES_MAX {
            return Err(misconfigured(format!(
                "object {key} has {bytes} bytes, at most {OBJECT_BYTES_MAX} are allowed"
            )));
        }
        self.key.seal(key, pieces).map_err(|error| unavailable(format!("cannot encrypt object {key}: {error}")))
    }

    async fn list(&self, store: &Store, directory: &str, cursor: Option<u64>) -> Outcome {
        let mut listing = match cursor {
            None => store.list(directory)?,
            Some(cursor) => self.resume(cursor).ok_or_else(|| {
                unavailable(format!("the listing of {directory}/ in {} has expired; start it again", store.url))
            })?,
        };
        let entries = store.page(directory, &mut listing).await?;
        let cursor = (entries.len() == LISTED_MAX).then(|| self.suspend(listing));
        Ok(Response::Listing { entries, cursor })
    }

    fn resume(&self, cursor: u64) -> Option<Listing> {
        lock(&self.listings).remove(&cursor)
    }

    fn suspend(&self, listing: Listing) -> u64 {
        let cursor = self.next_cursor.fetch_add(1, Ordering::Relaxed);
        let mut listings = lock(&self.listings);
        listings.insert(cursor, listing);
        if listings.len() > LISTINGS_MAX {
            drop(listings.pop_first());
        }
        cursor
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn undecryptable(key: &str, url: &StoreUrl, own: &BackupKey, why: Undecryptable) -> Failure {
    match why {
        Undecryptable::OtherKey(fingerprint) => misconfigured(format!(
            "object {key} in {url} is encrypted with another key ({fingerprint}, but this node has {}); add the key \
             that wrote it to object_store.key_file on every node, and restart",
            own.fingerprints()
        )),
        Undecryptable::Header => damaged(format!(
            "object {key} in {url} is damaged: its header is invalid; if a later release wrote it, upgrade this node"
        )),
        Undecryptable::Changed => damaged(format!(
            "object {key} in {url} is damaged: it fails authentication; replace it from a copy of the store"
        )),
    }
}
