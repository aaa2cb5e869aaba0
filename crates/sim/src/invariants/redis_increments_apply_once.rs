//! Each attempt of a Redis client increments its counter at most once, and a rejected one does not. A reply includes
//! every increment that was seen before its command was sent.

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Verdict};
use crate::history::{ClientNo, CounterEvent, Event, Facts, Observation};

#[derive(Default)]
pub(super) struct Counter {
    /// The increments that may have been applied.
    attempts: i64,
    highest: i64,
    /// The results of increments.
    results: BTreeSet<i64>,
    /// What each client's last attempt adds, and the highest value before it.
    in_flight: BTreeMap<ClientNo, (i64, i64)>,
}

#[derive(Default)]
pub(super) struct RedisIncrementsApplyOnce(BTreeMap<u64, Counter>);

impl Invariant for RedisIncrementsApplyOnce {
    fn name(&self) -> &'static str {
        "redis_increments_apply_once"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Counter(key, observation) = event.observation else { return Ok(()) };
        self.0.entry(key).or_default().observe(key, event.client, observation)
    }
}

impl Counter {
    /// `key` is its number.
    pub(super) fn observe(&mut self, key: u64, client: ClientNo, observation: CounterEvent) -> Verdict {
        let Self { attempts, highest, results, in_flight } = self;
        match observation {
            CounterEvent::Invoked(by) => {
                *attempts += by;
                in_flight.insert(client, (by, *highest));
            }
            CounterEvent::Rejected => *attempts -= in_flight[&client].0,
            CounterEvent::Returned(value) => {
                let (by, before) = in_flight[&client];
                if value < before + by || (by > 0 && !results.insert(value)) {
                    return Err(format!("adding {by} to counter {key} returned {value}, after {results:?}"));
                }
                *highest = value.max(*highest);
            }
        }
        if highest > attempts { Err(format!("counter {key} is {highest} after {attempts} attempts")) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::CounterEvent::{Invoked, Rejected, Returned};
    use super::RedisIncrementsApplyOnce as This;
    use super::*;
    use crate::invariants::testing::{bad, good, plain};

    fn history<const N: usize>(events: [CounterEvent; N]) -> [Event; N] {
        events.map(|event| plain(Observation::Counter(0, event)))
    }

    #[test]
    fn finds_repeated_lost_and_rejected_increments() {
        good::<This>(history([Invoked(1), Invoked(1), Returned(1), Invoked(0), Returned(2)]));
        bad::<This>(history([Invoked(1), Returned(2)]));
        bad::<This>(history([Invoked(1), Returned(1), Invoked(0), Returned(0)]));
        bad::<This>(history([Invoked(1), Rejected, Invoked(0), Returned(1)]));
    }
}
