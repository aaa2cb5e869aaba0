//! Continuing the catalog from this node's copy after a majority of its voters was lost.
//!
//! The recovered catalog is first stored as a follower's copy. A new Raft group is then founded on it, with this node as
//! its only voter. The second step depends only on the stored copy, so a restart completes it.
//!
//! An import into the export's own cluster continues the catalog on the receiving node's log, which is how it moves
//! between backends. An import into a new cluster restores the definitions, and places the topics afresh.

use bytes::Bytes;
use lockgate_catalog::backup::{self, is_same_cluster};
use lockgate_catalog::change::{ClusterChange, Import};
use lockgate_catalog::features::{self, BACKENDS};
use lockgate_catalog::{Catalog, ClusterView, Command};
use lockgate_consensus::{Base, bootstrap_snapshot};
use lockgate_engine_base::api::output::Level;
use lockgate_engine_base::api::{Origin, Response};
use lockgate_engine_base::config::limits::{RECOVER_AFTER_MS, RECOVERY_INDEXES, RECOVERY_TERMS};
use lockgate_engine_base::config::placement::METADATA_GROUP;
use lockgate_engine_base::config::settings;
use lockgate_engine_base::recovered::Copy;
use lockgate_wire::{Error, ErrorKind, LogIndex, Offset, Term, proto};

use super::controller::Controller;
use super::export::newer_node;
use super::follower::Follower;
use super::operations::invalid;
use super::{Context, Metadata, clone};

/// A catalog replica's id has 48 bits for a log index.
const CATALOG_INDEX_MAX: u64 = 1 << 47;

