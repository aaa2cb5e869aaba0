//! A Kafka producer with `acks=all`, which retries every batch until its delivery timeout.

use std::collections::VecDeque;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{ApiKey, InitProducerIdRequest};
use lockgate_wire::ProducerId;
use lockgate_wire::batch::{self, BatchBuilder, Codec, Record};

use super::connections::{BOOTSTRAP, Connections};
use super::{PARTITIONS, SharedProgress, TOPIC, encode_value};
use crate::frontends::kafka;
use crate::history::{KafkaEvent, KafkaRecord, Observation};
use crate::time::{MS, SECOND, Time, WALL_START_MS};

/// `max.in.flight.requests.per.connection`. Without idempotence, only 1 keeps the order.
const IN_FLIGHT_MAX: usize = 5;
/// `delivery.timeout.ms`.
const DELIVERY_TIMEOUT: Time = 120 * SECOND;
/// The application blocks while a partition has this many batches.
const QUEUED_MAX: usize = 12;

struct Batch {
    records: Vec<KafkaRecord>,
    bytes: Bytes,
    created_at: Time,
}

pub(super) struct Producer {
    connections: Connections,
    progress: SharedProgress,
    /// The producer id and epoch of an idempotent producer.
    identity: Option<(ProducerId, i16)>,
    next: [KafkaRecord; PARTITIONS],
    queues: [VecDeque<Batch>; PARTITIONS],
}

impl Producer {
    pub(super) fn new(connections: Connections, first: KafkaRecord, progress: SharedProgress) -> Self {
        Self { connections, progress, identity: None, next: [first; PARTITIONS], queues: Default::default() }
    }

    pub(super) async fn run(mut self, is_idempotent: bool) {
        let host = self.connections.host.clone();
        self.progress.borrow_mut().running_producers += 1;
        while !host.is_settling() && self.initialize(is_idempotent).await.is_none() {
            self.connections.back_off_unless(false).await;
        }
        while !host.is_settling() || self.queues.iter().any(|queue| !queue.is_empty()) {
            if !host.is_settling() {
                (0..self.connections.rng.magnitude(1..=8)).for_each(|_| self.enqueue());
            }
            if self.queues.iter().flatten().any(|batch| host.now() > batch.created_at + DELIVERY_TIMEOUT) {
                // The run does not settle, which only a disaster excuses.
                host.set_status("a batch has reached its delivery timeout".into());
                return std::future::pending().await;
            }
            let has_succeeded = self.send().await.is_some();
            self.connections.back_off_unless(has_succeeded).await;
            host.sleep(self.connections.rng.magnitude(20 * MS..=SECOND)).await;
        }
        self.progress.borrow_mut().running_producers -= 1;
    }

    /// Any error of the creation is repeated, because the cluster may lack capacity or quota for the topic.
    async fn initialize(&mut self, is_idempotent: bool) -> Option<()> {
        let create = kafka::create_topic(TOPIC, PARTITIONS as i32, &[("max.message.bytes", "65536")]);
        let code = self.connections.call(BOOTSTRAP, create).await?.topics[0].error_code;
        [0, ResponseError::TopicAlreadyExists.code()].contains(&code).then_some(())?;
        if is_idempotent {
            let request = InitProducerIdRequest::default().with_transactional_id(None);
            let response = self.connections.call(BOOTSTRAP, request).await?;
            self.connections.check(ApiKey::InitProducerId, response.error_code)?;
            self.identity = Some((ProducerId(response.producer_id.0), response.producer_epoch));
        }
        Some(())
    }

    fn enqueue(&mut self) {
        let (rng, created_at) = (&mut self.connections.rng, self.connections.host.now());
        let (partition, count) = (rng.below(PARTITIONS as u64) as usize, rng.within(1..=3) as u32);
        if self.queues[partition].len() == QUEUED_MAX {
            return;
        }
        let first = self.next[partition];
        self.next[partition].number += count;
        let records: Vec<_> =
            (first.number..first.number + count).map(|number| KafkaRecord { number, ..first }).collect();
        let (mut builder, timestamp_ms) = (BatchBuilder::new(Codec::None), WALL_START_MS + (created_at / MS) as i64);
        for record in &records {
            let record = Record { key: None, value: Some(encode_value(*record)), headers: Vec::new(), timestamp_ms };
            builder.push(&record).expect("a small record");
        }
        let producer =
            self.identity.map(|(id, epoch)| batch::Producer { id, epoch, base_sequence: first.number as i32 });
        self.queues[partition].push_back(Batch { records, bytes: builder.build(producer), created_at });
    }

    /// Sends each leader one window of requests, each with the next batch of its partitions.
    async fn send(&mut self) -> Option<()> {
        let (leaders, mut has_succeeded) = (self.connections.leaders().await?, true);
        for (target, partitions) in leaders.partitions {
            let mut requests = Vec::new();
            for at in 0..if self.identity.is_some() { IN_FLIGHT_MAX } else { 1 } {
                let batch = |index: &i32| Some((*index, self.queues[*index as usize].get(at)?.bytes.clone()));
                let batches: Vec<_> = partitions.iter().filter_map(batch).collect();
                requests.extend((!batches.is_empty()).then(|| kafka::produce(&leaders.topic, batches)));
            }
            if requests.is_empty() {
                continue;
            }
            let (responses, mut failed) = (self.connections.pipeline(target, &requests).await, [0; PARTITIONS]);
            for response in responses.iter().flat_map(|response| &response.responses[0].partition_responses) {
                let failed = &mut failed[response.index as usize];
                *failed += usize::from(self.complete(response, *failed).is_none());
            }
            has_succeeded &= responses.len() == requests.len() && failed == [0; PARTITIONS];
        }
        has_succeeded.then_some(())
    }

    /// Handles the response for the batch at this position of its queue.
    fn complete(&mut self, response: &PartitionProduceResponse, at: usize) -> Option<()> {
        // Behind a failed batch, a gap in the sequence is expected.
        if at > 0 && response.error_code == ResponseError::OutOfOrderSequenceNumber.code() {
            return None;
        }
        self.connections.check(ApiKey::Produce, response.error_code)?;
        let partition = response.index as usize;
        let batch = self.queues[partition].remove(at).expect("a response has its batch");
        let end = &mut self.progress.borrow_mut().acknowledged[partition];
        for (offset, record) in (response.base_offset..).zip(batch.records) {
            self.connections.host.record(Observation::Kafka(response.index, KafkaEvent::Acknowledged(offset, record)));
            *end = (offset + 1).max(*end);
        }
        Some(())
    }
}
