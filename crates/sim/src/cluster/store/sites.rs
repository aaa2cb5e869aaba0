//! Moves a cluster to other hosts while all its nodes are down, as a start from volume snapshots does.

use std::collections::BTreeSet;

use lockgate_catalog::archive::Site;

use crate::cluster::Cluster;
use crate::cluster::elastic::Scenario;

/// Where the nodes run.
#[derive(Default)]
pub(super) struct Location {
    moves: u64,
    /// The keys that the store had at the last move.
    pub(super) inherited: BTreeSet<String>,
}

impl Cluster {
    /// The site of a node that is about to start.
    pub(in crate::cluster) fn next_site(&mut self) -> Option<Site> {
        // A moved cluster collects no garbage for the rest of the run, so half stay. A recovery may forget the sites.
        let may_move = self.seed % 2 == 1 && self.scenario() != Some(Scenario::Disaster);
        let is_down = self.machines.iter().all(|machine| machine.is_down());
        let store = self.store.as_mut()?;
        if may_move && is_down && self.catalog.backups.last_point.is_some() {
            self.faults.count("moved clusters");
            let inherited = store.objects.objects.keys().cloned().collect();
            store.location = Location { moves: store.location.moves + 1, inherited };
        }
        Some(Site { directory: 1, location: store.location.moves })
    }
}
