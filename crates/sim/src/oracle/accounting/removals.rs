//! The rules and requests that remove cache keys and group offsets. Each must spare whatever it does not name.

use bytes::Bytes;
use lockgate_wire::ErrorKind;
use lockgate_wire::group::{GROUPS_TOPIC, coordinator_of};
use lockgate_wire::name::TopicName;
use lockgate_wire::op::Body;
use lockgate_wire::proto::cache_op::Expiry;
use lockgate_wire::proto::{self, CacheAction, CacheOp, CacheStatus, TopicKind};

use super::native::{Native, body_of};
use super::plan::LONG_MS;
use super::queue::record;
use super::{AccountingScope, PAUSE};
use crate::history::{AccountingEvent, Observation};
use crate::oracle::full_name;
use crate::oracle::program::Host;
use crate::rng::Rng;

const CACHE: &str = "bounded-cache";
const STREAM: &str = "committed-stream";
const KEYS: u8 = 32;
/// The cache has room for 25 of these.
const LARGE_VALUE_BYTES: usize = 40 << 10;
/// Eviction leaves at least so many.
const SURVIVORS: usize = 12;

pub(super) struct Remover {
    pub(super) host: Host,
    pub(super) native: Native,
}

/// Fills a cache with a default TTL and a size limit, and reads it back after the faults.
pub(super) async fn use_cache(host: Host, mut rng: Rng, scope: AccountingScope) {
    let (expires, evicts, overflows) = (rng.coin(), rng.coin(), rng.coin() && !scope.has_slow_paths);
    let ttl = format!("{}ms", if expires { 1_000 } else { LONG_MS });
    let eviction = if evicts { "evict_lru" } else { "reject" };
    let settings = [("ttl_ms", &*ttl), ("eviction", eviction), ("max_bytes", "1MiB"), ("max_batch_bytes", "64KiB")];
    let mut client = Remover::new(host);
    let Some(topic_id) = client.create(CACHE, TopicKind::Cache, 1, &settings).await else { return };
    let request = |op| proto::Cache { topic_id, ops: vec![op], ..Default::default() };
    let value = Bytes::from(vec![0; if overflows { LARGE_VALUE_BYTES } else { 8 }]);
    let mut lasting = Vec::new();
    for key in 0..KEYS {
        let persists = rng.coin();
        let expiry = persists.then_some(Expiry::Persist(true));
        let put = CacheOp { value: value.clone(), expiry, ..CacheOp::new(CacheAction::Put, vec![key].into()) };
        let response = client.attempt::<proto::CacheOk>(&request(put)).await;
        if response.is_ok_and(|response| response.results[0].status() == CacheStatus::Ok) && (persists || !expires) {
            lasting.push(key);
        }
        client.host.sleep(rng.below(PAUSE)).await;
    }
    client.await_settling().await;
    let mut found = Vec::new();
    for key in 0..KEYS {
        let get = request(CacheOp::new(CacheAction::Get, vec![key].into()));
        let response = client.repeat::<proto::CacheOk>(&get).await.0;
        found.extend(response.filter(|response| response.results[0].status() == CacheStatus::Ok).map(|_| key));
    }
    let may_have_evicted = evicts && overflows && (expires || found.len() >= SURVIVORS);
    let is_right = may_have_evicted || lasting.iter().all(|key| found.contains(key));
    client.check(is_right, "bounded caches", format!("a cache with {settings:?} has {found:?} instead of {lasting:?}"));
    // An expiry would be a write in the idle cluster.
    client.repeat::<proto::DeleteTopicOk>(&proto::DeleteTopic { name: CACHE.into() }).await;
}

