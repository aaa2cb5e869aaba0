//! Bounded sets of keys, and listings of the keys on either side.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lockgate_client::{Cache, KeyCursor};
use lockgate_wire::cache::{MAX_SCAN_KEYS, split_database};
use lockgate_wire::display;

use super::job::Selection;
use crate::Finding;
use crate::fault::Fault;
use crate::link::Link;
use crate::redis::client::{Code, Command, Redis, Reply, ScanCursor};
use crate::redis::import::report::Skip;
use crate::redis::import::target::STAGING_PREFIX;

/// The keys that are read in one pipeline.
pub(super) const BATCH_KEYS: usize = 1000;
const MAX_SET_BYTES: usize = 64 << 20;
/// The memory of a set's entry, besides its name.
const ENTRY_BYTES: usize = 80;
const MAX_LISTED_KEYS: usize = 100;

/// Names of keys. Once it is incomplete, it stands for any key.
#[derive(Default)]
pub(super) struct KeySet {
    pub(super) names: BTreeSet<Bytes>,
    pub(super) is_incomplete: bool,
    bytes: usize,
}

impl KeySet {
    pub(super) fn insert(&mut self, name: Bytes) {
        let bytes = name.len() + ENTRY_BYTES;
        if self.bytes + bytes > MAX_SET_BYTES {
            self.is_incomplete |= !self.names.contains(&name);
        } else if self.names.insert(name) {
            self.bytes += bytes;
        }
    }

    pub(super) fn remove(&mut self, name: &[u8]) {
        if self.names.remove(name) {
            self.bytes -= name.len() + ENTRY_BYTES;
        }
    }

    /// Whether it should be emptied soon.
    pub(super) fn is_filling(&self) -> bool {
        self.bytes > MAX_SET_BYTES / 4
    }
}

/// Errors about single keys, by database and name.
#[derive(Default)]
pub(super) struct KeyErrors {
    pub(super) listed: BTreeMap<(u32, Bytes), Finding>,
    pub(super) has_unlisted: bool,
}

impl KeyErrors {
    pub(super) fn add(&mut self, database: u32, name: &[u8], problem: &str, remedy: &str) {
        let key = (database, Bytes::copy_from_slice(name));
        if self.listed.len() < MAX_LISTED_KEYS || self.listed.contains_key(&key) {
            let subject = format!("key {} of database {database}", display::quoted(name));
            self.listed.insert(key, Finding::error(subject, problem, remedy));
        } else {
            self.has_unlisted = true;
        }
    }

    pub(super) fn skip(&mut self, database: u32, name: &[u8], skip: &Skip) {
        let remedy = format!("{}, or copy to a new cache with a --match that omits it", skip.remedy());
        self.add(database, name, &format!("it cannot be copied: {}", skip.problem()), &remedy);
    }

    pub(super) fn findings(&self) -> Vec<Finding> {
        let problem = format!("only the first {MAX_LISTED_KEYS} keys with errors are listed");
        let rest = self.has_unlisted.then(|| Finding::error("further keys", problem, "resolve those, and try again"));
        self.listed.values().cloned().chain(rest).collect()
    }
}

/// Stored keys by database, without their prefixes.
pub(super) fn by_database<'a>(stored: impl IntoIterator<Item = &'a Bytes>) -> BTreeMap<u32, Vec<Bytes>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for key in stored {
        let (database, name) = split_database(key);
        all.entry(database).or_default().push(key.slice_ref(name));
    }
    all
}

/// Splits names into those that the source has, or refuses to tell about, and those that it lacks.
pub(super) async fn split_existing(
    source: &mut Redis,
    database: u32,
    names: &[Bytes],
) -> Result<(Vec<Bytes>, Vec<Bytes>), Fault> {
    if !source.try_select(database).await? {
        return Ok((Vec::new(), names.to_vec()));
    }
    let commands: Vec<Command> = names.iter().map(|name| vec!["EXISTS".into(), name.clone()]).collect();
    let (mut present, mut absent) = (Vec::new(), Vec::new());
    for (name, reply) in names.iter().zip(source.pipeline(&commands).await?) {
        match reply {
            Reply::Integer(0) => absent.push(name.clone()),
            Reply::Integer(_) | Reply::Error(Code::KeyDenied, _) => present.push(name.clone()),
            _ => return Err(source.unexpected(&reply)),
        }
    }
    Ok((present, absent))
}

/// Lists the selected keys of the source.
pub(super) struct SourceScan {
    databases: Vec<u32>,
    pattern: Bytes,
    cursor: Option<ScanCursor>,
}

impl SourceScan {
    pub(super) fn new(databases: Vec<u32>, selection: &Selection) -> Self {
        Self { databases, pattern: selection.glob(), cursor: None }
    }

    /// The next names with their database, which the source has then selected.
    pub(super) async fn next(&mut self, source: &mut Redis) -> Result<Option<(u32, Vec<Bytes>)>, Fault> {
        let Some(&database) = self.databases.last() else { return source.confirm_topology().await.map(|()| None) };
        source.select(database).await?;
        let (cursor, names) = source.scan(self.cursor.take().unwrap_or_default(), &self.pattern).await?;
        self.databases.pop_if(|_| cursor.is_none());
        self.cursor = cursor;
        let names = names.iter().map(|name| name.text().ok_or_else(|| source.unexpected(name)));
        Ok(Some((database, names.collect::<Result<_, _>>()?)))
    }
}

/// One page of the cache's keys.
pub(super) struct TargetPage {
    /// The temporary keys of a copier.
    pub(super) staging: Vec<Bytes>,
    pub(super) selected: BTreeMap<u32, Vec<Bytes>>,
    pub(super) next: Option<KeyCursor>,
}

impl TargetPage {
    pub(super) async fn read(link: &Link, cache: &Cache, at: KeyCursor, selection: &Selection) -> Result<Self, Fault> {
        let page = link.bounded(cache.keys("", at, MAX_SCAN_KEYS)).await?;
        let (staging, mut others): (Vec<_>, Vec<_>) =
            page.keys.into_iter().map(|one| one.key).partition(|key| key.starts_with(STAGING_PREFIX.as_bytes()));
        others.retain(|key| selection.has_stored(key));
        Ok(Self { staging, selected: by_database(&others), next: page.next })
    }
}
