//! The calls on each cache key can be ordered so that each takes effect once, between its invocation and its response,
//! on a single value. A value with a time to live may disappear at any moment.
//!
//! The check keeps every order that explains the history so far. It does not rely on the broker's versions.

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Verdict};
use crate::history::{CacheCall, CacheEvent, ClientNo, Event, Facts, Observation};

/// One explanation of a key's history.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
struct Order {
    value: Option<i64>,
    expires: bool,
    /// The calls in flight that have taken effect, with the values that they must return.
    effective: BTreeMap<ClientNo, Option<i64>>,
}

impl Order {
    fn after(&self, client: ClientNo, call: CacheCall) -> Self {
        let (value, expires) = match call {
            CacheCall::Put { value, expires } => (Some(value), expires),
            CacheCall::CompareAndSet { expected, value } if expected == self.value => (Some(value), false),
            CacheCall::Get | CacheCall::CompareAndSet { .. } => (self.value, self.expires),
            CacheCall::Incr(by) => (Some(self.value.unwrap_or(0) + by), self.expires),
            CacheCall::Persist => (self.value, false),
            CacheCall::Delete => (None, false),
        };
        let mut effective = self.effective.clone();
        effective.insert(client, if matches!(call, CacheCall::Incr(_)) { value } else { self.value });
        Self { value, expires, effective }
    }
}

struct Key {
    in_flight: BTreeMap<ClientNo, CacheCall>,
    orders: BTreeSet<Order>,
}

#[derive(Default)]
pub(super) struct CachesAreLinearizable(BTreeMap<u8, Key>);

impl Invariant for CachesAreLinearizable {
    fn name(&self) -> &'static str {
        "caches_are_linearizable"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Cache(observation @ (CacheEvent::Invoked { key, .. } | CacheEvent::Returned { key, .. })) =
            event.observation
        else {
            return Ok(());
        };
        let Key { in_flight, orders } =
            self.0.entry(key).or_insert_with(|| Key { in_flight: BTreeMap::new(), orders: [Order::default()].into() });
        let returned = match observation {
            CacheEvent::Returned { value, .. } => value,
            CacheEvent::Invoked { call, .. } => {
                in_flight.insert(event.client, call);
                return Ok(());
            }
        };
        let (mut open, mut reached) = (orders.iter().cloned().collect::<Vec<_>>(), BTreeSet::new());
        while let Some(order) = open.pop() {
            if reached.insert(order.clone()) {
                let waiting = in_flight.iter().filter(|(client, _)| !order.effective.contains_key(client));
                open.extend(waiting.map(|(client, call)| order.after(*client, *call)));
                open.extend(order.expires.then_some(Order { value: None, expires: false, ..order }));
            }
        }
        let explains = |mut order: Order| (order.effective.remove(&event.client) == Some(returned)).then_some(order);
        let (call, before) = (
            in_flight.remove(&event.client),
            std::mem::replace(orders, reached.into_iter().filter_map(explains).collect()),
        );
        if orders.is_empty() {
            return Err(format!(
                "key {key}: {call:?} returned {returned:?}; possible before: {before:?}; in flight: {in_flight:?}"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::CachesAreLinearizable as This;
    use super::*;
    use crate::invariants::testing::{bad, good, plain};

    fn invoked(client: ClientNo, call: CacheCall) -> Event {
        Event { client, ..plain(Observation::Cache(CacheEvent::Invoked { key: 0, call })) }
    }

    fn returned(client: ClientNo, value: Option<i64>) -> Event {
        Event { client, ..plain(Observation::Cache(CacheEvent::Returned { key: 0, value, version: 0 })) }
    }

    /// Reads by one client while another's write is in flight.
    fn reads_during_put<const N: usize>(expires: bool, values: [Option<i64>; N]) -> impl Iterator<Item = Event> {
        let reads = values.into_iter().flat_map(|value| [invoked(2, CacheCall::Get), returned(2, value)]);
        [invoked(1, CacheCall::Put { value: 7, expires })].into_iter().chain(reads)
    }

    #[test]
    fn a_stale_read_and_a_revived_key_are_found() {
        good::<This>(reads_during_put(false, [None, Some(7), Some(7)]));
        bad::<This>(reads_during_put(false, [Some(7), None]));
        good::<This>(reads_during_put(true, [Some(7), None]));
        bad::<This>(reads_during_put(true, [Some(7), None, Some(7)]));
    }
}