/// Commits two offsets in each of three groups, and deletes one offset and one group.
pub(super) async fn use_groups(host: Host) {
    let mut client = Remover::new(host);
    // Only another workload creates the coordinators, whose partitions would double the size of a small cluster.
    let topic_id = loop {
        match client.host.catalog().topic_by_name(GROUPS_TOPIC) {
            Some(topic) => break topic.id.0,
            None if client.host.is_settling() => return,
            None => client.host.sleep(PAUSE).await,
        }
    };
    let Some(stream) = client.create(STREAM, TopicKind::Stream, 2, &[("max_batch_bytes", "8KiB")]).await else {
        return;
    };
    let address = |name: &str| (coordinator_of(&TopicName::parse(name).expect("the name is valid")), name.to_owned());
    let groups = [("spared", &[0, 1][..]), ("trimmed", &[1]), ("deleted", &[])];
    // A commit with an unknown outcome may arrive after the deletion.
    let mut may_return = false;
    for (name, _) in groups {
        let offset = |partition| proto::GroupOffset { topic_id: stream, partition, offset: 7, ..Default::default() };
        let ((partition, group), offsets) = (address(name), vec![offset(0), offset(1)]);
        let commit = proto::CommitOffsets { topic_id, partition, group, offsets, ..Default::default() };
        let (Some(proto::CommitOffsetsOk {}), was_unknown) = client.repeat(&commit).await else { return };
        may_return |= was_unknown;
    }
    let ((partition, group), offsets) =
        (address("trimmed"), vec![proto::TopicPartitions { topic_id: stream, partitions: vec![0] }]);
    let trimmed = client.repeat(&proto::DeleteOffsets { topic_id, partition, group, offsets }).await;
    may_return |= trimmed.0 != Some(proto::DeleteOffsetsOk {});
    let (partition, group) = address("deleted");
    client.repeat::<proto::DeleteGroupOk>(&proto::DeleteGroup { topic_id, partition, group }).await;
    client.await_settling().await;
    for (name, kept) in groups {
        let (partition, group) = address(name);
        let describe = proto::DescribeGroup { topic_id, partition, group, offsets_from: None };
        let offsets = client.repeat::<proto::DescribeGroupOk>(&describe).await.0.unwrap_or_default().offsets;
        let found = Vec::from_iter(offsets.iter().map(|offset| offset.partition));
        let is_right = found == kept || (may_return && found == [0, 1]);
        client.check(
            is_right,
            "checked group offsets",
            format!("group {name} has offsets for {found:?} instead of {kept:?}"),
        );
    }
}

impl Remover {
    pub(super) fn new(host: Host) -> Self {
        Self { native: Native::new(&host), host }
    }

    /// `None`: the faults have ended first.
    pub(super) async fn create(
        &mut self,
        name: &str,
        kind: TopicKind,
        partitions: u32,
        settings: &[(&str, &str)],
    ) -> Option<u64> {
        let settings = settings.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        let request = proto::CreateTopic {
            name: name.into(),
            kind: kind as i32,
            partitions,
            settings,
            replication_factor: 0,
            ..Default::default()
        };
        while !self.host.is_settling() {
            self.native.call::<proto::CreateTopicOk>(&request).await;
            if let Some(topic) = self.host.catalog().topic_by_name(&full_name(name)) {
                return Some(topic.id.0);
            }
        }
        None
    }

    pub(super) async fn attempt<R: Body>(&mut self, body: &impl Body) -> Result<R, ErrorKind> {
        let request = self.native.send(body, Vec::new()).await;
        let response = self.native.response(request).await.ok_or(ErrorKind::OutcomeUnknown)?;
        response.as_ref().map(body_of).map_err(|error| error.kind)
    }

    /// Repeats a request until it succeeds or its subject is missing. Also returns whether an outcome was unknown.
    pub(super) async fn repeat<R: Body>(&mut self, body: &impl Body) -> (Option<R>, bool) {
        let mut was_unknown = false;
        loop {
            match self.attempt(body).await {
                Ok(response) => return (Some(response), was_unknown),
                Err(ErrorKind::GroupNotFound | ErrorKind::TopicNotFound) => return (None, was_unknown),
                Err(kind) => was_unknown |= kind == ErrorKind::OutcomeUnknown,
            }
            self.host.sleep(PAUSE).await;
        }
    }

    pub(super) async fn await_settling(&self) {
        while !self.host.is_settling() {
            self.host.sleep(PAUSE).await;
        }
    }

    pub(super) fn check(&self, is_right: bool, variant: &'static str, failure: String) {
        record(&self.host, AccountingEvent::Covered(variant));
        if !is_right {
            self.host.record(Observation::Unexpected(failure));
        }
    }
}
