//! A start that changes nothing: what recovery would decide is found by running it on a disk that keeps its changes to
//! itself.

use lockgate_engine::{ClusterView, NodeConfig, RecoveryReport, ResumeKey, catalog_view, recover, repair};
pub use lockgate_engine::{Cut, Repair, RepairError, Repairs, Scope};
use lockgate_storage::disk::dry_run::DryRun;
use lockgate_storage::disk::{Disk, DiskError};
use lockgate_wire::ShardId;

use crate::config::Config;
use crate::data_dir::{DataDirError, Identity, ReadDir};

/// A rehearsal has no clients whose sessions could go on.
const OF_NOBODY: [u8; ResumeKey::BYTES] = [0; ResumeKey::BYTES];

/// What a start would find.
#[derive(Debug)]
pub struct Rehearsal {
    /// Whose directory it is, as the start would have it; `None`: the start would make a new one.
    pub identity: Option<Identity>,
    /// The configured number of shards, if the directory has another: the start would move its partitions there.
    pub moves_to: Option<u16>,
    /// By number, as the directory has them.
    pub shards: Vec<ShardOutcome>,
}

/// What a start would find of one shard.
#[derive(Debug)]
pub struct ShardOutcome {
    /// The shard.
    pub shard: ShardId,
    /// What recovery reports; `None` if the shard, and with it the node, would not start.
    pub report: Option<RecoveryReport>,
    /// What would not start or serve, and why.
    pub refused: Vec<String>,
}

/// Rehearses the start of a node with this configuration. An error is what the start would end with before it looks at
/// any shard.
pub fn rehearse(data: &ReadDir, config: &Config) -> Result<Rehearsal, DataDirError> {
    let identity = data.identity(&config.data_dir, config.node)?;
    let shards = identity.iter().flat_map(|identity| {
        let node = config.for_node(identity, ResumeKey::new(OF_NOBODY));
        // Without a catalog its shard, and with it the node, is refused, which that shard's outcome says.
        let view = catalog_view(&*data.disk, &node).unwrap_or_default();
        (0..identity.shards).map(ShardId).map(move |shard| rehearse_shard(data, &node, shard, &view))
    });
    let has_others = identity.as_ref().is_some_and(|identity| identity.shards != config.shards);
    let moves_to = has_others.then_some(config.shards);
    Ok(Rehearsal { moves_to, shards: shards.collect(), identity: identity.clone() })
}

fn rehearse_shard(data: &ReadDir, node: &NodeConfig, shard: ShardId, view: &ClusterView) -> ShardOutcome {
    let failed = |why: &dyn std::fmt::Display| ShardOutcome { shard, report: None, refused: vec![why.to_string()] };
    let disk = match DryRun::new(&*data.disk) {
        Ok(disk) => disk,
        Err(error @ DiskError { .. }) => return failed(&error),
    };
    let recovered = match recover(&disk, node, shard) {
        Ok(recovered) => recovered,
        Err(error) => return failed(&error),
    };
    let at_once = recovered.refused().map(|(id, why)| (id, why.to_string()));
    let refused = at_once.chain(recovered.refused_with(node, shard, view));
    let mut refused: Vec<String> = refused.map(|(id, why)| format!("partition {id} will not serve: {why}")).collect();
    let mut report = recovered.report.clone();
    for id in recovered.unknown() {
        let what = format!("partition {id} has segments, but the journal of shard {shard} has no record of it");
        if recovered.has_lost_journals() {
            refused.push(format!("{what} or of anything else: the journal was lost"));
        } else {
            report
                .findings
                .push(format!("{what}: either left over from a deleted topic, or the partition will not serve"));
        }
    }
    ShardOutcome { shard, report: Some(report), refused }
}

/// What a repair comes to in one shard.
#[derive(Debug)]
pub struct ShardRepairs {
    /// The shard.
    pub shard: ShardId,
    /// Every partition that is concerned, or why nothing in this shard is repaired.
    pub repairs: Result<Repairs, RepairError>,
}

/// Repairs what a start would refuse because a journal is damaged: on a disk that keeps its changes to itself, or for good.
/// By shard; none in an empty directory.
pub fn repair_all(
    data: &ReadDir,
    config: &Config,
    disk: &dyn Disk,
    scope: Scope,
) -> Result<Vec<ShardRepairs>, DataDirError> {
    let identity = data.identity(&config.data_dir, config.node)?;
    let shards = identity.iter().flat_map(|identity| {
        let node = config.for_node(identity, ResumeKey::new(OF_NOBODY));
        (0..identity.shards)
            .map(ShardId)
            .map(move |shard| ShardRepairs { shard, repairs: repair(disk, &node, shard, scope) })
    });
    Ok(shards.collect())
}
