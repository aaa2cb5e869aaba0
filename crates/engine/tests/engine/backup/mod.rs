//! Backups, restores and tiering on an object store in memory. This file has the fixture.
//!
//! `work::backup` and `groups::backup` cover queues and consumer groups.

mod copies;
mod definitions;
mod holds;
mod lost_objects;
mod missing_points;
mod packs;
mod points;
mod restore;
mod tiering;

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use lockgate_engine::BackupSettings;
use lockgate_wire::batch::{BatchBuilder, Codec, Record, decode, split};
use lockgate_wire::proto::{self, BackupAction, TopicKind};
use lockgate_wire::{Error, ErrorKind, Uid};

use crate::support::{Brokers, Cluster, Layout, Store, pairs, publish};

const ORDERS: (&str, u32) = ("orders", 0);
/// More than an object holds, so each record has its own. Its key contains `-{offset}-{offset + 1}-`.
const VALUE_BYTES: usize = 1_100;
const TIMESTAMP_MS: i64 = 1_600_000_000_000;

/// A record's offset, its batch's append time, and the record.
type Stored = (u64, i64, Record);

/// Small objects and pages. Only manual points fall within a test.
fn settings() -> BackupSettings {
    let interval_ms = 3_600_000;
    BackupSettings {
        has_store: true,
        interval_ms,
        object_bytes: 1_024,
        page_extents: 4,
        pack_members: None,
        ..BackupSettings::default()
    }
}

fn brokers_with(layout: Layout, settings: BackupSettings) -> Brokers {
    Brokers::with(layout, |config| config.limits.backup = settings)
}

pub(crate) fn with_shards(shards: u16) -> Brokers {
    Brokers::with(Layout::Standalone, |config| (config.limits.backup, config.shards) = (settings(), shards))
}

pub(crate) fn with_store(layout: Layout) -> Brokers {
    brokers_with(layout, settings())
}

/// The stream `orders` with this many records.
fn with_orders(layout: Layout, settings: &[(&str, &str)], records: u64) -> Brokers {
    let mut brokers = with_store(layout);
    brokers.create("orders", TopicKind::Stream, 1, settings);
    brokers.fill(ORDERS, 0..records);
    brokers
}

/// The request that starts a new job.
pub(crate) fn job(action: BackupAction) -> proto::Backup {
    static JOBS: AtomicU64 = AtomicU64::new(1);
    proto::Backup { action: action as i32, job: JOBS.fetch_add(1, Ordering::Relaxed), ..Default::default() }
}

fn numbered(number: u64, bytes: usize) -> Record {
    let mut value = format!("<{number}>").into_bytes();
    value.resize(bytes, b'.');
    Record { value: Some(value.into()), timestamp_ms: TIMESTAMP_MS + number as i64, ..Record::default() }
}

fn offsets(records: &[Stored]) -> Vec<u64> {
    records.iter().map(|(offset, ..)| *offset).collect()
}

/// The key of the one object that has this part in its key.
fn key_with(store: &Store, part: &str) -> String {
    let mut keys: Vec<_> = store.keys().into_iter().filter(|key| key.contains(part)).collect();
    assert_eq!(keys.len(), 1, "{part} in {:?}", store.keys());
    keys.remove(0)
}

/// Removes that object, and returns its key.
fn lose(brokers: &Brokers, part: &str) -> String {
    let key = key_with(&brokers.cluster.store, part);
    brokers.cluster.store.state().memory.objects.remove(&key);
    key
}

/// The operator's commands.
impl Brokers {
    /// Waits for five minutes at most.
    #[track_caller]
    pub(crate) fn eventually(&mut self, mut holds: impl FnMut(&mut Self) -> bool) {
        let deadline_ms = self.now_ms() + 300_000;
        while !holds(self) {
            assert!(self.now_ms() < deadline_ms, "timed out: {:?} {:?}", self.backup_status(), self.health());
            self.advance(200);
        }
    }

    /// Repeats a job's request until it is done.
    pub(crate) fn run_job(&mut self, request: &proto::Backup) -> Result<proto::BackupOk, Error> {
        let mut result = Ok(proto::BackupOk::default());
        self.eventually(|brokers| {
            result = brokers.manage(request);
            !result.as_ref().is_ok_and(|response| !response.is_done)
        });
        result
    }

    fn backup_status(&mut self) -> proto::BackupStatus {
        self.manage::<_, proto::BackupOk>(&job(BackupAction::Status)).unwrap().status.unwrap()
    }

    /// Creates a point, and returns its id.
    pub(crate) fn back_up(&mut self) -> String {
        self.run_job(&job(BackupAction::Create)).unwrap().points.remove(0).id
    }

    /// Starts a new archive, and returns its first point.
    fn back_up_fully(&mut self) -> String {
        self.run_job(&proto::Backup { is_full: true, ..job(BackupAction::Create) }).unwrap().points.remove(0).id
    }

    fn verify(&mut self, point: &str) -> proto::BackupOk {
        self.run_job(&proto::Backup { point: point.into(), ..job(BackupAction::Verify) }).unwrap()
    }

    #[track_caller]
    fn assert_intact(&mut self, point: &str) {
        let verified = self.verify(point);
        assert!(verified.problem_count == 0 && verified.verified_objects > 1, "{verified:?}");
    }

    pub(crate) fn release_holds(&mut self) {
        self.run_job(&job(BackupAction::Release)).unwrap();
    }

    /// Waits until the restore has succeeded.
    fn await_restore(&mut self) -> proto::RestoreStatus {
        self.eventually(|brokers| brokers.backup_status().restore.unwrap().is_done);
        let restore = self.backup_status().restore.unwrap();
        assert!(!restore.has_failed, "{restore:?}");
        restore
    }

