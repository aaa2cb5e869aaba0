//! Produce and InitProducerId.
//!
//! Kafka accepts an unknown producer at any sequence, and its clients rely on that. Doing so blindly would let a
//! pipelined batch overtake a rejected one. So the partition is told to adopt the producer only at the sequence of a
//! batch that is first in line on this connection, and the client's retry then succeeds.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::{InitProducerIdResponse, ProduceResponse, ProducerId};
use lockgate_wire::batch::{BatchError, BatchHeader, MAX_DECOMPRESSED_BYTES, Producer, repair_max_timestamp};
use lockgate_wire::error::Advice;
use lockgate_wire::proto::{self, Ack};
use lockgate_wire::typed::Request;
use lockgate_wire::{Error, ErrorKind};

use crate::context::{Call, Cx};
use crate::errors::{Code, Failure, Fatal, Outcome, Result, code, message};
use crate::reader::Reader;
use crate::response::{Body, encode, topic_name};
use crate::topics::{self, Topic};

/// A request's batches may decompress to this multiple of their size, so that a bomb costs its sender as well.
const MAX_COMPRESSION_RATIO: usize = 200;
/// They may always decompress to this size.
const MIN_DECOMPRESSED_BYTES: usize = 8 << 20;
/// Partitions whose rejected batch is remembered.
const MAX_REJECTED: usize = 100_000;

/// The idempotent batches of a connection, by topic id and partition.
#[derive(Default)]
pub(crate) struct Pipelines {
    /// A Produce request has not queued all of its batches yet.
    pub(crate) is_submitting: bool,
    in_flight: BTreeMap<(u64, u32), usize>,
    /// A batch that the client has to resend before later ones can succeed.
    rejected: BTreeMap<(u64, u32), Producer>,
}

impl Pipelines {
    /// Returns whether no earlier batch is in flight or has to be resent.
    fn start(&mut self, partition: (u64, u32), batch: Producer) -> bool {
        let precedes = |earlier: &Producer| {
            let distance = batch.base_sequence.wrapping_sub(earlier.base_sequence) & i32::MAX;
            (earlier.id, earlier.epoch) == (batch.id, batch.epoch) && (1..1 << 30).contains(&distance)
        };
        let count = self.in_flight.entry(partition).or_default();
        *count += 1;
        *count == 1 && !self.rejected.get(&partition).is_some_and(precedes)
    }

    fn finish(&mut self, partition: (u64, u32), batch: Producer, will_be_resent: bool) {
        if self.in_flight.get_mut(&partition).is_some_and(|count| std::mem::replace(count, *count - 1) == 1) {
            self.in_flight.remove(&partition);
        }
        let same_producer = self.rejected.get(&partition).filter(|one| (one.id, one.epoch) == (batch.id, batch.epoch));
        if !will_be_resent {
            self.rejected.remove(&partition);
        } else if same_producer.is_none() && self.rejected.len() < MAX_REJECTED {
            self.rejected.insert(partition, batch);
        }
    }
}

/// A batch on its way to its partition.
struct Submitted {
    topic: Topic,
    call: Call<proto::PublishOk>,
    producer: Option<Producer>,
    is_first: bool,
}

pub(super) fn no_transactions() -> Failure {
    Failure::new(
        Code::TransactionalIdAuthorizationFailed,
        "Lockgate does not support transactions; unset transactional.id",
    )
}

pub(crate) async fn produce(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let (transactional_id, acks, _timeout_ms) = (request.nullable_string()?, request.i16()?, request.i32()?);
    let batches = request.topics(Reader::bytes)?;
    let ack = match acks {
        _ if transactional_id.is_some_and(|id| !id.is_empty()) => Err(no_transactions()),
        -1 => Ok(Ack::Quorum),
        0 | 1 => Ok(Ack::Leader),
        _ => Err(Failure::new(Code::InvalidRequiredAcks, format!("acks is {acks}; allowed: -1, 0 and 1"))),
    };
    let bytes: usize = batches.iter().flat_map(|(_, batches)| batches).map(|(_, batch)| batch.len()).sum();
    let mut budget = (bytes * MAX_COMPRESSION_RATIO).clamp(MIN_DECOMPRESSED_BYTES, MAX_DECOMPRESSED_BYTES);
    let mut submitted = Vec::new();
    for (name, batches) in batches {
        let topic = topics::find(cx, &name).await.map_err(Failure::of_read);
        let mut submit = |index, batch| submit(cx, (topic.clone()?, index), ack.clone()?, batch, &mut budget);
        let batches: Vec<_> = batches.into_iter().map(|(index, batch)| (index, submit(index, batch))).collect();
        submitted.push((name, batches));
    }
    cx.pipelines.borrow_mut().is_submitting = false;
    cx.is_released.set(true);
    let mut response = ProduceResponse::default();
    for (name, batches) in submitted {
        let mut partitions = Vec::new();
        for (index, batch) in batches {
            let outcome = async { acknowledged(cx, (&name, index as u32), batch?).await }.await;
            // Without responses, only a closed connection makes the client refresh its metadata.
            if let (0, Err(failure)) = (acks, &outcome) {
                return Err(Fatal(format!("a Produce request with acks=0 failed: {}", failure.message)));
            }
            partitions.push(
                PartitionProduceResponse::default()
                    .with_index(index)
                    .with_error_code(code(&outcome))
                    .with_error_message(message(&outcome))
                    .with_base_offset(outcome.map_or(-1, |ok| ok.base_offset as i64)),
            );
        }
        response
            .responses
            .push(TopicProduceResponse::default().with_name(topic_name(name)).with_partition_responses(partitions));
    }
    if acks == 0 { Ok(Body::new()) } else { encode(&response, request.version) }
}

