//! A transaction is atomic and applied once, also across a failover: the two keys of the transfers always balance, and
//! each transfer gets a count of its own, above those acknowledged before it and within the number invoked.

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Verdict};
use crate::history::{ClientNo, Event, Facts, Observation, TransferEvent};

#[derive(Default)]
pub(super) struct TransactionsAreAtomic {
    invoked: i64,
    counts: BTreeSet<i64>,
    /// The highest count when each client's transfer was invoked.
    floors: BTreeMap<ClientNo, i64>,
}

impl Invariant for TransactionsAreAtomic {
    fn name(&self) -> &'static str {
        "transactions_are_atomic"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Transfer(transfer) = event.observation else { return Ok(()) };
        let TransferEvent::Returned { credit, debit } = transfer else {
            self.invoked += 1;
            self.floors.insert(event.client, self.counts.last().copied().unwrap_or(0));
            return Ok(());
        };
        if credit + debit != 0 {
            Err(format!("a transaction was applied in part: the keys hold {credit} and {debit}"))
        } else if credit > self.invoked {
            Err(format!("a transaction was applied twice: the count is {credit} after {} transfers", self.invoked))
        } else if Some(credit) <= self.floors.remove(&event.client) || !self.counts.insert(credit) {
            Err(format!("a transaction was lost: the count {credit} had been reached before"))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::TransactionsAreAtomic as This;
    use super::*;
    use crate::invariants::testing::{bad, good, plain};

    fn second_returns(credit: i64, debit: i64) -> [Event; 4] {
        use TransferEvent::{Invoked, Returned};
        [Invoked, Returned { credit: 1, debit: -1 }, Invoked, Returned { credit, debit }]
            .map(|event| plain(Observation::Transfer(event)))
    }

    #[test]
    fn partial_repeated_and_lost_transactions_are_found() {
        good::<This>(second_returns(2, -2));
        bad::<This>(second_returns(2, -1));
        bad::<This>(second_returns(3, -3));
        bad::<This>(second_returns(1, -1));
    }
}
