//! Kafka consumers read every acknowledged record at its offset, and each producer's records once and in order.
//!
//! The consumers do not finish before they have read up to the last acknowledged offset.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::{ClientNo, Event, Facts, KafkaEvent, KafkaRecord, Observation};

#[derive(Default)]
struct Partition {
    records: BTreeMap<i64, KafkaRecord>,
    /// The first offset that no consumer has read.
    unread: i64,
    /// The number of each producer's next record from there on.
    next: BTreeMap<ClientNo, u32>,
}

impl Partition {
    fn place(&mut self, offset: i64, record: KafkaRecord) -> Verdict {
        match self.records.insert(offset, record) {
            Some(other) if other != record => Err(format!("offset {offset} has {other:?} and {record:?}")),
            _ => Ok(()),
        }
    }

    fn consume(&mut self, offset: i64, record: KafkaRecord) -> Verdict {
        self.place(offset, record)?;
        if offset > self.unread {
            return Err(format!("the group skipped from offset {} to {offset}", self.unread));
        }
        if offset == self.unread {
            let next = self.next.entry(record.producer).or_default();
            if record.number > *next || (record.number < *next && !record.may_repeat) {
                return Err(format!("offset {offset} has {record:?}, but that producer's record {next} is next"));
            }
            (self.unread, *next) = (offset + 1, (record.number + 1).max(*next));
        }
        Ok(())
    }
}

#[derive(Default)]
pub(super) struct KafkaRecordsAreStoredOnceInOrder(BTreeMap<i32, Partition>);

impl Invariant for KafkaRecordsAreStoredOnceInOrder {
    fn name(&self) -> &'static str {
        "kafka_records_are_stored_once_in_order"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Kafka(index, observation) = event.observation else { return Ok(()) };
        let partition = self.0.entry(index).or_default();
        let verdict = match observation {
            KafkaEvent::Acknowledged(offset, record) => partition.place(offset, record),
            KafkaEvent::Consumed(offset, record) => partition.consume(offset, record),
            _ => Ok(()),
        };
        verdict.map_err(|text| format!("partition {index}: {text}"))
    }
}

#[cfg(test)]
mod tests {
    use super::KafkaRecordsAreStoredOnceInOrder as This;
    use super::*;
    use crate::invariants::testing::{bad, good, plain};

    fn record(number: u32, may_repeat: bool) -> KafkaRecord {
        KafkaRecord { producer: 1, number, may_repeat }
    }

    fn log<const N: usize>(may_repeat: bool, numbers: [u32; N]) -> impl Iterator<Item = Event> {
        let consumed = move |(offset, number)| KafkaEvent::Consumed(offset, record(number, may_repeat));
        (0..).zip(numbers).map(consumed).map(|event| plain(Observation::Kafka(0, event)))
    }

    #[test]
    fn finds_duplicates_and_gaps() {
        good::<This>(log(false, [0, 1]).chain(log(false, [0, 1, 2])));
        good::<This>(log(true, [0, 1, 0, 2]));
        bad::<This>(log(false, [0, 1, 1]));
        bad::<This>(log(true, [0, 2]));
        bad::<This>(log(true, [0, 0]).skip(1));
    }

    #[test]
    fn finds_a_wrong_acknowledgement() {
        let at = |offset| [plain(Observation::Kafka(0, KafkaEvent::Acknowledged(offset, record(1, false))))];
        good::<This>(log(false, [0, 1]).chain(at(1)));
        bad::<This>(log(false, [0, 1]).chain(at(0)));
    }
}
