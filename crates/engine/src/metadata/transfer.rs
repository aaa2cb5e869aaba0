//! Exporting the catalog, and importing it.
//!
//! An import into the export's own cluster continues the catalog on the receiving node's log, which is how it moves
//! between backends. An import into a new cluster restores the definitions, and places the topics afresh.

use bytes::Bytes;
use lockgate_catalog::backup::{self, is_same_cluster};
use lockgate_catalog::change::{ClusterChange, Import};
use lockgate_catalog::features::{self, BACKENDS};
use lockgate_catalog::{Catalog, ClusterView};
use lockgate_wire::frame::MAX_BODY_BYTES;
use lockgate_wire::{Error, ErrorKind, NodeId, proto};

use super::operations::invalid;
use super::{Context, Metadata};
use crate::api::{Origin, Response};
use crate::limits::CATALOG_BYTES_MAX;
use crate::settings;

/// The largest export that a node relays to the catalog's leader.
const RELAYED_BYTES_MAX: usize = MAX_BODY_BYTES - 1_024;

impl Metadata {
    /// Responds with this node's copy, so that an export needs no controller.
    pub(super) fn export(&self, cx: &Context<'_>) -> Result<Response, Error> {
        let catalog = self.newest_catalog(cx);
        let snapshot = catalog.snapshot();
        if snapshot.len() > CATALOG_BYTES_MAX {
            let bytes = snapshot.len();
            return Err(invalid(format!("the catalog has {bytes} bytes, at most {CATALOG_BYTES_MAX} can be exported")));
        }
        let newer = self.newer_node(cx, &catalog.view()).filter(|_| self.heartbeats.leader(cx).is_none());
        let body =
            proto::ExportCatalogOk { node_id: cx.core.node.node.0, newer_node: newer.map_or(0, |(node, _)| node.0) };
        Ok(Response::ExportCatalog(body, vec![snapshot]))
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
        if view.features & !features::SUPPORTED != 0 {
            return Err(invalid("the export is from a newer version of Lockgate; upgrade this cluster first".into()));
        }
        if !view.is_initialised() {
            return Err(invalid("the export is unusable: its catalog is empty".into()));
        }
        let own = self.newest_catalog(cx).view();
        let is_same = is_same_cluster(&view, &own);
        if !cx.core.has_features(BACKENDS) || (is_same && cx.peers.is_some() && !view.has_features(BACKENDS)) {
            let message = "an import needs the cluster feature \"backends\"; start and upgrade every node with \
                           metadata.backend = raft and cluster.finalize_features = auto, then export again";
            return Err(Error::new(ErrorKind::NotSupported, message));
        }
        let backend = |is_database| if is_database { "postgres" } else { "raft" }.to_owned();
        let response = proto::ImportCatalogOk {
            node_id: cx.core.node.node.0,
            backend: backend(cx.core.node.uses_database()),
            is_restore: !is_same,
        };
        if !is_same {
            return self.restore(cx, origin, request, &catalog, response);
        }
        self.check_import(cx, &view, &own)?;
        let start = cx.core.node.peers.as_ref().and_then(|own| own.starts.first()).copied().unwrap_or_default();
        let tenure = (start ^ cx.core.now.mono.0.rotate_left(32)).max(1);
        let change = ClusterChange::Import(Import { node: cx.core.node.node.0, tenure });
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
        let limits = cx.core.node.topic_limits();
        let commands = backup::plan(self.controller.catalog(), backup, &limits, cx.core.now.wall)?;
        let commands = if request.dry_run { Vec::new() } else { commands };
        self.controller.execute_all(cx.core, origin, commands, response.into());
        Ok(())
    }

    /// A node refuses a catalog that lacks changes it has used, so such an import is rejected at once.
    fn check_import(&self, cx: &Context<'_>, view: &ClusterView, own: &ClusterView) -> Result<(), Error> {
        if let Some(leader) = self.heartbeats.leader(cx).or(self.controller.leads_in().map(|_| cx.core.node.node)) {
            return Err(invalid(format!(
                "the cluster is running with this catalog or a newer one, led by node {leader}; to change the backend, \
                 first restart every controller with the new metadata.backend"
            )));
        }
        if !cx.core.node.has_controller_role() && (own.has_database || cx.core.node.uses_database()) {
            return Err(invalid(format!("node {} is not a controller; import through one", cx.core.node.node)));
        }
        self.check_leaderless(cx)?;
        let stale = (!view.continues(own.position())).then_some((cx.core.node.node, own.version));
        match self.newer_node(cx, view).or(stale) {
            Some((node, version)) => Err(invalid(format!(
                "the export (version {}) lacks changes that node {node} has (version {version}); export again from node \
                 {node}",
                view.version
            ))),
            None => Ok(()),
        }
    }

    /// The peer with the newest catalog among those that this view does not continue.
    fn newer_node(&self, cx: &Context<'_>, view: &ClusterView) -> Option<(NodeId, u64)> {
        let nodes = cx.peers.iter().flat_map(|peers| peers.reachable());
        let positions = nodes.filter_map(|node| Some((node, self.heartbeats.response_of(cx, node)?.position)));
        let newer = positions.filter(|(_, position)| position.epoch >= view.epoch && !view.continues(*position));
        newer.map(|(node, position)| (node, position.version)).max_by_key(|(_, version)| *version)
    }
}

/// Checks that an export fits into a request to the leader.
pub(super) fn check_relayed(snapshot: &Bytes, leader: NodeId) -> Result<(), Error> {
    if snapshot.len() <= RELAYED_BYTES_MAX {
        return Ok(());
    }
    let bytes = snapshot.len();
    Err(invalid(format!(
        "the export has {bytes} bytes, at most {RELAYED_BYTES_MAX} can be relayed; import through node {leader}"
    )))
}
