//! Continuing the catalog from this node's copy after a majority of its voters was lost.
//!
//! The recovered catalog is first stored as a follower's copy. A new Raft group is then founded on it, with this node as
//! its only voter. The second step depends only on the stored copy, so a restart completes it.

use lockgate_catalog::change::ClusterChange;
use lockgate_catalog::{Catalog, Command};
use lockgate_consensus::{Base, founding_snapshot};
use lockgate_wire::{Error, ErrorKind, LogIndex, Offset, Term, proto};

use super::follower::store::Copy;
use super::operations::invalid;
use super::{Context, Metadata};
use crate::api::Origin;
use crate::controller::METADATA_GROUP;
use crate::limits::{RECOVER_AFTER_MS, RECOVERY_INDEXES, RECOVERY_TERMS};
use crate::output::Level;

impl Metadata {
    /// The newest catalog that this node has.
    pub(super) fn newest_catalog<'a>(&'a self, cx: &'a Context<'_>) -> &'a Catalog {
        let presumed = cx.peers.as_ref().and_then(|peers| peers.presumed_catalog());
        let others = [&self.follower.copy().catalog].into_iter().chain(presumed);
        others.fold(self.controller.catalog(), |best, one| if one.version() > best.version() { one } else { best })
    }

    /// Starts a recovery. The response waits until the recovered catalog is stored.
    pub(super) fn recover(&mut self, cx: &mut Context<'_>, origin: Origin, is_dry_run: bool) -> Result<(), Error> {
        self.check_recovery(cx)?;
        let (own, mut catalog) = (cx.core.node.node, self.newest_catalog(cx).clone());
        let fenced_nodes = catalog.view().voters().filter(|node| *node != own).map(|node| node.0).collect();
        let response = proto::RecoverCatalogOk { node_id: own.0, catalog_version: catalog.version(), fenced_nodes };
        let command = Command::ChangeCluster { change: ClusterChange::RecoverCatalog(own.0), time: cx.core.now.wall };
        catalog.apply(LogIndex(catalog.applied().0 + RECOVERY_INDEXES), &command)?;
        if is_dry_run {
            cx.core.answer(origin, response);
            return Ok(());
        }
        let in_raft = cx.core.host.status(METADATA_GROUP).map(|status| status.term).unwrap_or_default();
        // A copy that is damaged may know no term, and earlier recoveries have skipped some.
        let known = in_raft.max(self.follower.copy().term).0.max(cx.view.epoch * RECOVERY_TERMS);
        self.follower.save(cx.core, Copy { catalog, term: Term(known + RECOVERY_TERMS) }, None);
        self.recovering = Some((origin, response));
        Ok(())
    }

    fn check_recovery(&self, cx: &Context<'_>) -> Result<(), Error> {
        let retry = |message: String| Err(Error::new(ErrorKind::Recovering, message));
        let has_leader = |node| Err(invalid(format!("the catalog needs no recovery: node {node} leads it")));
        if let Some(leader) = self.heartbeats.leader(cx).or(self.controller.leads_in().map(|_| cx.core.node.node)) {
            return has_leader(leader);
        }
        if self.follower.is_busy() || self.recovering.is_some() || self.is_founding(cx) {
            return retry("this node is updating or recovering its catalog; retry shortly".into());
        }
        let (waited_ms, own) = (self.heartbeats.unconfirmed_ms(cx.core.now.mono), self.newest_catalog(cx).version());
        if waited_ms < RECOVER_AFTER_MS {
            return retry(format!(
                "the catalog has been leaderless for only {waited_ms} ms; retry after {RECOVER_AFTER_MS} ms"
            ));
        }
        for node in cx.peers.iter().flat_map(|peers| peers.reachable()) {
            let Some(response) = self.heartbeats.response_of(cx, node) else {
                return retry(format!("node {node} has not reported its catalog version yet; retry shortly"));
            };
            if let Some(leader) = response.leader {
                return has_leader(leader);
            }
            if response.catalog_version > own {
                return Err(invalid(format!(
                    "node {node} has a newer catalog (version {}) than this node ({own}); run the recovery against node {node}",
                    response.catalog_version
                )));
            }
        }
        Ok(())
    }

    /// Whether the follower's copy ends with a recovery on this node.
    fn is_founding(&self, cx: &Context<'_>) -> bool {
        let catalog = &self.follower.copy().catalog;
        let view = catalog.view();
        let own = view.nodes.get(&cx.core.node.node).filter(|_| view.epoch > 0);
        own.is_some_and(|own| own.catalog_since == catalog.applied() && !own.is_joining && !own.membership.is_follower)
    }

    /// Responds to a recovery, and founds the new group.
    pub(super) fn complete_recovery(&mut self, cx: &mut Context<'_>) {
        if let Some((origin, response)) = self.recovering.take_if(|_| !self.follower.is_busy()) {
            if self.follower.is_stored() {
                let version = response.catalog_version;
                cx.core.log(
                    Level::Warn,
                    format!("the catalog was recovered on this node; changes after version {version} are lost"),
                );
                cx.core.answer(origin, response);
            } else {
                let message = "the recovered catalog cannot be stored; repair this node's disk, restart it and retry";
                cx.core.refuse(origin, &Error::new(ErrorKind::StorageFailed, message));
            }
        }
        if !self.follower.is_stored() || !self.is_founding(cx) {
            return;
        }
        let Copy { catalog, term } = self.follower.copy().clone();
        let (own, index) = (cx.core.node.node, catalog.applied());
        let replica = catalog.view().catalog_replica(own);
        if self.controller.replica() < replica {
            self.start_replica(cx, replica);
        }
        let is_empty = cx.core.host.status(METADATA_GROUP).is_some_and(|status| status.last < index);
        if self.controller.replica() == replica && is_empty && !self.controller.is_staging() {
            let base = Base { index, term, next_offset: Offset(0) };
            self.controller.stage(cx.core, own, founding_snapshot(METADATA_GROUP, replica, base, &catalog.snapshot()));
        }
    }
}
