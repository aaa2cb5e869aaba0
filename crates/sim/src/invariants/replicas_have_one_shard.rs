//! No two shards recover the same replica, at whichever step of a move their node has crashed. The invariants on
//! acknowledged data notice a replica that none recovers.

use std::collections::BTreeMap;

use lockgate_engine::RecoveredShard;

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "replicas_have_one_shard";

/// Checks what a node's shards have recovered.
pub fn check(shards: &[RecoveredShard]) -> Verdict {
    let mut owners = BTreeMap::new();
    for (shard, recovered) in shards.iter().enumerate() {
        for replica in recovered.replicas() {
            if let Some(other) = owners.insert(replica, shard) {
                return Err(format!("shards {other} and {shard} have both recovered {replica:?}"));
            }
        }
    }
    Ok(())
}
