//! The sources that EVALSHA refers to. A broker keeps them per cache, and sends the source with every call.
//!
//! SCRIPT LOAD also reaches the leader of partition 0, where other brokers fetch what they miss. A client's pool may
//! load a script through one broker and call it through another.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use ring::digest::SHA1_FOR_LEGACY_USE_ONLY;

/// Lua's compiler cannot be interrupted, and takes quadratic time for some expressions.
pub(crate) const MAX_SOURCE_BYTES: usize = 256 << 10;
/// Beyond this many, all scripts have to prove again that they compile quickly.
const MAX_QUICK: usize = 4_096;
/// Beyond it, the cache with the most bytes loses the less recently used half of its scripts.
const MAX_BYTES: usize = 16 << 20;
/// Also bounds the number of scripts.
const OVERHEAD_BYTES: usize = 1024;

/// The length of a [`digest`].
pub(crate) const DIGEST_BYTES: usize = 40;

/// SHA-1 in hexadecimal.
pub(crate) fn digest(source: &[u8]) -> String {
    let hash = ring::digest::digest(&SHA1_FOR_LEGACY_USE_ONLY, source);
    hash.as_ref()
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

/// A broker's script cache.
#[derive(Default)]
pub struct Scripts(Mutex<Store>);

#[derive(Default)]
struct Store {
    /// By topic id and digest.
    topics: BTreeMap<u64, BTreeMap<Vec<u8>, Script>>,
    bytes: usize,
    uses: u64,
    /// The digests of long scripts that a worker thread has compiled quickly.
    quick: BTreeSet<String>,
}

struct Script {
    source: Bytes,
    last_use: u64,
}

fn size(scripts: &BTreeMap<Vec<u8>, Script>) -> usize {
    scripts.values().map(|script| script.source.len() + OVERHEAD_BYTES).sum()
}

impl Scripts {
    fn store(&self) -> MutexGuard<'_, Store> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn get(&self, topic_id: u64, digest: &[u8]) -> Option<Bytes> {
        let digest = <[u8; DIGEST_BYTES]>::try_from(digest).ok()?;
        let Store { topics, uses, .. } = &mut *self.store();
        let script = topics.get_mut(&topic_id)?.get_mut(&digest.to_ascii_lowercase())?;
        *uses += 1;
        script.last_use = *uses;
        Some(script.source.clone())
    }

    pub(crate) fn insert(&self, topic_id: u64, source: &[u8]) {
        if source.len() > MAX_SOURCE_BYTES {
            return;
        }
        let digest = digest(source).into_bytes();
        let Store { topics, bytes, uses, .. } = &mut *self.store();
        *uses += 1;
        let script = Script { source: Bytes::copy_from_slice(source), last_use: *uses };
        *bytes += source.len() + OVERHEAD_BYTES;
        let replaced = topics.entry(topic_id).or_default().insert(digest, script);
        *bytes -= replaced.map_or(0, |script| script.source.len() + OVERHEAD_BYTES);
        while *bytes > MAX_BYTES
            && let Some(largest) = topics.values_mut().max_by_key(|scripts| size(scripts))
        {
            let (before, mut uses) = (size(largest), Vec::from_iter(largest.values().map(|script| script.last_use)));
            let median = *uses.select_nth_unstable((largest.len() - 1) / 2).1;
            largest.retain(|_, script| script.last_use > median);
            *bytes -= before - size(largest);
            topics.retain(|_, scripts| !scripts.is_empty());
        }
    }

    pub(crate) fn remove(&self, topic_id: u64, source: &[u8]) {
        let digest = digest(source);
        let Store { topics, bytes, .. } = &mut *self.store();
        let removed = topics.get_mut(&topic_id).and_then(|scripts| scripts.remove(digest.as_bytes()));
        *bytes -= removed.map_or(0, |script| script.source.len() + OVERHEAD_BYTES);
        topics.retain(|_, scripts| !scripts.is_empty());
    }

    pub(crate) fn compiles_quickly(&self, source: &[u8]) -> bool {
        let digest = digest(source);
        self.store().quick.contains(&digest)
    }

    pub(crate) fn note_quick(&self, source: &[u8]) {
        let digest = digest(source);
        let Store { quick, .. } = &mut *self.store();
        if quick.len() == MAX_QUICK {
            quick.clear();
        }
        quick.insert(digest);
    }

    pub(crate) fn flush(&self, topic_id: u64) {
        let Store { topics, bytes, .. } = &mut *self.store();
        *bytes -= topics.remove(&topic_id).as_ref().map_or(0, size);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cache_neither_sees_nor_displaces_the_scripts_of_another() {
        let (scripts, name) = (Scripts::default(), digest(b"return 1"));
        scripts.insert(1, b"return 1");
        (0..20_000).for_each(|number| scripts.insert(2, format!("return -{number}").as_bytes()));
        assert!(scripts.store().bytes <= MAX_BYTES);
        assert_eq!([1, 2].map(|topic_id| scripts.get(topic_id, name.as_bytes())), [Some("return 1".into()), None]);
    }
}
