//! No reader sees a record of a Kafka transaction before its commit was requested, or of one that is aborted. No commit
//! of an aborted transaction succeeds.

use std::collections::BTreeSet;

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, KafkaTransaction, KafkaTransactionEvent, Observation};

#[derive(Default)]
pub(super) struct AbortedRecordsStayHidden {
    requested: BTreeSet<KafkaTransaction>,
    aborted: BTreeSet<KafkaTransaction>,
    /// Those that were read, or whose commit was acknowledged.
    revealed: BTreeSet<KafkaTransaction>,
}

impl Invariant for AbortedRecordsStayHidden {
    fn name(&self) -> &'static str {
        "aborted_records_stay_hidden"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::KafkaTransaction(observation) = &event.observation else { return Ok(()) };
        let (set, transaction) = match observation {
            KafkaTransactionEvent::CommitRequested(transaction) => (&mut self.requested, *transaction),
            KafkaTransactionEvent::Aborted(transaction) => (&mut self.aborted, *transaction),
            KafkaTransactionEvent::Committed(transaction) => (&mut self.revealed, *transaction),
            KafkaTransactionEvent::Read(record) => (&mut self.revealed, record.transaction),
            _ => return Ok(()),
        };
        set.insert(transaction);
        if !self.revealed.contains(&transaction) {
            Ok(())
        } else if self.aborted.contains(&transaction) {
            Err(format!("{transaction:?} is aborted, but was also read or committed: {observation:?}"))
        } else if self.requested.contains(&transaction) {
            Ok(())
        } else {
            Err(format!("{observation:?} precedes any request to commit"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::AbortedRecordsStayHidden as This;
    use crate::history::KafkaTransactionEvent::{Aborted, CommitRequested, Committed, Read};
    use crate::invariants::testing::{bad, good};
    use crate::invariants::testing_transactions::{FIRST, history, record};

    #[test]
    fn finds_a_read_of_an_open_transaction() {
        good::<This>(history([CommitRequested(FIRST), Read(record(0, 0, 0)), Committed(FIRST)]));
        bad::<This>(history([Read(record(0, 0, 0)), CommitRequested(FIRST)]));
    }

    #[test]
    fn finds_a_read_of_an_aborted_transaction() {
        good::<This>(history([CommitRequested(FIRST), Aborted(FIRST)]));
        bad::<This>(history([CommitRequested(FIRST), Aborted(FIRST), Read(record(0, 0, 0))]));
        bad::<This>(history([CommitRequested(FIRST), Read(record(0, 0, 0)), Aborted(FIRST)]));
    }

    #[test]
    fn finds_a_commit_by_a_fenced_producer() {
        bad::<This>(history([Aborted(FIRST), CommitRequested(FIRST), Committed(FIRST)]));
    }
}
