//! The times of elections and leases, and who stands for election first.
//!
//! The library draws timeouts from a thread-local generator whenever a replica changes its state; whoever lets it step a
//! group sets the timeout anew afterwards.

use lockgate_wire::{GroupId, ReplicaId, Term};

/// The shortest election timeout, in ticks.
pub(crate) const ELECTION_TICKS_MIN: usize = 20;
/// The longest election timeout, in ticks.
pub(crate) const ELECTION_TICKS_MAX: usize = 32;
/// Ticks between two heartbeats of a leader.
pub(crate) const HEARTBEAT_TICKS: usize = 5;

/// The time between two ticks, at least.
pub const TICK_MS: u64 = 20;
/// By how much the rates of two nodes' clocks may differ: one part in so many. chrony slews a clock by up to 8.3 %, and
/// two nodes may slew in opposite directions.
const DRIFT_PARTS: u64 = 6;
/// How long a leader may rely on a heartbeat that a majority answered, from its sending. Who answered votes for nobody else
/// for the shortest election timeout; the first of its ticks may have come at once.
pub const LEASE_MS: u64 = (ELECTION_TICKS_MIN as u64 - 1) * TICK_MS * (DRIFT_PARTS - 1) / DRIFT_PARTS;
/// Ticks that a hand-over may take: 100 ms.
pub(crate) const HAND_OVER_TICKS: u64 = 100 / TICK_MS;
/// A node that sends something, of which nothing was whole for so long, sends something long: two heartbeats should have come.
pub(crate) const LONG_MESSAGE_MS: u64 = 2 * HEARTBEAT_TICKS as u64 * TICK_MS;
/// For so long after that it counts as sending.
pub(crate) const SENDING_MS: u64 = 3 * HEARTBEAT_TICKS as u64 * TICK_MS;
/// Ticks for which a follower then waits for its leader, beyond the shortest election timeout. 5 MB take as long at 1 MB/s.
pub(crate) const PATIENCE_TICKS: u64 = 5_000 / TICK_MS;
/// Ticks after which a snapshot that a follower was told of counts as lost.
pub(crate) const SNAPSHOT_TICKS: u64 = 5_000 / TICK_MS;

const _: () = assert!(LEASE_MS > HEARTBEAT_TICKS as u64 * TICK_MS, "a lease outlives the next heartbeat");
const _: () = assert!(LONG_MESSAGE_MS < SENDING_MS, "who sends one long message after the other does so all the time");
const _: () = assert!(HEARTBEAT_TICKS < ELECTION_TICKS_MIN && ELECTION_TICKS_MIN < ELECTION_TICKS_MAX);

/// The timeout of the first that may stand: whoever promised its vote to the last leader for the shortest one is free by then,
/// wherever between two ticks it heard of it.
const FIRST_TICKS: usize = ELECTION_TICKS_MIN + 1;
/// Ticks between the first and the next, if there are few: enough for an election.
const APART_TICKS: usize = 5;

/// The place of a replica among those that may stand. The preferred one is the first. Of the others everybody draws the same order for a
/// term, so that no two stand at the same time, and another one for each group, so that one node does not get to lead all that another one
/// led.
pub(crate) fn place(
    group: GroupId,
    term: Term,
    replica: ReplicaId,
    preferred: Option<ReplicaId>,
    others: impl Iterator<Item = ReplicaId>,
) -> usize {
    let hash = |replica: ReplicaId| mix(mix(mix(group.0) ^ term.0) ^ replica.0);
    let order = |replica: ReplicaId| (Some(replica) != preferred, hash(replica), replica);
    others.filter(|other| order(*other) < order(replica)).count()
}

/// The timeout at a place of so many, in ticks.
pub(crate) fn timeout_ticks(place: usize, of: usize) -> usize {
    let apart = APART_TICKS.min((ELECTION_TICKS_MAX - FIRST_TICKS) / of.saturating_sub(1).max(1));
    (FIRST_TICKS + place * apart.max(1)).min(ELECTION_TICKS_MAX)
}

/// The finaliser of SplitMix64: every bit of the input moves every bit of the output.
fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everybody_has_a_timeout_of_its_own_within_the_bounds() {
        for of in 1..=7 {
            let drawn: Vec<_> = (0..of).map(|place| timeout_ticks(place, of)).collect();
            assert!(drawn.is_sorted_by(|one, next| one < next), "{drawn:?}");
            assert!(drawn[0] > ELECTION_TICKS_MIN && drawn[of - 1] <= ELECTION_TICKS_MAX, "{drawn:?}");
        }
    }

    #[test]
    fn places_are_the_same_for_everybody_and_change_with_term_and_group() {
        let replicas: Vec<_> = (1..=5).map(ReplicaId).collect();
        let places = |group, term| {
            let place = |replica: &ReplicaId| {
                let others = replicas.iter().copied().filter(|other| other != replica);
                place(GroupId(group), Term(term), *replica, None, others)
            };
            replicas.iter().map(place).collect::<Vec<_>>()
        };
        let mut firsts = std::collections::BTreeSet::new();
        for number in 0..100 {
            for drawn in [places(number, 1), places(1, number)] {
                firsts.insert(drawn.iter().position(|place| *place == 0).unwrap());
                let mut sorted = drawn;
                sorted.sort_unstable();
                assert_eq!(sorted, [0, 1, 2, 3, 4]);
            }
        }
        assert_eq!(firsts.len(), 5, "everybody is the first now and then");
    }

    #[test]
    fn the_preferred_one_is_the_first_and_nobody_shares_a_place_with_it() {
        let replicas = [1, 2, 3].map(ReplicaId);
        for preferred in replicas {
            let place = |replica: ReplicaId| {
                let others = replicas.into_iter().filter(|other| *other != replica);
                place(GroupId(1), Term(1), replica, Some(preferred), others)
            };
            assert_eq!(place(preferred), 0);
            assert_eq!(replicas.map(place).into_iter().sum::<usize>(), 3);
        }
    }
}
