//! Continuing the catalog from this node's copy after a majority of its voters was lost.
//!
//! The recovered catalog is first stored as a follower's copy. A new Raft group is then founded on it, with this node as
//! its only voter. The second step depends only on the stored copy, so a restart completes it.

use lockgate_catalog::change::ClusterChange;
use lockgate_catalog::{Catalog, Command};
use lockgate_consensus::{Base, bootstrap_snapshot};
use lockgate_wire::{Error, ErrorKind, LogIndex, Offset, Term, proto};

use super::follower::store::Copy;
use super::operations::invalid;
use super::{Context, Metadata, clone};
use crate::api::{Origin, Response};
use crate::controller::METADATA_GROUP;
use crate::limits::{RECOVER_AFTER_MS, RECOVERY_INDEXES, RECOVERY_TERMS};
use crate::output::Level;

/// A catalog replica's id has 48 bits for a log index.
const CATALOG_INDEX_MAX: u64 = 1 << 47;

impl Metadata {
    /// The newest catalog that this node has.
    pub(super) fn newest_catalog<'a>(&'a self, cx: &'a Context<'_>) -> &'a Catalog {
        let presumed = cx.peers.as_ref().and_then(|peers| peers.presumed_catalog());
        let others = [&self.follower.copy().catalog].into_iter().chain(presumed);
        others.fold(self.controller.catalog(), |best, one| if one.version() > best.version() { one } else { best })
    }

    /// Starts a recovery. The response waits until the recovered catalog is stored.
    pub(super) fn recover(&mut self, cx: &mut Context<'_>, origin: Origin, is_dry_run: bool) -> Result<(), Error> {
        self.check_leaderless(cx)?;
        let (own, catalog) = (cx.core.node.node, self.newest_catalog(cx).clone());
        let (view, version) = (catalog.view(), catalog.version());
        let is_newer = |node| self.heartbeats.response_of(cx, node).is_some_and(|one| one.catalog_version > version);
        let newer = self.heartbeats.responses().find(|(node, _)| is_newer(*node) && cx.is_reachable(*node));
        if let Some((node, response)) = newer {
            return Err(invalid(format!(
                "node {node} has a newer catalog (version {}) than this node ({version}); run the recovery against node {node}",
                response.catalog_version
            )));
        }
        let uses_database = cx.core.node.uses_database();
        if view.has_database != uses_database || uses_database != self.database.is_some() {
            return Err(invalid(format!(
                "node {own} is not a controller on the catalog's backend; use `lockgate cluster export` and `lockgate \
                 cluster import`, which lose nothing"
            )));
        }
        let fenced_nodes = view.voters().filter(|node| *node != own).map(|node| node.0).collect();
        let response = proto::RecoverCatalogOk { node_id: own.0, catalog_version: version, fenced_nodes };
        self.continue_from(cx, catalog, ClusterChange::RecoverCatalog(own.0), (origin, response.into()), is_dry_run)
    }

    /// Applies a recovery or an import to a catalog, and starts a new log with it on this node's backend.
    pub(super) fn continue_from(
        &mut self,
        cx: &mut Context<'_>,
        mut catalog: Catalog,
        change: ClusterChange,
        (origin, response): (Origin, Response),
        is_dry_run: bool,
    ) -> Result<(), Error> {
        let (before, applied) = (catalog.view(), catalog.applied().0);
        self.check_replacement(cx, &before)?;
        let index = applied.checked_add(RECOVERY_INDEXES).filter(|index| *index < CATALOG_INDEX_MAX);
        let index = index.ok_or_else(|| invalid("the catalog has run out of log indexes".into()))?;
        let time = cx.core.now.wall;
        if let Some(change) = clone::separation(&cx.core.node, &before) {
            catalog.apply(LogIndex(index - 1), &Command::ChangeCluster { change, time })?;
        }
        catalog.apply(LogIndex(index), &Command::ChangeCluster { change, time })?;
        if is_dry_run {
            cx.core.reply(origin, Ok(response));
        } else if self.database.is_some() {
            self.replace_database(cx.core, &catalog, origin, response);
        } else {
            let in_raft = cx.core.host.status(METADATA_GROUP).map(|status| status.term).unwrap_or_default();
            // A copy that is damaged may know no term, and earlier recoveries have skipped some. On a database, terms
            // are log indexes.
            let known = in_raft.max(self.follower.copy().term).0.max(cx.view.epoch * RECOVERY_TERMS);
            let known = known.max(if before.tenures.is_empty() { 0 } else { applied });
            self.follower.save(cx.core, Copy { catalog, term: Term(known + RECOVERY_TERMS) }, None);
            self.recovering = Some((origin, response));
        }
        Ok(())
    }

    /// Checks that no reachable node has known a leader for a while.
    pub(super) fn check_leaderless(&self, cx: &Context<'_>) -> Result<(), Error> {
        let retry = |message: String| Err(Error::new(ErrorKind::Recovering, message));
        let has_leader = |node| Err(invalid(format!("the catalog needs no recovery: node {node} leads it")));
        if let Some(leader) = self.heartbeats.leader(cx).or(self.controller.leads_in().map(|_| cx.core.node.node)) {
            return has_leader(leader);
        }
        if self.follower.is_busy() || self.recovering.is_some() || self.is_founding(cx) {
            return retry("this node is updating or recovering its catalog; retry shortly".into());
        }
        let waited_ms = self.heartbeats.unconfirmed_ms(cx.core.now.mono);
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
                if let Response::RecoverCatalog(proto::RecoverCatalogOk { catalog_version: version, .. }) = response {
                    let message =
                        format!("the catalog was recovered on this node; changes after version {version} are lost");
                    cx.core.log(Level::Warn, message);
                }
                cx.core.reply(origin, Ok(response));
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
            self.controller.stage(cx.core, own, bootstrap_snapshot(METADATA_GROUP, replica, base, &catalog.snapshot()));
        }
    }
}