    pub(crate) fn restore_point(&mut self, point: &str) -> proto::RestoreStatus {
        self.run_job(&proto::Backup { point: point.into(), ..job(BackupAction::Restore) }).unwrap();
        self.await_restore()
    }

    pub(crate) fn restore_topic(&mut self, topic: &str, name: &str) -> Result<proto::RestoreStatus, Error> {
        self.run_job(&proto::Backup { topic: topic.into(), name: name.into(), ..job(BackupAction::Restore) })?;
        Ok(self.await_restore())
    }

    /// Destroys this cluster. A new, empty one takes over its store.
    pub(crate) fn successor(self, layout: Layout) -> Self {
        let previous = self.cluster.nodes.iter().flatten().next().unwrap().config.clone();
        let configs = Self::configs(layout, |config| {
            config.cluster = Uid([previous.cluster.0[0] + 1; 16]);
            config.limits.backup = previous.limits.backup;
        });
        let mut cluster = Cluster::starting_at(configs, self.cluster.now);
        cluster.store = self.cluster.store.clone();
        Self::on(layout, cluster)
    }

    /// Creates a point, and restores it into a successor.
    pub(crate) fn restored_into(mut self, layout: Layout) -> Self {
        let point = self.back_up();
        let mut successor = self.successor(layout);
        successor.restore_point(&point);
        successor
    }

    /// The impairments of all running nodes.
    fn health(&self) -> Vec<String> {
        let shards = self.cluster.nodes.iter().flatten().flat_map(|node| &node.shards);
        shards.flat_map(|shard| shard.impairments()).collect()
    }

    fn reports(&self, start: &str) -> bool {
        self.health().iter().any(|message| message.starts_with(start))
    }
}

/// A client's requests to streams.
impl Brokers {
    /// Publishes one batch per record.
    fn put_records(&mut self, partition: (&str, u32), records: impl IntoIterator<Item = Record>) {
        let proto::TopicTopology { topic_id, partitioning_version, .. } = self.topology(partition.0);
        let request = proto::Publish { partitioning_version, ..publish(topic_id, partition.1) };
        for record in records {
            let mut builder = BatchBuilder::new(Codec::None);
            builder.push(&record).unwrap();
            self.call_with(partition, &request, builder.build(None)).unwrap();
        }
    }

    fn fill(&mut self, partition: (&str, u32), numbers: Range<u64>) {
        self.put_records(partition, numbers.map(|number| numbered(number, VALUE_BYTES)));
    }

    /// From the log start to the high watermark.
    fn bounds(&mut self, partition: (&str, u32)) -> Range<u64> {
        let topic_id = self.topology(partition.0).topic_id;
        let request = proto::ListOffsets { topic_id, partition: partition.1, timestamp_ms: None, ..Default::default() };
        let listed: proto::ListOffsetsOk = self.call(partition, &request).unwrap();
        listed.earliest_offset..listed.high_watermark
    }

    fn fetch_request(&mut self, partition: (&str, u32), offset: u64) -> proto::Fetch {
        let topic_id = self.topology(partition.0).topic_id;
        proto::Fetch {
            topic_id,
            partition: partition.1,
            offset,
            max_bytes: 1 << 20,
            max_wait_ms: 0,
            ..Default::default()
        }
    }

    /// The error of one attempt at a fetch.
    fn fetch_error(&mut self, partition: (&str, u32), offset: u64) -> Error {
        let (request, client) = (self.fetch_request(partition, offset), self.connect(partition));
        let mut attempt = || self.request(&client, &request, Bytes::new()).map(drop).unwrap_err();
        // A follower that cannot read leaves the reason to the leader.
        Some(attempt()).filter(|error| !error.message.contains("follower")).unwrap_or_else(attempt)
    }

    fn fetch_all(&mut self, partition: (&str, u32)) -> Vec<Stored> {
        let bounds = self.bounds(partition);
        let (mut fetch, mut all) = (self.fetch_request(partition, bounds.start), Vec::new());
        while fetch.offset < bounds.end {
            let response = self.call_with(partition, &fetch, Bytes::new()).unwrap();
            let fetched: proto::FetchOk = response.message().unwrap();
            for (at, batch) in split(response.payload).enumerate() {
                let records = decode(batch.unwrap(), 1 << 26).unwrap().records.into_iter();
                let wanted = records.filter(|(offset, _)| offset.0 >= fetch.offset);
                all.extend(wanted.map(|(offset, record)| (offset.0, fetched.append_time_ms[at], record)));
            }
            assert!(fetched.next_offset > fetch.offset, "no progress at {}", fetch.offset);
            fetch.offset = fetched.next_offset;
        }
        all
    }

    fn purge_before(&mut self, partition: (&str, u32), before: u64) {
        let topic_id = self.topology(partition.0).topic_id;
        let request = proto::Purge { topic_id, partition: partition.1, before: Some(before) };
        assert_eq!(self.call::<_, proto::PurgeOk>(partition, &request).unwrap().earliest_offset, before);
    }

    fn first_partition(&mut self, topic: &str) -> proto::PartitionDescription {
        let request = proto::DescribeTopic { name: topic.into() };
        self.manage::<_, proto::DescribeTopicOk>(&request).unwrap().partitions.remove(0)
    }

    /// Waits until the leader of a topic's first partition stores fewer bytes than this.
    pub(crate) fn await_eviction(&mut self, topic: &str, bytes: usize) {
        self.eventually(|brokers| {
            let partition = brokers.first_partition(topic);
            partition.error.is_none() && partition.high_watermark > 0 && partition.size_bytes < bytes as u64
        });
    }
}
