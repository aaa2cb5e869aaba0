//! Leaders that stay without a lease. They serve no reads, although their partitions do not count as leaderless.

use std::collections::BTreeMap;

use lockgate_consensus::LEASE_MS;
use lockgate_engine_base::config::limits::JOURNAL_STALL_MS;
use lockgate_engine_base::runtime::{Env, Raft};
use lockgate_wire::{MonoTime, PartitionId};

use super::Replicas;
use super::health::of_topic;
use crate::partition::Partition;

/// Longer than an election or a failed leadership transfer takes to pass.
const REPORTED_AFTER_MS: u64 = 4_000;

fn lacks_lease(env: &Env, raft: &Raft, partition: &Partition) -> bool {
    partition.replica.is_serving() && !partition.replica.may_be_read(env, raft)
}

/// Since when each partition led here has lacked its lease at every check.
#[derive(Default)]
pub struct LeaseWatch(BTreeMap<PartitionId, MonoTime>);

impl LeaseWatch {
    pub fn check(&mut self, env: &Env, raft: &Raft, replicas: &Replicas) {
        let lacking = replicas.partitions.awake().filter(|one| lacks_lease(env, raft, one)).map(|one| one.id);
        self.0 = lacking.map(|id| (id, self.0.get(&id).copied().unwrap_or(env.now.mono))).collect();
    }

    pub fn describe(&self, env: &Env, raft: &Raft, replicas: &Replicas) -> Option<String> {
        // A failed or stalled journal is already reported as an outage of every partition led here.
        if raft.poison().is_some() || raft.writing_ms(env) >= JOURNAL_STALL_MS {
            return None;
        }
        // The last check may be outdated, and none runs during a shutdown.
        let mut lasting = self.0.iter().filter(|&(id, since)| {
            env.now.mono.ms_since(*since) >= REPORTED_AFTER_MS
                && replicas.partitions.get(id).is_some_and(|partition| lacks_lease(env, raft, partition))
        });
        let id = *lasting.next()?.0;
        let shard = env.shard;
        let count = lasting.count() + 1;
        let topic = of_topic(&env.view, id);
        Some(format!(
            "shard {shard}: partitions without a leader lease: {count}; the first is {id}{topic}; their reads and \
             transactions wait until a majority of the replicas responds within {LEASE_MS} ms; check the latency of the \
             network and of the followers' disks"
        ))
    }
}
