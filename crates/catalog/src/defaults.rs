//! Versions of the defaults. A cluster keeps the one that it was created with, so an upgrade changes no default.
//!
//! The version is part of the first command, which precedes every cluster feature. Older builds skip the field, so
//! the command that finalizes "negative offsets" repeats it for a node that ran one.

/// Kafka clients create missing topics and get three replicas, and `a/b` is an ordinary group id.
pub const KAFKA_DEFAULTS: u32 = 1;

/// A full tenant's queues delete settled messages behind an unsettled one, without `segment_ms`.
pub const QUOTA_GAPS: u32 = 1;

/// Disk watermarks stop topics, and every large queue deletes the settled messages behind an unsettled one.
pub const DISK_DEFAULTS: u32 = 2;

/// The version of a cluster that this build creates. Releases before 0.4.0 created version 0, and 0.4.0 version 1.
pub const DEFAULTS_VERSION: u32 = DISK_DEFAULTS;
