//! The Kafka transaction workload: a producer of each protocol, a `read_committed` consumer and a native reader.
//!
//! Each producer has its own transactional id and consumer group. The workload draws from a random stream of its own.

mod native_reader;
mod producer;
mod reader;
mod requests;

use std::cell::Cell;
use std::rc::Rc;

use bytes::{Buf, BufMut, Bytes};
use kafka_protocol::messages::ApiKey;
use lockgate_wire::batch;

use self::native_reader::NativeReader;
use self::producer::Producer;
use self::reader::Reader;
use self::requests::Requester;
use super::connections::{Connections, VersionLimits};
use crate::frontends::Protocol;
use crate::history::{ClientNo, KafkaTransaction, TransactionalRecord};
use crate::oracle::Actor;
use crate::oracle::client::Client;
use crate::oracle::program::Program;
use crate::rng::Rng;
use crate::time::{SECOND, Time};

/// The name under which a run's summary counts this workload.
pub const TRANSACTIONS_WORKLOAD: &str = "transaction workloads";
const STREAM: u64 = 0x7478_6e73;

const TOPIC: &str = "transactions";
const PARTITIONS: usize = 3;

/// The highest versions from before and after KIP-890.
const OLD_VERSIONS: VersionLimits = &[(ApiKey::Produce, 11), (ApiKey::TxnOffsetCommit, 3), (ApiKey::EndTxn, 3)];
const NEW_VERSIONS: VersionLimits = &[(ApiKey::Produce, 12)];

/// The readers wait for the producers, and then for the stable offsets. Each client may be on a dead connection.
const SETTLING_ALLOWANCE: Time = 120 * SECOND;

/// Tells the readers when to start and to finish.
#[derive(Default)]
struct Progress {
    running_producers: Cell<u32>,
    /// The topic exists, and a transaction has started.
    has_started: Cell<bool>,
    /// A stable offset has missed its time limit, so no reader can finish.
    is_stuck: Cell<bool>,
}

/// The oracles of the workload, numbered from `first`. Empty for two thirds of the seeds.
pub fn transaction_oracles(seed: u64, first: ClientNo, now: Time) -> Vec<Box<dyn Actor>> {
    let (mut rng, progress, mut actors) = (Rng::new(seed ^ STREAM), Rc::new(Progress::default()), Vec::new());
    if !rng.per_mille(333) {
        return actors;
    }
    let (is_compacted, producers) = (rng.coin(), [first, first + 1]);
    for (number, bumps_epoch) in producers.into_iter().zip([false, true]) {
        let versions = if bumps_epoch { NEW_VERSIONS } else { OLD_VERSIONS };
        actors.push(Program::start(number, Protocol::Kafka, SETTLING_ALLOWANCE, |host| {
            let connections = Connections::new(host, rng.fork()).with_topic(TOPIC, versions);
            Producer::new(Requester::new(connections, number, bumps_epoch), progress.clone()).run(is_compacted)
        }));
    }
    actors.push(Program::start(first + 2, Protocol::Kafka, SETTLING_ALLOWANCE, |host| {
        Reader::new(Connections::new(host, rng.fork()).with_topic(TOPIC, &[]), progress.clone()).run(producers)
    }));
    actors.push(Box::new(
        Client::new(first + 3, Box::new(NativeReader::new(progress)), rng.fork(), now).self_contained(),
    ));
    actors
}

fn encode_value(transaction: KafkaTransaction, position: u32) -> Bytes {
    let mut value = Vec::new();
    value.put_u32(transaction.producer);
    value.put_u32(transaction.number);
    value.put_u32(position);
    value.into()
}

/// The contents of a response from one partition.
struct Fetched {
    records: Vec<TransactionalRecord>,
    /// The offset after the last batch.
    next: i64,
    has_markers: bool,
}

/// Decodes the records from offset `from` on. Panics if a batch is malformed.
fn decode_batches(payload: Bytes, partition: i32, from: i64) -> Fetched {
    let mut fetched = Fetched { records: Vec::new(), next: from, has_markers: false };
    for bytes in batch::split(payload) {
        let decoded = batch::decode(bytes.expect("a whole batch"), 1 << 20).expect("a valid batch");
        let header = decoded.header;
        fetched.next = fetched.next.max(header.base_offset + i64::from(header.last_offset_delta) + 1);
        if header.is_marker() {
            fetched.has_markers = true;
            continue;
        }
        for (offset, record) in decoded.records {
            let (offset, mut value) = (offset.0 as i64, record.value.expect("the workload deletes no key"));
            let transaction = KafkaTransaction { producer: value.get_u32(), number: value.get_u32() };
            if offset >= from {
                fetched.records.push(TransactionalRecord { partition, offset, transaction, position: value.get_u32() });
            }
        }
    }
    fetched
}
