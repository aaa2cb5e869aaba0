//! A hash, set, sorted set or list that serves as a counter follows the rules of `redis_increments_apply_once`, with
//! plain commands and in transactions.

use std::collections::BTreeMap;

use super::redis_increments_apply_once::Counter;
use super::{Invariant, Verdict};
use crate::history::{Collection, Event, Facts, Observation, RedisEvent};

#[derive(Default)]
pub(super) struct RedisCollectionsAreLinearizable(BTreeMap<(Collection, u64), Counter>);

impl Invariant for RedisCollectionsAreLinearizable {
    fn name(&self) -> &'static str {
        "redis_collections_are_linearizable"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Redis(RedisEvent::Counter(collection, key, seen)) = event.observation else { return Ok(()) };
        let verdict = self.0.entry((collection, key)).or_default().observe(key, event.client, seen);
        verdict.map_err(|text| format!("{collection:?}: {text}"))
    }
}

#[cfg(test)]
mod tests {
    use super::RedisCollectionsAreLinearizable as This;
    use crate::history::Collection::{Hash, Set};
    use crate::history::CounterEvent::{Invoked, Returned};
    use crate::history::{Collection, CounterEvent, Event, Observation, RedisEvent};
    use crate::invariants::testing::{bad, good, plain};

    fn history<const N: usize>(events: [(Collection, CounterEvent); N]) -> [Event; N] {
        events.map(|(collection, event)| plain(Observation::Redis(RedisEvent::Counter(collection, 0, event))))
    }

    #[test]
    fn finds_a_stale_read_and_a_repeated_write() {
        good::<This>(history([(Set, Invoked(1)), (Set, Returned(1)), (Hash, Invoked(0)), (Hash, Returned(0))]));
        bad::<This>(history([(Set, Invoked(1)), (Set, Returned(1)), (Set, Invoked(0)), (Set, Returned(0))]));
        bad::<This>(history([(Hash, Invoked(1)), (Hash, Returned(2))]));
    }
}
