//! A recovery dry run: finds what startup would decide by running recovery on a disk that keeps its writes in memory.

use lockgate_engine::{
    ClusterView, NodeConfig, RecoveryReport, ResumeKey, catalog_view, find_set_mismatch, recover, repair,
};
pub use lockgate_engine::{Cut, Repair, RepairError, Repairs, Scope};
use lockgate_storage::disk::dry_run::DryRun;
use lockgate_storage::disk::{Disk, DiskError};
use lockgate_wire::ShardId;

use crate::config::Config;
use crate::data_dir::{DataDirError, Identity, ReadDir};

/// A dry run has no sessions to resume.
const DUMMY_KEY: [u8; ResumeKey::BYTES] = [0; ResumeKey::BYTES];

/// The predicted outcome of a start.
#[derive(Debug)]
pub struct StartupReport {
    /// The identity that the node would start with; `None` if it would create a new one.
    pub identity: Option<Identity>,
    /// The configured shard count, if it differs from the directory's, so that the start would reshard.
    pub reshards_to: Option<u16>,
    /// The outcome of each of the directory's shards, by number.
    pub shards: Vec<ShardOutcome>,
}

/// The predicted outcome of one shard's recovery.
#[derive(Debug)]
pub struct ShardOutcome {
    /// The shard.
    pub shard: ShardId,
    /// The recovery report; `None` if the shard, and thus the node, would not start.
    pub report: Option<RecoveryReport>,
    /// The reasons why the shard would not start or partitions would not serve.
    pub refused: Vec<String>,
}

/// Simulates the startup of a node with this configuration. An error means that startup would fail before recovering
/// any shard.
pub fn simulate_startup(data: &ReadDir, config: &Config) -> Result<StartupReport, DataDirError> {
    let identity = data.identity(&config.data_dir, config.node)?;
    let shards = identity.iter().flat_map(|identity| {
        let node = config.for_node(identity, ResumeKey::new(DUMMY_KEY));
        // If the catalog is unreadable, its shard fails too, and that shard's outcome reports it.
        let view = catalog_view(&*data.disk, &node).unwrap_or_default();
        (0..identity.shards).map(ShardId).map(move |shard| simulate_shard(data, &node, shard, &view))
    });
    let needs_resharding = identity.as_ref().is_some_and(|identity| identity.shards != config.shards);
    let reshards_to = needs_resharding.then_some(config.shards);
    Ok(StartupReport { reshards_to, shards: shards.collect(), identity: identity.clone() })
}

fn simulate_shard(data: &ReadDir, node: &NodeConfig, shard: ShardId, view: &ClusterView) -> ShardOutcome {
    let failed = |why: &dyn std::fmt::Display| ShardOutcome { shard, report: None, refused: vec![why.to_string()] };
    let disk = match DryRun::new(&*data.disk) {
        Ok(disk) => disk,
        Err(error @ DiskError { .. }) => return failed(&error),
    };
    match find_set_mismatch(&disk, node) {
        Ok(None) => {}
        Ok(Some(mismatch)) => return failed(&mismatch),
        Err(error) => return failed(&error),
    }
    let recovered = match recover(&disk, node, shard, &Default::default()) {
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

/// The result of repairing one shard.
#[derive(Debug)]
pub struct ShardRepairs {
    /// The shard.
    pub shard: ShardId,
    /// The affected partitions, or the reason why nothing in this shard was repaired.
    pub repairs: Result<Repairs, RepairError>,
}

/// Repairs the journal damage that would block a start. `disk` is either a dry-run disk or the real one. Returns one
/// result per shard, and none for an empty directory.
pub fn repair_all(
    data: &ReadDir,
    config: &Config,
    disk: &dyn Disk,
    scope: Scope,
) -> Result<Vec<ShardRepairs>, DataDirError> {
    let identity = data.identity(&config.data_dir, config.node)?;
    let shards = identity.iter().flat_map(|identity| {
        let node = config.for_node(identity, ResumeKey::new(DUMMY_KEY));
        (0..identity.shards)
            .map(ShardId)
            .map(move |shard| ShardRepairs { shard, repairs: repair(disk, &node, shard, scope) })
    });
    Ok(shards.collect())
}