fn submit(cx: &Cx, (topic, index): (Topic, i32), ack: Ack, batch: Bytes, budget: &mut usize) -> Outcome<Submitted> {
    let invalid = |error: BatchError| match error {
        BatchError::RecordsTooLarge { .. } => Failure::new(Code::MessageTooLarge, error.to_string()),
        _ => Failure::new(Code::InvalidRecord, error.to_string()),
    };
    let batch = repair_max_timestamp(batch, budget).map_err(invalid)?;
    let producer = BatchHeader::parse(&batch).map_err(invalid)?.producer();
    let publish = proto::Publish {
        topic_id: topic.id,
        partition: index as u32,
        ack: if producer.is_some() { Ack::Quorum } else { ack } as i32,
        partitioning_version: topic.partitioning_version,
    };
    let is_first = producer.is_none_or(|batch| cx.pipelines.borrow_mut().start((topic.id, publish.partition), batch));
    Ok(Submitted { topic, call: cx.call(Request::Publish(publish, batch)), producer, is_first })
}

async fn acknowledged(cx: &Cx, (name, partition): (&str, u32), batch: Submitted) -> Outcome<proto::PublishOk> {
    let Submitted { topic, call, producer, is_first } = batch;
    let result = match call.await {
        Ok(ok) => Ok(ok),
        Err(error) => Err(match producer {
            Some(batch) if is_out_of_sequence(&error) => match is_first {
                true => adopt(cx, (topic.id, partition), batch, error).await,
                false => Error::new(ErrorKind::Overloaded, "an earlier batch of this partition has to be resent first"),
            },
            _ => topics::revise(cx, name, topic, error).await,
        }),
    };
    if let Some(batch) = producer {
        let will_be_resent = result.as_ref().is_err_and(|error| error.advice() != Advice::Terminal);
        cx.pipelines.borrow_mut().finish((topic.id, partition), batch, will_be_resent);
    }
    result.map_err(Failure::of_partition)
}

fn is_out_of_sequence(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::ProducerUnknown | ErrorKind::SequenceAhead)
}

/// Returns the error for a batch that is first in line and out of sequence: a real gap, or a producer to adopt.
async fn adopt(cx: &Cx, (topic_id, partition): (u64, u32), batch: Producer, error: Error) -> Error {
    if error.details.expected_sequence.is_some_and(|expected| expected != 0) {
        return Error::new(ErrorKind::SequenceInvalid, error.message);
    }
    match cx
        .call(proto::AdoptProducer { topic_id, partition, producer_id: batch.id.0, sequence: batch.base_sequence })
        .await
    {
        Err(refusal) if refusal.advice() == Advice::Terminal => Error::new(ErrorKind::ProducerUnknown, error.message),
        Ok(proto::AdoptProducerOk {}) | Err(_) => {
            Error::new(ErrorKind::Overloaded, "the producer was unknown; resend the batch")
        }
    }
}

pub(crate) async fn init_producer_id(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let outcome: Outcome<proto::InitProducerOk> = match request.nullable_string()? {
        Some(id) if !id.is_empty() => Err(no_transactions()),
        _ => cx.call(proto::InitProducer {}).await.map_err(|error| match error.advice() {
            Advice::Terminal => Failure::new(Code::ClusterAuthorizationFailed, error.message),
            _ => Failure::new(Code::CoordinatorLoadInProgress, error.message),
        }),
    };
    let (id, epoch) = outcome.as_ref().map_or((-1, -1), |ok| (ok.producer_id, ok.producer_epoch as i16));
    let response = InitProducerIdResponse::default().with_producer_id(ProducerId(id)).with_producer_epoch(epoch);
    encode(&response.with_error_code(code(&outcome)), request.version)
}
