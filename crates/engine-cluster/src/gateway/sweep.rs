//! Chooses the clients whose timeouts a sweep checks, so that thousands of idle ones cost little.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_engine_base::api::SessionKey;

/// A pass visits every client that existed at its start, in at most this many sweeps.
const SWEEPS_PER_PASS: usize = 50;
/// The least number of clients that a sweep takes from the pass.
const MIN_PER_SWEEP: usize = 32;

/// A sweep visits every active client, and some of the others in turn.
#[derive(Default)]
pub(super) struct Sweep {
    /// The clients that have run since the last sweep, or were not idle at it.
    pub(super) active: BTreeSet<SessionKey>,
    /// The clients that this pass has yet to visit.
    pass: Vec<SessionKey>,
    per_sweep: usize,
}

impl Sweep {
    /// The clients to visit now, of which some may be gone. The caller returns those that are not idle to `active`.
    pub(super) fn take<T>(&mut self, clients: &BTreeMap<SessionKey, T>) -> BTreeSet<SessionKey> {
        if self.pass.is_empty() {
            self.pass = clients.keys().copied().collect();
            self.per_sweep = self.pass.len().div_ceil(SWEEPS_PER_PASS).max(MIN_PER_SWEEP);
        }
        let mut due = std::mem::take(&mut self.active);
        due.extend(self.pass.drain(self.pass.len().saturating_sub(self.per_sweep)..));
        due
    }
}

#[cfg(test)]
mod tests {
    use lockgate_wire::ConnectionId;

    use super::*;

    #[test]
    fn a_sweep_visits_the_active_clients_and_a_pass_all_although_clients_come_and_go() {
        let key = |number| SessionKey::direct(ConnectionId(number));
        for (size, per_sweep, arrivals) in [(1, 1, 0), (33, 32, 0), (9_001, 181, 0), (1_600, 32, 100)] {
            let mut clients = BTreeMap::from_iter((1..=size).map(|number| (key(number), ())));
            let mut sweep = Sweep::default();
            for round in 0..SWEEPS_PER_PASS as u64 {
                sweep.active.insert(key(size));
                let due = sweep.take(&clients);
                assert!(due.contains(&key(size)) && due.len() <= per_sweep + 1, "{} of {size}", due.len());
                clients.retain(|client, ()| !due.contains(client));
                clients.extend((1..=arrivals).map(|number| (key(size + round * arrivals + number), ())));
            }
            assert_eq!(clients.range(..=key(size)).count(), 0, "of {size}");
        }
    }
}
