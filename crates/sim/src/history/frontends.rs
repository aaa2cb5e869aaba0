//! The events of the Kafka and Redis clients.

use super::ClientNo;
use crate::time::Time;

/// The value of a Kafka record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KafkaRecord {
    /// Its producer.
    pub producer: ClientNo,
    /// Counts that producer's records in the partition, from 0.
    pub number: u32,
    /// A retry may store it again: the producer is not idempotent, or the brokers evict producers within seconds.
    pub may_repeat: bool,
}

/// What a Kafka client has seen of one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KafkaEvent {
    /// A record was acknowledged with this offset.
    Acknowledged(i64, KafkaRecord),
    /// A record was read at this offset.
    Consumed(i64, KafkaRecord),
    /// A member sends a commit of this offset.
    Committing(i64),
    /// Its last commit was confirmed.
    Committed,
    /// Its last commit was rejected, because it is not in the current generation.
    Fenced,
    /// A member has read the group's offset.
    Resumed {
        /// -1: there is none.
        offset: i64,
        /// When it sent the request.
        sent_at: Time,
    },
}

/// One attempt of a Redis client. Without a second event, its outcome is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CounterEvent {
    /// It sends a command that adds this to the counter: 1, or 0 for a read.
    Invoked(i64),
    /// The counter had this value after the command.
    Returned(i64),
    /// The reply says that the command was not applied.
    Rejected,
}
