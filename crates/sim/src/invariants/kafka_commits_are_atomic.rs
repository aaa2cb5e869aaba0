//! A Kafka transaction with an acknowledged commit is wholly visible: each record once, in order and at its
//! acknowledged offset. One with an unknown outcome is wholly visible or wholly absent, and the same for all readers. A
//! group's offset is that of the last visible transaction that had one.

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Verdict};
use crate::history::{
    ClientNo, Event, Facts, KafkaTransaction, KafkaTransactionEvent, Observation, TransactionalRecord,
};

#[derive(Default)]
struct Transaction {
    written: BTreeSet<TransactionalRecord>,
    /// Known from an acknowledged commit, or from the first scan.
    is_visible: Option<bool>,
}

struct OffsetRead {
    producer: ClientNo,
    offset: i64,
    /// That producer's transactions with an offset at the time of the read, oldest first.
    candidates: Vec<KafkaTransaction>,
}

#[derive(Default)]
pub(super) struct KafkaCommitsAreAtomic {
    transactions: BTreeMap<KafkaTransaction, Transaction>,
    with_offset: BTreeMap<ClientNo, Vec<KafkaTransaction>>,
    /// They are checked at each scan, which reveals the unknown outcomes.
    offset_reads: Vec<OffsetRead>,
}

impl KafkaCommitsAreAtomic {
    fn check_records(&mut self, records: &[TransactionalRecord]) -> Verdict {
        let mut found = BTreeMap::<KafkaTransaction, BTreeSet<TransactionalRecord>>::new();
        for record in records {
            found.entry(record.transaction).or_default().insert(*record);
            self.transactions.entry(record.transaction).or_default();
        }
        for (id, transaction) in &mut self.transactions {
            let found = found.remove(id).unwrap_or_default();
            if !*transaction.is_visible.get_or_insert(!found.is_empty()) {
                if !found.is_empty() {
                    return Err(format!("a scan has {found:?}, but an earlier one lacked {id:?}"));
                }
            } else if found != transaction.written {
                return Err(format!("{id:?} has committed {:?}, but a scan has {found:?}", transaction.written));
            }
        }
        Ok(())
    }

    fn check_offsets(&self) -> Verdict {
        for OffsetRead { producer, offset, candidates } in &self.offset_reads {
            let is_visible = |id: &&KafkaTransaction| {
                self.transactions.get(*id).is_some_and(|transaction| transaction.is_visible == Some(true))
            };
            let expected = candidates.iter().rfind(is_visible).map_or(-1, |id| i64::from(id.number));
            if *offset != expected {
                return Err(format!("the group of client {producer} had offset {offset} after a commit of {expected}"));
            }
        }
        Ok(())
    }
}

/// Each producer's records of a partition arrive once, and in the order in which it wrote them.
fn check_order(records: &[TransactionalRecord]) -> Verdict {
    let mut last = BTreeMap::new();
    for record in records {
        if let Some(before) = last.insert((record.partition, record.transaction.producer), *record)
            && (before.transaction, before.position) >= (record.transaction, record.position)
        {
            return Err(format!("a scan has {record:?} after {before:?}"));
        }
    }
    Ok(())
}

impl Invariant for KafkaCommitsAreAtomic {
    fn name(&self) -> &'static str {
        "kafka_commits_are_atomic"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::KafkaTransaction(observation) = &event.observation else { return Ok(()) };
        match observation {
            KafkaTransactionEvent::Written(record) => {
                self.transactions.entry(record.transaction).or_default().written.insert(*record);
            }
            KafkaTransactionEvent::OffsetWritten(id) => self.with_offset.entry(id.producer).or_default().push(*id),
            KafkaTransactionEvent::Committed(id) => self.transactions.entry(*id).or_default().is_visible = Some(true),
            KafkaTransactionEvent::OffsetRead { producer, offset } => {
                let candidates = self.with_offset.get(producer).cloned().unwrap_or_default();
                self.offset_reads.push(OffsetRead { producer: *producer, offset: *offset, candidates });
            }
            KafkaTransactionEvent::Scanned(records) => {
                check_order(records)?;
                self.check_records(records)?;
                self.check_offsets()?;
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::KafkaCommitsAreAtomic as This;
    use crate::history::KafkaTransactionEvent::{self, Committed, OffsetRead, OffsetWritten, Scanned, Written};
    use crate::history::{Event, TransactionalRecord};
    use crate::invariants::testing::{bad, good};
    use crate::invariants::testing_transactions::{FIRST, history, record};

    fn all() -> Vec<TransactionalRecord> {
        vec![record(0, 0, 0), record(0, 1, 1), record(1, 0, 2)]
    }

    fn after_writes<const N: usize>(events: [KafkaTransactionEvent; N]) -> Vec<Event> {
        history(all().into_iter().map(Written).chain([OffsetWritten(FIRST)]).chain(events))
    }

    #[test]
    fn finds_lost_repeated_and_reordered_records() {
        let scans = |records| after_writes([Committed(FIRST), Scanned(records)]);
        good::<This>(scans(all()));
        bad::<This>(scans(Vec::new()));
        bad::<This>(scans([all(), vec![record(1, 1, 2)]].concat()));
        bad::<This>(scans(all().into_iter().rev().collect()));
    }

    #[test]
    fn finds_a_partial_commit() {
        good::<This>(after_writes([Scanned(all())]));
        good::<This>(after_writes([Scanned(Vec::new())]));
        bad::<This>(after_writes([Scanned(all()[..2].to_vec())]));
    }

    #[test]
    fn finds_readers_that_disagree() {
        bad::<This>(after_writes([Scanned(all()), Scanned(Vec::new())]));
        bad::<This>(after_writes([Scanned(Vec::new()), Scanned(all())]));
    }

    #[test]
    fn finds_an_offset_apart_from_its_records() {
        let reads = |offset, records| after_writes([OffsetRead { producer: 1, offset }, Scanned(records)]);
        good::<This>(reads(1, all()));
        good::<This>(reads(-1, Vec::new()));
        bad::<This>(reads(-1, all()));
        bad::<This>(reads(1, Vec::new()));
    }
}
