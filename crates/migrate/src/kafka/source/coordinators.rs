//! Checks that the source's list of groups can be complete.
//!
//! After a restart or an election, a Kafka broker omits the groups that it has not started to load, without an error.
//! A request for one group's offsets does fail then, so this sends one to each partition of `__consumer_offsets`.

use std::collections::BTreeMap;

use super::Source;
use super::admin::Group;
use super::metadata::Cluster;
use crate::concurrently;
use crate::fault::{Kind, Result};

/// The hashes of these numbers are positive, and cover far more partitions than Kafka's default of 50.
const CANDIDATE_IDS: u32 = 10_000;

/// A group id for each partition, by Java's `String.hashCode`.
fn probes(partitions: usize) -> impl Iterator<Item = String> {
    let hash = |id: &str| id.bytes().fold(0, |hash, byte| 31 * hash + usize::from(byte));
    let ids = (0..CANDIDATE_IDS).map(|number| number.to_string());
    BTreeMap::from_iter(ids.filter_map(|id| Some((hash(&id).checked_rem(partitions)?, id)))).into_values()
}

/// Fails transiently while a coordinator is not ready. It needs Describe on every group.
pub(crate) async fn check_loaded(
    source: &Source,
    cluster: &Cluster,
    selection: &crate::kafka::Selection,
) -> Result<()> {
    /// Kafka's default, for a user that may not describe the topic.
    const USUAL_PARTITIONS: usize = 50;
    // Without any group, the topic may not exist, and a probe would create it.
    let is_hidden =
        cluster.offset_partitions == 0 && !super::admin::groups(source, cluster, selection).await?.is_empty();
    let tasks = probes(if is_hidden { USUAL_PARTITIONS } else { cluster.offset_partitions })
        .map(async |id| Group::find(source, &id).await?.commits(source, |_| false, false).await);
    let mut faults = concurrently(tasks).await.into_iter().filter_map(|result| result.err());
    faults.find(|fault| fault.kind == Kind::Transient).map_or(Ok(()), Err)
}
