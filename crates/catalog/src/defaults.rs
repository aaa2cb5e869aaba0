//! Versions of the defaults. A cluster keeps the one that it was created with, so an upgrade changes no default.
//!
//! The version is part of the first command, which precedes every cluster feature. Older builds skip the field, so
//! the command that finalizes "negative offsets" repeats it for a node that ran one.

use crate::limits::SCRAM_ITERATIONS;

/// Kafka clients create missing topics and get three replicas, and `a/b` is an ordinary group id.
pub const KAFKA_DEFAULTS: u32 = 1;

/// A full tenant's queues delete settled messages behind an unsettled one, without `segment_ms`.
pub const QUOTA_GAPS: u32 = 1;

/// Disk watermarks stop topics, and every large queue deletes the settled messages behind an unsettled one.
pub const DISK_DEFAULTS: u32 = 2;

/// SCRAM verifiers have Kafka's number of rounds.
const SCRAM_DEFAULTS: u32 = 2;

/// Followers serve the readers of streams.
pub const FOLLOWER_READ_DEFAULTS: u32 = 3;

/// Streams keep their recent records in spare memory.
pub const RECENT_RECORD_DEFAULTS: u32 = 4;

/// Empty Kafka groups expire after a week.
pub const GROUP_EXPIRY_DEFAULTS: u32 = 4;

/// A broker takes only as many replicas as it has memory for.
pub const REPLICA_MEMORY_DEFAULTS: u32 = 4;

/// The version of a cluster that this build creates. Releases before 0.4.0 created version 0, 0.4.0 version 1, 0.5.0
/// version 2, and 0.6.0 version 3. A changed default needs a new version.
pub const DEFAULTS_VERSION: u32 = RECENT_RECORD_DEFAULTS;

/// The rounds of new SCRAM verifiers. More of them slow down guessing at a stolen verifier, but a client repeats them on
/// every connection, and all clients of a restarted broker reconnect at once.
pub fn scram_iterations(configured: Option<u32>, defaults_version: u32) -> u32 {
    let (fewest, most) = SCRAM_ITERATIONS.into_inner();
    configured.unwrap_or(if defaults_version >= SCRAM_DEFAULTS { fewest } else { most })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upgrade_keeps_the_scram_rounds() {
        assert_eq!([0, 1, DEFAULTS_VERSION].map(|version| scram_iterations(None, version)), [60_000, 60_000, 4_096]);
        assert_eq!(scram_iterations(Some(8_192), 0), 8_192);
    }
}
