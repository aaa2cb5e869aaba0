//! After the faults end and the transactions' timeouts pass, each last stable offset reaches its high watermark.
//!
//! The Kafka reader polls until they do, or until its time limit. The verdict waits for the end of the run, because a
//! disaster recovery may still excuse it.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, KafkaTransactionEvent, Observation};

/// The stable offset and the high watermark that each partition has last reported.
#[derive(Default)]
pub(super) struct StableOffsetsCatchUp(BTreeMap<i32, (i64, i64)>);

impl Invariant for StableOffsetsCatchUp {
    fn name(&self) -> &'static str {
        "stable_offsets_catch_up"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        if let Observation::KafkaTransaction(KafkaTransactionEvent::Ends { partition, stable, high_watermark }) =
            event.observation
        {
            self.0.insert(partition, (stable, high_watermark));
        }
        Ok(())
    }

    fn finish(&mut self, _facts: &Facts) -> Verdict {
        match self.0.iter().find(|(_, (stable, end))| stable != end) {
            Some((partition, (stable, end))) => Err(format!(
                "the stable offset of partition {partition} stays at {stable}; its high watermark is {end}"
            )),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::StableOffsetsCatchUp as This;
    use crate::history::KafkaTransactionEvent::Ends;
    use crate::invariants::testing::{bad, good};
    use crate::invariants::testing_transactions::history;

    #[test]
    fn finds_a_stuck_stable_offset() {
        let ends = |partition, stable| Ends { partition, stable, high_watermark: 5 };
        good::<This>(history([ends(0, 2), ends(0, 5)]));
        bad::<This>(history([ends(0, 2), ends(1, 5)]));
    }
}
