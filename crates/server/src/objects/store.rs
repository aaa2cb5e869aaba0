//! One object store: its requests, with names relative to its URL, on objects that are already encrypted.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use lockgate_engine::object_store::{Entry, Failure, FailureKind, LISTED_MAX, OBJECT_BYTES_MAX, required_marker};
use lockgate_wire::WallMs;
use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt as _, PutPayload};

use super::cloud;
use super::failures::{CHECK_ADDRESS, classify, damaged, is_bad_request, misconfigured, root_cause, unavailable};
use super::key::OVERHEAD_BYTES;
use crate::config::ObjectStoreConfig;
use crate::config::store_url::{Provider, StoreUrl};

const STORED_BYTES_MAX: u64 = (OBJECT_BYTES_MAX + OVERHEAD_BYTES) as u64;

/// The rest of a listing.
pub(super) type Listing = BoxStream<'static, object_store::Result<ObjectMeta>>;

pub(super) struct Store {
    pub(super) url: StoreUrl,
    client: Box<dyn ObjectStore>,
    /// Takes over the uploads once it succeeds where the other is rejected. Checksums cost CPU time, and some
    /// S3-compatible stores reject them.
    pub(super) checksumming: Option<Box<dyn ObjectStore>>,
    needs_checksums: AtomicBool,
    /// Empty, or ends with a slash.
    prefix: String,
    /// The canonical path of a directory.
    root: Option<PathBuf>,
}

impl Store {
    /// Blocks on the file system, but sends no request.
    pub(super) fn open(url: StoreUrl, config: &ObjectStoreConfig) -> Result<Self, Failure> {
        let unusable = |error: object_store::Error| {
            misconfigured(format!(
                "cannot use {url}: {}; check the object_store settings, and the broker's credentials",
                root_cause(&error)
            ))
        };
        match &url {
            StoreUrl::Bucket { provider, name, .. } => {
                let client = cloud::client(*provider, name, config).map_err(unusable)?;
                let with_checksums = || cloud::s3_with_checksums(AmazonS3Builder::from_env(), name, config);
                let checksumming =
                    matches!(provider, Provider::S3).then(with_checksums).transpose().map_err(unusable)?;
                Ok(Self { checksumming, ..Self::with_client(url.clone(), client) })
            }
            StoreUrl::Directory(path) => {
                let root = existing_directory(path).map_err(|error| no_directory(&url, &error))?;
                let files = LocalFileSystem::new_with_prefix(&root).map_err(unusable)?;
                let client = Box::new(files.with_fsync(true).with_automatic_cleanup(true));
                Ok(Self { root: Some(root), ..Self::with_client(url.clone(), client) })
            }
        }
    }

    pub(super) fn with_client(url: StoreUrl, client: Box<dyn ObjectStore>) -> Self {
        let prefix = match &url {
            StoreUrl::Bucket { prefix, .. } => prefix.clone(),
            StoreUrl::Directory(_) => String::new(),
        };
        Self { url, client, checksumming: None, needs_checksums: AtomicBool::new(false), prefix, root: None }
    }

    fn path(&self, key: &str) -> Result<Path, Failure> {
        Path::parse(format!("{}{key}", self.prefix)).map_err(|_| damaged(format!("{key:?} is not an object's name")))
    }

    /// Fails if the directory has vanished, as with an unmounted volume. The library would create it again on the
    /// parent's file system, and would take it as empty.
    async fn check_root(&self) -> Result<(), Failure> {
        let Some(root) = self.root.clone() else { return Ok(()) };
        match tokio::task::spawn_blocking(move || existing_directory(&root)).await {
            Ok(found) => found.map(drop).map_err(|error| no_directory(&self.url, &error)),
            Err(_) => Err(unavailable(format!("the check of {} was interrupted", self.url))),
        }
    }

    /// Fails if a directory lacks the marker of this object's archive. An unmounted volume leaves its mount point
    /// behind, where an upload would succeed on the wrong disk.
    async fn check_marker(&self, key: &str) -> Result<(), Failure> {
        let Some((root, marker)) = self.root.as_ref().zip(required_marker(key)) else { return Ok(()) };
        let path = root.join(&marker);
        let action = format!("cannot write object {key} in {}", self.url);
        match tokio::task::spawn_blocking(move || path.try_exists()).await {
            Ok(Ok(true)) => Ok(()),
            Ok(Ok(false)) => Err(misconfigured(format!(
                "{action}: the directory lacks this cluster's archive ({marker}); mount it, or correct object_store.url"
            ))),
            Ok(Err(error)) => Err(unavailable(format!("{action}: cannot check {marker}: {error}; check the volume"))),
            Err(_) => Err(unavailable(format!("{action}: the check of {marker} was interrupted"))),
        }
    }

