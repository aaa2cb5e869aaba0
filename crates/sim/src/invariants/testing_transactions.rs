//! Builders for hand-written histories of Kafka transactions.

use super::testing::plain;
use crate::history::{Event, KafkaTransaction, KafkaTransactionEvent, Observation, TransactionalRecord};

pub(super) const FIRST: KafkaTransaction = KafkaTransaction { producer: 1, number: 1 };

/// A record of [`FIRST`].
pub(super) fn record(partition: i32, offset: i64, position: u32) -> TransactionalRecord {
    TransactionalRecord { partition, offset, transaction: FIRST, position }
}

pub(super) fn history(events: impl IntoIterator<Item = KafkaTransactionEvent>) -> Vec<Event> {
    events.into_iter().map(|event| plain(Observation::KafkaTransaction(event))).collect()
}
