//! Following the changes of a cache, with one long poll per partition.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use lockgate_wire::proto::{self, WatchCacheOk};
use tokio::task::JoinSet;

use super::Cache;
use crate::core::Resend;
use crate::error::ClientError;

const POLL_TIME: Duration = Duration::from_secs(10);
/// The watcher of a cache with more partitions gets its own connections. It has a long poll in every partition, and a
/// broker stops reading from a connection that has too many requests in flight.
const SHARED_PARTITIONS_MAX: u32 = 16;

/// What a [`CacheWatcher`] reports.
#[derive(Clone, PartialEq, Debug)]
pub enum CacheChange {
    /// A key was written, deleted, touched, evicted or has expired.
    Event {
        /// The key's partition.
        partition: u32,
        /// The change.
        event: proto::CacheEvent,
    },
    /// Changes were missed, because the watcher fell behind or the leader changed. Read again what you need.
    Resync {
        /// The partition concerned.
        partition: u32,
    },
}

/// The changes of keys with a prefix, in order per partition. Created by [`Cache::watch`].
pub struct CacheWatcher {
    cache: Cache,
    prefix: Bytes,
    /// Each yields its partition, its starting position and its outcome.
    polls: JoinSet<(u32, u64, Result<WatchCacheOk, ClientError>)>,
    ready: VecDeque<CacheChange>,
}

impl Cache {
    /// Watches the keys with this prefix. Every change after this returns is reported, or covered by a resync.
    /// The watcher of a cache with more than 16 partitions opens its own connections.
    pub async fn watch(&self, prefix: impl AsRef<[u8]>) -> Result<CacheWatcher, ClientError> {
        let prefix = Bytes::copy_from_slice(prefix.as_ref());
        let mut cache = self.clone();
        if self.topic().partitions > SHARED_PARTITIONS_MAX {
            cache.client = self.client.beside().await?;
            // The new client learns the leaders from this.
            cache.client.topology(&self.topic().name).await?;
        }
        let mut watcher = CacheWatcher { cache, prefix, polls: JoinSet::new(), ready: VecDeque::new() };
        for partition in 0..self.topic().partitions {
            let start = watcher.cache.changes(partition, watcher.prefix.clone(), None, Duration::ZERO).await?;
            watcher.poll(partition, start.position);
        }
        Ok(watcher)
    }

    /// One long poll for a partition's changes after an earlier response's position. Without one, it returns the
    /// current position at once.
    pub async fn changes(
        &self,
        partition: u32,
        prefix: Bytes,
        after: Option<u64>,
        max_wait: Duration,
    ) -> Result<WatchCacheOk, ClientError> {
        let (topic_id, max_wait_ms) =
            (self.client.id_of(self.topic())?, max_wait.as_millis().try_into().unwrap_or(u32::MAX));
        let request = proto::WatchCache { topic_id, partition, prefix, after, max_wait_ms };
        let timeout = self.client.timeout().saturating_add(max_wait);
        Ok(self.client.exchange(&request, None, timeout, Resend::Safe).await?.0)
    }
}

impl CacheWatcher {
    /// Waits for the next change. Cancel-safe. After [`ClientError::Unavailable`], the watcher continues where it was.
    pub async fn next(&mut self) -> Result<CacheChange, ClientError> {
        loop {
            if let Some(change) = self.ready.pop_front() {
                return Ok(change);
            }
            let Some(Ok((partition, after, outcome))) = self.polls.join_next().await else {
                return Err(ClientError::Closed);
            };
            self.poll(partition, outcome.as_ref().map_or(after, |response| response.position));
            let WatchCacheOk { events, resync, .. } = outcome?;
            self.ready.extend(resync.then_some(CacheChange::Resync { partition }));
            self.ready.extend(events.into_iter().map(|event| CacheChange::Event { partition, event }));
        }
    }

    fn poll(&mut self, partition: u32, after: u64) {
        let (cache, prefix) = (self.cache.clone(), self.prefix.clone());
        self.polls
            .spawn(async move { (partition, after, cache.changes(partition, prefix, Some(after), POLL_TIME).await) });
    }
}
