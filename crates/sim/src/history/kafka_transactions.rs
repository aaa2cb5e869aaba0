//! The events of the Kafka transaction workload.

use super::ClientNo;

/// A transaction of the run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct KafkaTransaction {
    /// The client that owns the transactional id.
    pub producer: ClientNo,
    /// Counts that client's transactions, from 1.
    pub number: u32,
}

/// A transaction's record and its place in the topic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TransactionalRecord {
    /// Its partition.
    pub partition: i32,
    /// Its offset.
    pub offset: i64,
    /// Its transaction.
    pub transaction: KafkaTransaction,
    /// Counts the transaction's records, from 0.
    pub position: u32,
}

/// What a transactional producer or one of its readers has done or seen.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KafkaTransactionEvent {
    /// A record was acknowledged.
    Written(TransactionalRecord),
    /// The transaction's number was accepted as the pending offset of its producer's group.
    OffsetWritten(KafkaTransaction),
    /// A commit is about to be sent. All of the transaction's writes were acknowledged.
    CommitRequested(KafkaTransaction),
    /// The commit was acknowledged.
    Committed(KafkaTransaction),
    /// A response implies that the transaction was aborted.
    Aborted(KafkaTransaction),
    /// A reader of committed data has received a record.
    Read(TransactionalRecord),
    /// The stable offset of a producer's group was read between two of its transactions, or after the last.
    OffsetRead {
        /// The producer.
        producer: ClientNo,
        /// -1: there is none.
        offset: i64,
    },
    /// A partition's ends, after the faults and the producers have stopped.
    Ends {
        /// The partition.
        partition: i32,
        /// Its last stable offset.
        stable: i64,
        /// Its high watermark.
        high_watermark: i64,
    },
    /// A reader has read the whole topic, after every transaction has ended. The records are in delivery order.
    Scanned(Vec<TransactionalRecord>),
}