    /// For a request that needs no existing object: "not found" then refers to the store.
    fn failure(&self, action: &str, error: &object_store::Error) -> Failure {
        let action = format!("{action} in {}", self.url);
        match classify(&action, error) {
            Failure { kind: FailureKind::Missing, .. } => {
                misconfigured(format!("cannot {action}: the bucket does not exist; {CHECK_ADDRESS}"))
            }
            failure => failure,
        }
    }

    pub(super) async fn put(&self, key: &str, object: Vec<u8>) -> Result<(), Failure> {
        let path = self.path(key)?;
        self.check_root().await?;
        // The volume may be mounted or unmounted during the upload, so one check is not enough.
        self.check_marker(key).await?;
        let uploaded = self.upload(&path, object.into()).await;
        uploaded.map_err(|error| self.failure(&format!("write object {key}"), &error))?;
        self.check_marker(key).await
    }

    async fn upload(&self, path: &object_store::path::Path, payload: PutPayload) -> object_store::Result<()> {
        let Some(checksumming) = &self.checksumming else { return self.client.put(path, payload).await.map(drop) };
        if !self.needs_checksums.load(Ordering::Relaxed) {
            match self.client.put(path, payload.clone()).await {
                Err(error) if is_bad_request(&error) => {}
                stored => return stored.map(drop),
            }
        }
        checksumming.put(path, payload).await?;
        self.needs_checksums.store(true, Ordering::Relaxed);
        Ok(())
    }

    pub(super) async fn get(&self, key: &str) -> Result<Vec<u8>, Failure> {
        let path = self.path(key)?;
        let failed = |error: object_store::Error| classify(&format!("read object {key} in {}", self.url), &error);
        let found = self.client.get(&path).await.map_err(failed);
        if found.is_err() {
            self.check_root().await?;
        }
        let found = found?;
        if found.meta.size > STORED_BYTES_MAX {
            return Err(damaged(format!(
                "object {key} in {} is damaged: it has {} bytes, but no object exceeds {STORED_BYTES_MAX}",
                self.url, found.meta.size
            )));
        }
        // This takes over the buffer, unless the HTTP client still shares it.
        found.bytes().await.map(Vec::from).map_err(failed)
    }

    /// Returns fewer bytes if the object ends earlier.
    pub(super) async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Vec<u8>, Failure> {
        let path = self.path(key)?;
        match self.client.get_range(&path, range.clone()).await {
            Ok(bytes) => Ok(bytes.into()),
            Err(error) => {
                self.check_root().await?;
                let failure = classify(&format!("read object {key} in {}", self.url), &error);
                // Stores reject a range beyond the end in different ways.
                let is_short = failure.kind != FailureKind::Missing
                    && self.client.head(&path).await.is_ok_and(|found| found.size <= range.start);
                if is_short { Ok(Vec::new()) } else { Err(failure) }
            }
        }
    }

    pub(super) fn list(&self, directory: &str) -> Result<Listing, Failure> {
        Ok(self.client.list(Some(&self.path(directory)?)))
    }

    /// The next entries; fewer than [`LISTED_MAX`] at the end. Files of other programs are left out.
    pub(super) async fn page(&self, directory: &str, listing: &mut Listing) -> Result<Vec<Entry>, Failure> {
        let mut entries = Vec::new();
        while entries.len() < LISTED_MAX {
            let Some(next) = listing.next().await else { break };
            let meta = next.map_err(|error| self.failure(&format!("list {directory}/"), &error))?;
            let location: &str = meta.location.as_ref();
            if let Some(key) = location.strip_prefix(self.prefix.as_str()).filter(|key| is_key(key)) {
                entries.push(Entry { key: key.to_owned(), modified: WallMs(meta.last_modified.timestamp_millis()) });
            }
        }
        self.check_root().await?;
        Ok(entries)
    }

    pub(super) async fn delete(&self, keys: &[String]) -> Result<(), Failure> {
        let mut paths: Vec<object_store::Result<Path>> = Vec::with_capacity(keys.len());
        for key in keys {
            paths.push(Ok(self.path(key)?));
        }
        let mut results = self.client.delete_stream(stream::iter(paths).boxed());
        while let Some(result) = results.next().await {
            let Err(error) = result else { continue };
            let failure = classify(&format!("delete objects in {}", self.url), &error);
            if failure.kind != FailureKind::Missing {
                return Err(failure);
            }
        }
        self.check_root().await
    }
}

fn is_key(text: &str) -> bool {
    text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'z' | b'-' | b'/'))
}

fn existing_directory(path: &std::path::Path) -> io::Result<PathBuf> {
    let path = fs::canonicalize(path)?;
    if fs::metadata(&path)?.is_dir() { Ok(path) } else { Err(io::ErrorKind::NotADirectory.into()) }
}

fn no_directory(url: &StoreUrl, error: &io::Error) -> Failure {
    let message =
        format!("cannot use the directory {url}: {error}; it must exist on every node: mount it, or correct the URL");
    match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory | io::ErrorKind::PermissionDenied => {
            misconfigured(message)
        }
        _ => unavailable(message),
    }
}
