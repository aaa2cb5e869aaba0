//! Cache requests that survive a failover, and writes that a later writer can fence.
//!
//! A partition rejects a write whose sequence is below the last one of its writer id. All copiers of a migration share
//! one id, and put their epoch in the high bits of the sequence. One write therefore fences every earlier epoch.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use lockgate_client::core::Resend;
use lockgate_client::{Cache, Client, ClientError, ErrorKind, TopicSpec};
use lockgate_wire::proto::{self, CacheAction, CacheOp, CacheResult, CacheWriter, TopicKind};

use crate::Host;

/// The bits of a sequence that count the requests of one epoch.
const REQUEST_BITS: u32 = 40;
/// Fences every copier.
pub(crate) const LAST_EPOCH: u64 = u64::MAX >> REQUEST_BITS;

#[derive(Clone)]
pub(crate) struct Link {
    pub(crate) client: Client,
    pub(crate) timeout: Duration,
    /// The writer id and its next sequence. Without them, writes must be idempotent.
    writer: Option<(u64, Arc<AtomicU64>)>,
}

fn any_key(cache: &Cache, partition: u32) -> Bytes {
    let key = (0_u64..).map(|number| number.to_string()).find(|key| cache.partition_of(key.as_bytes()) == partition);
    key.unwrap_or_default().into()
}

impl Link {
    pub(crate) fn new(client: Client, timeout: Duration) -> Self {
        Self { client, timeout, writer: None }
    }

    /// Fences the earlier epochs of a writer, and returns a link that writes in this one.
    pub(crate) async fn fence(&self, cache: &Cache, id: u64, epoch: u64) -> Result<Self, ClientError> {
        let sequence = epoch << REQUEST_BITS;
        for partition in 0..cache.topic().partitions {
            // No key has version 0, so this write changes nothing.
            let nothing =
                CacheOp { if_version: Some(0), ..CacheOp::new(CacheAction::Delete, any_key(cache, partition)) };
            let writer = CacheWriter { id, sequence, resent_after_ms: None };
            self.send(cache, partition, vec![nothing], Some(writer)).await?;
        }
        Ok(Self { writer: Some((id, Arc::new(AtomicU64::new(sequence + 1)))), ..self.clone() })
    }

    /// Returns at least one result. A writer may have only one write in flight per partition.
    pub(crate) async fn execute(
        &self,
        cache: &Cache,
        partition: u32,
        ops: Vec<CacheOp>,
    ) -> Result<Vec<CacheResult>, ClientError> {
        let writer = self.writer.as_ref().filter(|_| ops.iter().any(CacheOp::is_write)).map(|(id, next)| CacheWriter {
            id: *id,
            sequence: next.fetch_add(1, Ordering::Relaxed),
            // A partition that has forgotten the writer, and with it a fence, then rejects the write.
            resent_after_ms: Some(u32::MAX),
        });
        self.send(cache, partition, ops, writer).await
    }

    async fn send(
        &self,
        cache: &Cache,
        partition: u32,
        ops: Vec<CacheOp>,
        writer: Option<CacheWriter>,
    ) -> Result<Vec<CacheResult>, ClientError> {
        let (topic_id, only_reads) = (cache.topic().id.0, !ops.iter().any(CacheOp::is_write));
        let request =
            proto::Cache { topic_id, partition, ops, writer, accepts_faults: only_reads, ..Default::default() };
        let resend = if only_reads { Resend::Safe } else { Resend::Repeatable };
        match self.client.request(&request, self.timeout, resend).await?.0 {
            proto::CacheOk { results } if (1..=request.ops.len()).contains(&results.len()) => Ok(results),
            _ => Err(ClientError::Protocol("the Cache response has the wrong number of results".into())),
        }
    }

    /// The totals of each partition.
    pub(crate) async fn totals(&self, cache: &Cache) -> Result<Vec<proto::ScanCacheOk>, ClientError> {
        let mut all = Vec::new();
        for partition in 0..cache.topic().partitions {
            all.push(self.totals_of(cache, partition).await?);
        }
        Ok(all)
    }

    pub(crate) async fn totals_of(&self, cache: &Cache, partition: u32) -> Result<proto::ScanCacheOk, ClientError> {
        let request = proto::ScanCache { topic_id: cache.topic().id.0, partition, ..Default::default() };
        Ok(self.client.request(&request, self.timeout, Resend::Safe).await?.0)
    }

    /// Whether the cache has ever had a key.
    pub(crate) async fn was_written(&self, cache: &Cache) -> Result<bool, ClientError> {
        for partition in 0..cache.topic().partitions {
            if self.version(cache, partition).await? > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// A partition's version, at which a watch starts. It counts every change and removal of a key.
    pub(crate) async fn version(&self, cache: &Cache, partition: u32) -> Result<u64, ClientError> {
        let watches = vec![proto::WatchedKey { key: any_key(cache, partition), ..Default::default() }];
        let request =
            proto::CacheTransaction { topic_id: cache.topic().id.0, partition, watches, ..Default::default() };
        let started: proto::CacheTransactionOk = self.client.request(&request, self.timeout, Resend::Safe).await?.0;
        Ok(started.watches.first().map_or(0, |watch| watch.position))
    }

    /// For each partition, the version since which only this link's writer has written to it, if that is known of all.
    /// The version of the settings comes last, because an eviction has no writer but needs a change of those.
    pub(crate) async fn sole_since(&self, cache: &Cache) -> Result<Option<Vec<u64>>, ClientError> {
        let own = self.writer.as_ref().map(|(id, _)| *id);
        let since = |totals: proto::ScanCacheOk| {
            totals.usage?.sole_writer.filter(|sole| Some(sole.id) == own).map(|sole| sole.since_version)
        };
        let settings = self.bounded(self.client.admin().describe_topic(&cache.topic().name)).await?.version;
        Ok(self.totals(cache).await?.into_iter().map(since).chain([Some(settings)]).collect())
    }

    /// Applies the link's timeout to a read of the client library.
    pub(crate) async fn bounded<T>(
        &self,
        read: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        let last = "Lockgate did not respond; check the cluster, or raise --timeout";
        let result = tokio::time::timeout(self.timeout, read).await;
        result.unwrap_or_else(|_| Err(ClientError::Unavailable { after: self.timeout, last: last.into() }))
    }
}

/// Opens a cache, and returns whether it had to be created.
pub(crate) async fn create_cache(client: &Client, name: &str) -> Result<(Cache, bool), ClientError> {
    match client.cache(name).await {
        Err(ClientError::NotFound(_)) => {}
        found => return Ok((found?, false)),
    }
    let spec = TopicSpec { name: name.into(), kind: TopicKind::Cache, ..TopicSpec::default() };
    let is_new = match client.admin().create_topic(spec).await {
        Err(ClientError::Refused(error)) if error.kind == ErrorKind::TopicExists => false,
        created => created.map(|_| true)?,
    };
    Ok((client.cache(name).await?, is_new))
}

pub(crate) async fn open_or_create(client: &Client, host: &dyn Host, name: &str) -> Result<Cache, ClientError> {
    let (cache, is_new) = create_cache(client, name).await?;
    if is_new {
        host.created(name);
    }
    Ok(cache)
}
