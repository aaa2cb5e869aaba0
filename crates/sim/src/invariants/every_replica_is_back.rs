//! Once nothing is wrong any more every partition of the catalog is led and has all its replicas again, which lack nothing, and every node
//! knows who leads it. That goes for topics that no oracle writes to as well, and for the catalog itself.

use lockgate_engine::ShardMetrics;

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "every_replica_is_back";

/// Replicas of each partition, unless its topic was made with fewer. No cluster has fewer nodes.
pub const REPLICAS: u32 = 3;

/// Looks at all shards together, of a cluster whose catalog has so many voters. `topics`: how many partitions each has, and with how many replicas.
pub fn check(shards: &[ShardMetrics], voters: u64, topics: &[(usize, u32)]) -> Verdict {
    let sum = |of: fn(&ShardMetrics) -> u64| shards.iter().map(of).sum::<u64>();
    let partitions = topics.iter().map(|(partitions, _)| *partitions as u64).sum::<u64>();
    let replicas = topics.iter().map(|(partitions, replicas)| *partitions as u64 * u64::from(*replicas)).sum::<u64>();
    let wanted = [
        ("replicas that failed", sum(|shard| shard.partitions_failed), 0),
        ("replicas without a leader that they know", sum(|shard| shard.partitions_leaderless), 0),
        ("topics that wait for new partitions", sum(|shard| shard.topics_growing), 0),
        ("partitions that are led", sum(|shard| shard.partitions_serving), partitions),
        ("replicas", sum(|shard| shard.partitions), replicas),
        // The catalog has one on every voter.
        ("followers in sync", sum(|shard| shard.replicas_in_sync), replicas - partitions + voters - 1),
    ];
    match wanted.iter().find(|(_, there, wanted)| there != wanted) {
        Some((name, there, wanted)) => Err(format!("{partitions} partitions exist. {name}: {there}, and not {wanted}")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What each of three nodes shows that have two partitions: the first leads both, and the second the catalog.
    fn whole() -> [ShardMetrics; 3] {
        let shard = |partitions_serving, replicas_in_sync| ShardMetrics {
            partitions: 2,
            partitions_serving,
            replicas_in_sync,
            ..ShardMetrics::default()
        };
        [shard(2, 4), shard(0, 2), shard(0, 0)]
    }

    #[test]
    fn a_replica_that_is_missing_lags_or_failed_is_found_and_so_is_a_leader_of_whom_nobody_heard() {
        let topics = [(2, 3)];
        assert_eq!(check(&whole(), 3, &topics), Ok(()));
        let hurts: [fn(&mut ShardMetrics); 6] = [
            |shard| shard.partitions -= 1,
            |shard| shard.partitions_serving = 1,
            |shard| shard.replicas_in_sync += 1,
            |shard| shard.partitions_failed = 1,
            |shard| shard.partitions_leaderless = 1,
            |shard| shard.topics_growing = 1,
        ];
        for (number, hurt) in hurts.into_iter().enumerate() {
            let mut shards = whole();
            hurt(&mut shards[2]);
            assert!(check(&shards, 3, &topics).is_err(), "{number}");
        }
        let mut shards = whole();
        shards[0].replicas_in_sync = 3;
        assert!(check(&shards, 3, &topics).is_err(), "one lags");
    }

    #[test]
    fn a_topic_has_as_many_replicas_as_it_was_made_with() {
        let mut shards = whole();
        assert!(check(&shards, 3, &[(2, 3), (1, 1)]).is_err(), "nobody leads what has one replica");
        (shards[2].partitions, shards[2].partitions_serving) = (3, 1);
        assert_eq!(check(&shards, 3, &[(2, 3), (1, 1)]), Ok(()));
        assert!(check(&shards, 3, &[(2, 3), (1, 2)]).is_err(), "it was made with two");
    }
}