impl Metadata {
    /// The newest catalog that this node has.
    pub(super) fn newest_catalog<'a>(&'a self, cx: &'a Context<'_>) -> &'a Catalog {
        newest_catalog(&self.controller, &self.follower, cx)
    }

    /// Starts a recovery. The response waits until the recovered catalog is stored.
    pub(super) fn recover(&mut self, cx: &mut Context<'_>, origin: Origin, is_dry_run: bool) -> Result<(), Error> {
        self.check_leaderless(cx)?;
        let own = cx.env.node.node;
        let catalog = self.newest_catalog(cx).clone();
        let view = catalog.view();
        let version = catalog.version();
        let is_newer = |node| self.heartbeats.response_of(cx, node).is_some_and(|one| one.catalog_version > version);
        let newer = self.heartbeats.responses().find(|(node, _)| is_newer(*node) && cx.is_reachable(*node));
        if let Some((node, response)) = newer {
            return Err(invalid(format!(
                "node {node} has a newer catalog (version {}) than this node ({version}); run the recovery against node {node}",
                response.catalog_version
            )));
        }
        let uses_database = cx.env.node.uses_database();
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
        let before = catalog.view();
        let applied = catalog.applied().0;
        self.database.iter().try_for_each(|database| database.check_replacement(cx, &before))?;
        let index = applied.checked_add(RECOVERY_INDEXES).filter(|index| *index < CATALOG_INDEX_MAX);
        let index = index.ok_or_else(|| invalid("the catalog has run out of log indexes".into()))?;
        let time = cx.env.now.wall;
        if let Some(change) = clone::separation(&cx.env.node, &before) {
            catalog.apply(LogIndex(index - 1), &Command::ChangeCluster { change, time })?;
        }
        catalog.apply(LogIndex(index), &Command::ChangeCluster { change, time })?;
        if is_dry_run {
            cx.outbox.reply(origin, Ok(response));
        } else if let Some(database) = &mut self.database {
            database.replace(cx.env, &catalog, origin, response);
        } else {
            let in_raft = cx.raft.host.status(METADATA_GROUP).map(|status| status.term).unwrap_or_default();
            // A copy that is damaged may know no term, and earlier recoveries have skipped some. On a database, terms
            // are log indexes.
            let known = in_raft.max(self.follower.copy().term).0.max(cx.view.epoch * RECOVERY_TERMS);
            let known = known.max(if before.tenures.is_empty() { 0 } else { applied });
            self.follower.save(cx.outbox, Copy { catalog, term: Term(known + RECOVERY_TERMS) }, None);
            self.recovering = Some((origin, response));
        }
        Ok(())
    }

    /// Checks that no reachable node has known a leader for a while.
    pub(super) fn check_leaderless(&self, cx: &Context<'_>) -> Result<(), Error> {
        let retry = |message: String| Err(Error::new(ErrorKind::Recovering, message));
        let has_leader = |node| Err(invalid(format!("the catalog needs no recovery: node {node} leads it")));
        if let Some(leader) = self.heartbeats.leader(cx).or(self.controller.leads_in().map(|_| cx.env.node.node)) {
            return has_leader(leader);
        }
        if self.follower.is_busy() || self.recovering.is_some() || self.is_founding(cx) {
            return retry("this node is updating or recovering its catalog; retry shortly".into());
        }
        let waited_ms = self.heartbeats.unconfirmed_ms(cx.env.now.mono);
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
        let own = view.nodes.get(&cx.env.node.node).filter(|_| view.epoch > 0);
        own.is_some_and(|own| own.catalog_since == catalog.applied() && !own.is_joining && !own.membership.is_follower)
    }

    /// Responds to a recovery, and founds the new group.
    pub(super) fn complete_recovery(&mut self, cx: &mut Context<'_>) {
        if let Some((origin, response)) = self.recovering.take_if(|_| !self.follower.is_busy()) {
            if self.follower.is_stored() {
                if let Response::RecoverCatalog(proto::RecoverCatalogOk { catalog_version: version, .. }) = response {
                    let message =
                        format!("the catalog was recovered on this node; changes after version {version} are lost");
                    cx.outbox.log(Level::Warn, message);
                }
                cx.outbox.reply(origin, Ok(response));
            } else {
                let message = "the recovered catalog cannot be stored; repair this node's disk, restart it and retry";
                cx.outbox.reject(origin, &Error::new(ErrorKind::StorageFailed, message));
            }
        }
        if !self.follower.is_stored() || !self.is_founding(cx) {
            return;
        }
        let Copy { catalog, term } = self.follower.copy().clone();
        let own = cx.env.node.node;
        let index = catalog.applied();
        let view = catalog.view();
        let replica = view.catalog_replica(own);
        if self.controller.replica() < replica && self.start_replica(cx, &view, replica) {
            // No leader's message makes the journal record it. A restart would take its checkpoint alone for a lost log.
            cx.raft.advance_groups(cx.outbox);
            cx.raft.host.retag(METADATA_GROUP, Bytes::new(), &mut cx.raft.journals);
        }
        let is_empty = cx.raft.host.status(METADATA_GROUP).is_some_and(|status| status.last < index);
        if self.controller.replica() == replica && is_empty && !self.controller.checkpoints.is_staging() {
            let base = Base { index, term, next_offset: Offset(0) };
            self.controller.stage(
                cx.env,
                cx.outbox,
                cx.raft,
                own,
                bootstrap_snapshot(METADATA_GROUP, replica, base, &catalog.snapshot()),
            );
        }
    }

    /// Handles an import on the leader, or on a node that knows none.
    pub(super) fn import(
        &mut self,
        cx: &mut Context<'_>,
        origin: Origin,
        request: proto::ImportCatalog,
        snapshot: &Bytes,
    ) -> Result<(), Error> {
        let catalog =
            Catalog::restore(snapshot).map_err(|error| invalid(format!("the export is unusable: {error}")))?;
        let view = catalog.view();
        if features::missing(view.features, features::SUPPORTED) != 0 {
            return Err(invalid("the export is from a newer version of Lockgate; upgrade this cluster first".into()));
        }
        if !view.is_initialised() {
            return Err(invalid("the export is unusable: its catalog is empty".into()));
        }
        let own = self.newest_catalog(cx).view();
        let is_same = is_same_cluster(&view, &own);
        if !cx.env.has_features(BACKENDS) || (is_same && cx.peers.is_some() && !view.has_features(BACKENDS)) {
            let message = "an import needs the cluster feature \"backends\"; start and upgrade every node with \
                           metadata.backend = \"raft\" and cluster.finalize_features = \"auto\", then export again";
            return Err(Error::new(ErrorKind::NotSupported, message));
        }
        let backend = |is_database| if is_database { "postgres" } else { "raft" }.to_owned();
        let response = proto::ImportCatalogOk {
            node_id: cx.env.node.node.0,
            backend: backend(cx.env.node.uses_database()),
            is_restore: !is_same,
        };
        if !is_same {
            return self.restore(cx, origin, request, &catalog, response);
        }
        self.check_import(cx, &view, &own)?;
        let start = cx.env.node.peers.as_ref().and_then(|own| own.starts.first()).copied().unwrap_or_default();
        let tenure = (start ^ cx.env.now.mono.0.rotate_left(32)).max(1);
        let change = ClusterChange::Import(Import { node: cx.env.node.node.0, tenure });
        self.continue_from(cx, catalog, change, (origin, response.into()), request.dry_run)
    }

    fn restore(
        &mut self,
        cx: &mut Context<'_>,
        origin: Origin,
        request: proto::ImportCatalog,
        backup: &Catalog,
        response: proto::ImportCatalogOk,
    ) -> Result<(), Error> {
        if self.controller.leads_in().is_none() {
            let message = "the export is from another cluster, and this one has no catalog leader to restore it";
            return Err(Error::new(ErrorKind::LeaderUnknown, message));
        }
        settings::check(backup.view().settings.values.clone())?;
        let limits = cx.env.node.topic_limits(cx.env.has_large_values());
        let commands = backup::plan(self.controller.catalog(), backup, &limits, cx.env.now.wall)?;
        let commands = if request.dry_run { Vec::new() } else { commands };
        self.controller.execute_all(cx.env, cx.outbox, cx.raft, origin, commands, response.into());
        Ok(())
    }

    /// A node refuses a catalog that lacks changes it has used, so such an import is rejected at once.
    fn check_import(&self, cx: &Context<'_>, view: &ClusterView, own: &ClusterView) -> Result<(), Error> {
        if let Some(leader) = self.heartbeats.leader(cx).or(self.controller.leads_in().map(|_| cx.env.node.node)) {
            return Err(invalid(format!(
                "the cluster is running with this catalog or a newer one, led by node {leader}; to change the backend, \
                 first restart every controller with the new metadata.backend"
            )));
        }
        if !cx.env.node.has_controller_role() && (own.has_database || cx.env.node.uses_database()) {
            return Err(invalid(format!("node {} is not a controller; import through one", cx.env.node.node)));
        }
        self.check_leaderless(cx)?;
        let stale = (!view.continues(own.position())).then_some((cx.env.node.node, own.version));
        match newer_node(&self.heartbeats, cx, view).or(stale) {
            Some((node, version)) => Err(invalid(format!(
                "the export (version {}) lacks changes that node {node} has (version {version}); export again from node \
                 {node}",
                view.version
            ))),
            None => Ok(()),
        }
    }
}

/// The newest catalog that this node has.
pub(super) fn newest_catalog<'a>(
    controller: &'a Controller,
    follower: &'a Follower,
    cx: &'a Context<'_>,
) -> &'a Catalog {
    let presumed = cx.peers.as_ref().and_then(|peers| peers.presumed_catalog());
    let others = [&follower.copy().catalog].into_iter().chain(presumed);
    others.fold(controller.catalog(), |best, one| if one.version() > best.version() { one } else { best })
}
