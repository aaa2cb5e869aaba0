//! Election and lease timing, and the order in which voters campaign.
//!
//! The library draws a timeout from a thread-local generator on every state change, so each caller that steps a group
//! must overwrite the timeout afterwards.

use lockgate_wire::{GroupId, ReplicaId, Term};

/// The shortest election timeout, in ticks.
pub(crate) const ELECTION_TICKS_MIN: usize = 20;
/// The longest election timeout, in ticks.
pub(crate) const ELECTION_TICKS_MAX: usize = 32;
/// Ticks between two heartbeats of a leader.
pub(crate) const HEARTBEAT_TICKS: usize = 5;

/// The minimum interval between two ticks.
pub const TICK_MS: u64 = 20;
/// The tolerated difference between two nodes' clock rates, as one part in this many. chrony slews a clock by up to 8.3
/// %, and two nodes may slew in opposite directions.
const DRIFT_PARTS: u64 = 6;
/// The lease duration, counted from the sending of a heartbeat that a majority acknowledged. Each of those followers
/// withholds its vote for the minimum election timeout, whose first tick may come immediately.
pub const LEASE_MS: u64 = (ELECTION_TICKS_MIN as u64 - 1) * TICK_MS * (DRIFT_PARTS - 1) / DRIFT_PARTS;
/// The time limit of a leadership transfer: 100 ms.
pub(crate) const TRANSFER_TICKS: u64 = 100 / TICK_MS;
/// A node that sends bytes for this long without completing a message is sending a large one: two heartbeats should
/// have arrived.
pub(crate) const LONG_MESSAGE_MS: u64 = 2 * HEARTBEAT_TICKS as u64 * TICK_MS;
/// How long the node then counts as sending a large message.
pub(crate) const SENDING_MS: u64 = 3 * HEARTBEAT_TICKS as u64 * TICK_MS;
/// The longest election suppression, beyond the minimum election timeout. Enough for 5 MB at 1 MB/s.
pub(crate) const SUPPRESSION_TICKS: u64 = 5_000 / TICK_MS;
/// Ticks after which an unacknowledged snapshot message counts as lost.
pub(crate) const SNAPSHOT_TICKS: u64 = 5_000 / TICK_MS;

const _: () = assert!(LEASE_MS > HEARTBEAT_TICKS as u64 * TICK_MS, "a lease outlives the next heartbeat");
const _: () = assert!(LONG_MESSAGE_MS < SENDING_MS, "back-to-back large messages count as continuous sending");
const _: () = assert!(HEARTBEAT_TICKS < ELECTION_TICKS_MIN && ELECTION_TICKS_MIN < ELECTION_TICKS_MAX);

/// The timeout of the first candidate. By then every voter has stopped withholding its vote for the last leader,
/// regardless of when between two ticks it last heard from that leader.
const FIRST_TICKS: usize = ELECTION_TICKS_MIN + 1;
/// Ticks between successive candidates of a small group: enough for one election.
const STAGGER_TICKS: usize = 5;

/// A replica's rank in the campaign order. The preferred leader is first. All replicas compute the same order for a
/// term, so no two campaign at once. The order differs between groups, so a failed node's leaderships spread over the
/// other nodes.
pub(crate) fn rank(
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

/// The election timeout in ticks for a rank among `candidates`.
pub(crate) fn timeout_ticks(rank: usize, candidates: usize) -> usize {
    let stagger = STAGGER_TICKS.min((ELECTION_TICKS_MAX - FIRST_TICKS) / candidates.saturating_sub(1).max(1));
    (FIRST_TICKS + rank * stagger.max(1)).min(ELECTION_TICKS_MAX)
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
    fn each_rank_has_a_distinct_timeout_within_the_bounds() {
        for candidates in 1..=7 {
            let drawn: Vec<_> = (0..candidates).map(|rank| timeout_ticks(rank, candidates)).collect();
            assert!(drawn.is_sorted_by(|one, next| one < next), "{drawn:?}");
            assert!(drawn[0] > ELECTION_TICKS_MIN && drawn[candidates - 1] <= ELECTION_TICKS_MAX, "{drawn:?}");
        }
    }

    #[test]
    fn ranks_agree_across_replicas_and_vary_by_term_and_group() {
        let replicas: Vec<_> = (1..=5).map(ReplicaId).collect();
        let ranks = |group, term| {
            let rank = |replica: &ReplicaId| {
                let others = replicas.iter().copied().filter(|other| other != replica);
                rank(GroupId(group), Term(term), *replica, None, others)
            };
            replicas.iter().map(rank).collect::<Vec<_>>()
        };
        let mut firsts = std::collections::BTreeSet::new();
        for number in 0..100 {
            for drawn in [ranks(number, 1), ranks(1, number)] {
                firsts.insert(drawn.iter().position(|rank| *rank == 0).unwrap());
                let mut sorted = drawn;
                sorted.sort_unstable();
                assert_eq!(sorted, [0, 1, 2, 3, 4]);
            }
        }
        assert_eq!(firsts.len(), 5, "each replica is sometimes first");
    }

    #[test]
    fn the_preferred_leader_alone_ranks_first() {
        let replicas = [1, 2, 3].map(ReplicaId);
        for preferred in replicas {
            let rank = |replica: ReplicaId| {
                let others = replicas.into_iter().filter(|other| *other != replica);
                rank(GroupId(1), Term(1), replica, Some(preferred), others)
            };
            assert_eq!(rank(preferred), 0);
            assert_eq!(replicas.map(rank).into_iter().sum::<usize>(), 3);
        }
    }
}
