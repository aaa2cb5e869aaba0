//! The Kafka workload: an idempotent producer, a plain one, and a consumer group of two.
//!
//! They have the Java client's default timeouts and its handling of error codes. An error that this client would pass
//! on to its application fails the run.

pub(super) mod connections;
mod consumer;
mod producer;
mod transactions;

use std::cell::RefCell;
use std::rc::Rc;

use bytes::{Buf, BufMut, Bytes};

use self::connections::Connections;
use self::consumer::Consumer;
use self::producer::Producer;
pub use self::transactions::{TRANSACTIONS_WORKLOAD, transaction_oracles};
use super::program::Program;
use super::{Actor, Board};
use crate::frontends::Protocol;
use crate::frontends::kafka::{REBALANCE_TIMEOUT_MS, REQUEST_TIMEOUT_MS, SESSION_TIMEOUT_MS};
use crate::history::{ClientNo, KafkaRecord};
use crate::rng::Rng;
use crate::time::{MS, Time};

/// The name under which a run's summary counts this workload.
pub const KAFKA_WORKLOAD: &str = "Kafka workloads";
const STREAM: u64 = 0x006b_6166_6b61;

const TOPIC: &str = "kafka";
const PARTITIONS: usize = 3;

/// A join on a dead connection waits for the rebalance timeout, and the group then for that member's session.
const CONSUMER_ALLOWANCE: Time = (REBALANCE_TIMEOUT_MS + SESSION_TIMEOUT_MS) as Time * MS;

/// Tells the consumers when they have read everything.
#[derive(Default)]
struct Progress {
    running_producers: u32,
    /// The offset after the last acknowledged record of each partition.
    acknowledged: [i64; PARTITIONS],
    /// The highest confirmed commit of each partition.
    committed: [i64; PARTITIONS],
}

type SharedProgress = Rc<RefCell<Progress>>;

/// The oracles of the workload, numbered from `first`. Empty for two thirds of the seeds.
pub fn kafka_oracles(seed: u64, first: ClientNo, board: &Board) -> Vec<Box<dyn Actor>> {
    let (mut rng, progress, mut actors) = (Rng::new(seed ^ STREAM), SharedProgress::default(), Vec::new());
    if !rng.per_mille(333) {
        return actors;
    }
    for (number, is_idempotent) in (first..).zip([true, false]) {
        let record = KafkaRecord { producer: number, number: 0, may_repeat: !is_idempotent || board.evicts_producers };
        actors.push(Program::start(number, Protocol::Kafka, REQUEST_TIMEOUT_MS as Time * MS, |host| {
            Producer::new(Connections::new(host, rng.fork()), record, progress.clone()).run(is_idempotent)
        }));
    }
    for number in first + 2..first + 4 {
        actors.push(Program::start(number, Protocol::Kafka, CONSUMER_ALLOWANCE, |host| {
            Consumer::new(Connections::new(host, rng.fork()), progress.clone()).run()
        }));
    }
    actors
}

fn encode_value(record: KafkaRecord) -> Bytes {
    let mut value = Vec::new();
    value.put_u64(record.producer.into());
    value.put_u32(record.number);
    value.put_u8(record.may_repeat.into());
    value.into()
}

fn decode_value(mut value: Bytes) -> KafkaRecord {
    KafkaRecord { producer: value.get_u64() as ClientNo, number: value.get_u32(), may_repeat: value.get_u8() != 0 }
}
