//! A `read_committed` consumer without a group. It follows the topic during the faults, and then audits it: it waits
//! for the stable offsets, reads the groups' offsets, finishes its pass, and reads everything again.

use std::collections::BTreeMap;
use std::rc::Rc;

use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{ApiKey, BrokerId, ListOffsetsRequest};

use super::requests::read_offset;
use super::{PARTITIONS, Progress, TOPIC, decode_batches};
use crate::frontends::kafka::{FetchSession, Offsets, text};
use crate::history::{ClientNo, KafkaTransactionEvent, Observation, TransactionalRecord};
use crate::oracle::kafka::connections::{Connections, Target};
use crate::time::{MS, SECOND, Time};

const READ_UNCOMMITTED: i8 = 0;
const READ_COMMITTED: i8 = 1;
/// The timestamp that requests a partition's end.
const LATEST: i64 = -1;
/// The time limit for the stable offsets, which includes the election of a coordinator.
const STABLE_BOUND: Time = 60 * SECOND;

/// An offset of each partition.
type Ends = [i64; PARTITIONS];

pub(super) struct Reader {
    connections: Connections,
    progress: Rc<Progress>,
    positions: Ends,
    /// The records of this pass.
    records: Vec<TransactionalRecord>,
    sessions: BTreeMap<Target, FetchSession>,
}

impl Reader {
    pub(super) fn new(connections: Connections, progress: Rc<Progress>) -> Self {
        Self { connections, progress, positions: [0; PARTITIONS], records: Vec::new(), sessions: BTreeMap::new() }
    }

    pub(super) async fn run(mut self, producers: [ClientNo; 2]) {
        let (host, progress) = (self.connections.host.clone(), self.progress.clone());
        while !host.is_settling() || progress.running_producers.get() > 0 {
            if progress.has_started.get() {
                self.poll([i64::MAX; PARTITIONS]).await;
            }
            host.sleep(self.connections.rng.magnitude(50 * MS..=SECOND)).await;
        }
        if !progress.has_started.get() {
            return;
        }
        let Some(ends) = self.wait_for_stable_offsets().await else {
            progress.is_stuck.set(true);
            return;
        };
        for producer in producers {
            while read_offset(&mut self.connections, producer).await.is_none() {
                self.connections.back_off_unless(false).await;
            }
        }
        self.finish_pass(ends).await;
        self.finish_pass(ends).await;
    }

    /// Returns the high watermarks once no transaction is open below them. `None`: that has missed its time limit.
    async fn wait_for_stable_offsets(&mut self) -> Option<Ends> {
        let (host, mut deadline) = (self.connections.host.clone(), None);
        loop {
            let (stable, ends) = (self.ends(READ_COMMITTED).await, self.ends(READ_UNCOMMITTED).await);
            for (partition, (stable, high_watermark)) in (0..).zip(stable.into_iter().zip(ends)) {
                self.record(KafkaTransactionEvent::Ends { partition, stable, high_watermark });
            }
            if stable == ends {
                return Some(ends);
            }
            if host.now() > *deadline.get_or_insert(host.now() + STABLE_BOUND) {
                return None;
            }
            host.sleep(SECOND / 2).await;
        }
    }

    async fn ends(&mut self, isolation_level: i8) -> Ends {
        loop {
            let ends = self.list_offsets(isolation_level).await;
            self.connections.back_off_unless(ends.is_some()).await;
            if let Some(ends) = ends {
                return ends;
            }
        }
    }

    async fn list_offsets(&mut self, isolation_level: i8) -> Option<Ends> {
        let mut ends = [-1; PARTITIONS];
        for (target, partitions) in self.connections.leaders().await?.partitions {
            let latest =
                |index: i32| ListOffsetsPartition::default().with_partition_index(index).with_timestamp(LATEST);
            let topic = ListOffsetsTopic::default()
                .with_name(text(TOPIC).into())
                .with_partitions(partitions.into_iter().map(latest).collect());
            let request = ListOffsetsRequest::default()
                .with_replica_id(BrokerId(-1))
                .with_isolation_level(isolation_level)
                .with_topics(vec![topic]);
            let response = self.connections.call(target, request).await?;
            for partition in &response.topics[0].partitions {
                self.connections.check(ApiKey::ListOffsets, partition.error_code)?;
                ends[partition.partition_index as usize] = partition.offset;
            }
        }
        (!ends.contains(&-1)).then_some(ends)
    }

    /// Reads up to these offsets, reports the pass, and returns to the start.
    async fn finish_pass(&mut self, ends: Ends) {
        while self.positions.iter().zip(ends).any(|(position, end)| *position < end) {
            self.connections.host.set_status(format!("the reader is at {:?} of {ends:?}", self.positions));
            self.poll(ends).await;
            self.connections.host.sleep(20 * MS).await;
        }
        let records = std::mem::take(&mut self.records);
        self.record(KafkaTransactionEvent::Scanned(records));
        self.positions = [0; PARTITIONS];
    }

    async fn poll(&mut self, ends: Ends) {
        let has_succeeded = self.fetch(ends).await.is_some();
        self.connections.back_off_unless(has_succeeded).await;
    }

    /// Sends one request to each leader of a partition that it has not read up to its end.
    async fn fetch(&mut self, ends: Ends) -> Option<()> {
        let (leaders, mut outcome) = (self.connections.leaders().await?, Some(()));
        for (target, partitions) in leaders.partitions {
            let positions = partitions.into_iter().map(|index| (index, self.positions[index as usize]));
            let offsets: Offsets = positions.filter(|(index, offset)| *offset < ends[*index as usize]).collect();
            if offsets.is_empty() {
                continue;
            }
            let mut session = self.sessions.remove(&target).unwrap_or_default();
            let request = session.request(&leaders.topic, &offsets).with_isolation_level(READ_COMMITTED);
            let response = self.connections.call(target, request).await?;
            self.connections.check(ApiKey::Fetch, response.error_code)?;
            session.advance(&response);
            self.sessions.insert(target, session);
            for partition in response.responses.into_iter().flat_map(|topic| topic.partitions) {
                outcome = outcome.and(self.connections.check(ApiKey::Fetch, partition.error_code));
                let (index, payload) = (partition.partition_index, partition.records.unwrap_or_default());
                let fetched = decode_batches(payload, index, self.positions[index as usize]);
                self.positions[index as usize] = fetched.next;
                for record in fetched.records {
                    self.record(KafkaTransactionEvent::Read(record));
                    self.records.push(record);
                }
            }
        }
        outcome
    }

    fn record(&self, event: KafkaTransactionEvent) {
        self.connections.host.record(Observation::KafkaTransaction(event));
    }
}
