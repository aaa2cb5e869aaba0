//! Keeps a copy of a cluster from deleting its original's objects.
//!
//! A copy has the original's catalog, and so its archive. A standalone broker in a new directory starts another archive.
//! A volume's snapshot looks like a volume that has moved, so such a cluster continues in the archive, but keeps what it
//! has found there until the operator claims it.

use std::collections::BTreeMap;

use lockgate_catalog::archive::{Archive, BackupAction, Site, Sites};
use lockgate_wire::{Error, NodeId};

use super::invalid;
use super::port::Port;
use super::reader::Listed;

/// Whether the only node runs on a copy of the directory that has written the archive.
pub(super) fn is_copy(port: &Port, archive: &Archive) -> bool {
    let sites = archive.sites.get(&port.world.borrow().node.0).zip(port.settings.site);
    port.view().nodes.len() == 1 && sites.is_some_and(|(recorded, own)| recorded.directory != own.directory)
}

/// Records the sites of this node and of the partitions' leaders. Nothing is deleted in a term before that.
pub(super) async fn locate(port: &Port, mut nodes: BTreeMap<u32, Site>) -> Result<(), Error> {
    nodes.extend(own_site(port));
    let view = port.view();
    // Only a node with a recorded site can tell whether the cluster has moved.
    let recorded = view.archive().into_iter().flat_map(|archive| archive.sites.keys());
    let witnesses = recorded.filter(|node| view.nodes.contains_key(&NodeId(**node)));
    if witnesses.map(|node| nodes.contains_key(node)).max() == Some(false) {
        port.board().is_located.get_or_insert(false);
        return Ok(());
    }
    let is_new = |(node, site)| view.archive().is_some_and(|archive| archive.sites.get(node) != Some(site));
    if view.stages_restores() && nodes.iter().any(is_new) {
        port.change(BackupAction::Locate(Sites { nodes })).await?;
    }
    port.board().is_located = Some(true);
    Ok(())
}

fn own_site(port: &Port) -> Option<(u32, Site)> {
    port.settings.site.map(|site| (port.world.borrow().node.0, site))
}

/// Makes the earlier points this cluster's own.
pub(super) async fn claim(port: &Port) -> Result<(), Error> {
    port.change(BackupAction::Claim(Sites { nodes: own_site(port).into_iter().collect() })).await
}

/// Fails while no point of this term could tell whether the cluster has moved.
pub(super) fn check_located(port: &Port) -> Result<(), Error> {
    if port.board().is_located == Some(true) {
        return Ok(());
    }
    Err(invalid(
        "no node that wrote the earlier points leads a partition, so this cluster may be a copy; if it is not, run \
         `lockgate backup create --claim`"
            .to_owned(),
    ))
}

/// The time, by the store's clock, up to which objects and points may be another cluster's. An original that is still
/// running uploads until its next point shows it the fork.
pub(super) fn inherited_until_ms(port: &Port, archive: &Archive, points: &[Listed]) -> i64 {
    if !port.view().stages_restores() {
        return i64::MAX;
    }
    let Some(last) = archive.inherited else { return i64::MIN };
    let first_own = points.iter().find(|(point, _)| point.number > last);
    first_own.map_or(i64::MAX, |(_, stored)| stored.0.saturating_add_unsigned(port.settings.overdue_ms()))
}
