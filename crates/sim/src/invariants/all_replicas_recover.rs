//! After the faults end, every partition in the catalog has a leader and its full set of in-sync replicas, and every
//! node knows the leader. This includes topics that no oracle writes to, and the catalog itself.

use lockgate_engine::ShardMetrics;

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "all_replicas_recover";

/// The default replication factor. No cluster has fewer nodes.
pub const REPLICAS: u32 = 3;

/// Checks all shards of a cluster together. `voters` is the size of the catalog's group, and `topics` gives each
/// topic's partition count and replication factor.
pub fn check(shards: &[ShardMetrics], voters: u64, topics: &[(usize, u32)]) -> Verdict {
    let sum = |of: fn(&ShardMetrics) -> u64| shards.iter().map(of).sum::<u64>();
    let partitions = topics.iter().map(|(partitions, _)| *partitions as u64).sum::<u64>();
    let replicas = topics.iter().map(|(partitions, replicas)| *partitions as u64 * u64::from(*replicas)).sum::<u64>();
    let wanted = [
        ("replicas that failed", sum(|shard| shard.partition.failed), 0),
        ("replicas without a known leader", sum(|shard| shard.partition.leaderless), 0),
        ("topics that wait for new partitions", sum(|shard| shard.partition.topics_growing), 0),
        ("partitions with a leader", sum(|shard| shard.partition.serving), partitions),
        ("replicas", sum(|shard| shard.partition.count), replicas),
        // The catalog has a replica on every voter.
        ("followers in sync", sum(|shard| shard.replication.in_sync), replicas - partitions + voters - 1),
    ];
    match wanted.iter().find(|(_, there, wanted)| there != wanted) {
        Some((name, there, wanted)) => Err(format!("{partitions} partitions exist. {name}: {there}, and not {wanted}")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The metrics of three nodes with two partitions. The first node leads both, and the second leads the catalog.
    fn healthy() -> [ShardMetrics; 3] {
        let shard = |serving, in_sync| {
            let mut shard = ShardMetrics::default();
            shard.partition.count = 2;
            shard.partition.serving = serving;
            shard.replication.in_sync = in_sync;
            shard
        };
        [shard(2, 4), shard(0, 2), shard(0, 0)]
    }

    #[test]
    fn missing_lagging_failed_and_leaderless_replicas_are_found() {
        let topics = [(2, 3)];
        assert_eq!(check(&healthy(), 3, &topics), Ok(()));
        let changes: [fn(&mut ShardMetrics); 6] = [
            |shard| shard.partition.count -= 1,
            |shard| shard.partition.serving = 1,
            |shard| shard.replication.in_sync += 1,
            |shard| shard.partition.failed = 1,
            |shard| shard.partition.leaderless = 1,
            |shard| shard.partition.topics_growing = 1,
        ];
        for (number, change) in changes.into_iter().enumerate() {
            let mut shards = healthy();
            change(&mut shards[2]);
            assert!(check(&shards, 3, &topics).is_err(), "{number}");
        }
        let mut shards = healthy();
        shards[0].replication.in_sync = 3;
        assert!(check(&shards, 3, &topics).is_err(), "one lags");
    }

    #[test]
    fn each_topic_needs_its_own_replication_factor() {
        let mut shards = healthy();
        assert!(check(&shards, 3, &[(2, 3), (1, 1)]).is_err(), "the single replica has no leader");
        (shards[2].partition.count, shards[2].partition.serving) = (3, 1);
        assert_eq!(check(&shards, 3, &[(2, 3), (1, 1)]), Ok(()));
        assert!(check(&shards, 3, &[(2, 3), (1, 2)]).is_err(), "the replication factor is 2");
    }
}
