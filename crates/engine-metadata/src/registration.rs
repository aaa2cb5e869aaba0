//! Keeping this node's entry in the catalog current, and finalizing the features that all nodes support.

use lockgate_catalog::change::{self, ClusterChange, Founders};
use lockgate_catalog::features::{self, FORWARDING, MEMBERSHIP};
use lockgate_catalog::view::{ClusterView, NodeView, catalog_replica_parts};
use lockgate_catalog::{Command, plan};
use lockgate_engine_base::api::output::{Level, Output};
use lockgate_engine_base::config::limits::{REGISTER_EVERY_MS, REPEAT_WARNING_MS};
use lockgate_engine_base::config::placement::METADATA_GROUP;
use lockgate_engine_base::runtime::Env;
use lockgate_wire::{MonoTime, Uid};

use super::Context;
use super::membership::wanted_replicas;

/// When each report may next be sent. Both are repeated until the catalog shows them.
#[derive(Default)]
pub(super) struct Registration {
    next_registration: MonoTime,
    next_finalization: MonoTime,
    /// The features that the last finalization was for.
    last_features: u64,
    next_warning: MonoTime,
    /// A view has shown this node with its current disk.
    was_registered: bool,
}

impl Registration {
    /// The registration, if it is due.
    pub(super) fn due(&mut self, cx: &mut Context<'_>) -> Option<Command> {
        let now = cx.env.now.mono;
        self.stop_if_displaced(cx);
        if cx.is_stopping || now < self.next_registration {
            return None;
        }
        if cx.env.node.is_private() && !cx.view.has_features(FORWARDING) {
            self.explain_missing_feature(cx);
        }
        let command = missing(cx.env, cx.view)?;
        self.next_registration = now.plus_ms(REGISTER_EVERY_MS);
        Some(command)
    }

    /// A diskless controller's id goes to the last process that registers. Two would otherwise take turns forever.
    fn stop_if_displaced(&mut self, cx: &mut Context<'_>) {
        let own = cx.env.node.node;
        let Some((known, settings)) = cx.view.nodes.get(&own).zip(cx.env.node.peers.as_ref()) else { return };
        let is_registered = known.disk == settings.disk;
        let is_lost = std::mem::replace(&mut self.was_registered, is_registered) && !is_registered;
        if is_lost && known.disk != Uid::default() && cx.view.is_diskless(own) {
            let reason = format!("another process has registered as node {own}; give each controller its own node.id");
            cx.outbox.outputs.push(Output::StartRefused(reason));
        }
    }

    #[inline]
    pub(super) fn deadline(&self, env: &Env, view: &ClusterView) -> Option<MonoTime> {
        missing(env, view).map(|_| self.next_registration)
    }

    /// A private node cannot serve until forwarding is finalized. In a new cluster that takes a moment.
    fn explain_missing_feature(&mut self, cx: &mut Context<'_>) {
        if cx.env.now.mono < self.next_warning {
            return;
        }
        if let Some((node, version)) = cx.peers.as_ref().and_then(|peers| peers.first_without(FORWARDING)) {
            cx.outbox.outputs.push(Output::StartRefused(format!(
                "broker.visibility = \"private\" needs the cluster feature \"forwarding\", which node {node} \
                 (version {version}) does not support; upgrade every node with broker.visibility = \"public\" first"
            )));
        } else if cx.view.is_initialised() && !cx.env.node.finalizes_features() {
            let message = "this private node is waiting for the cluster feature \"forwarding\"; \
                           run `lockgate settings set cluster.finalize_features=auto` on a public broker";
            cx.outbox.log(Level::Warn, message);
        } else {
            return;
        }
        self.next_warning = cx.env.now.mono.plus_ms(REPEAT_WARNING_MS);
    }

    /// On the catalog's leader: the command that finalizes features, once every node is connected and supports them.
    pub(super) fn finalization(&mut self, cx: &Context<'_>, is_leader: bool) -> Option<Command> {
        let node = &cx.env.node;
        let now = cx.env.now;
        let own = features::common(node.peers.as_ref()?.features.known, features::SUPPORTED);
        let may_finalize = is_leader && cx.view.is_initialised() && node.finalizes_features() && !cx.is_stopping;
        if cx.view.has_features(own) || !may_finalize {
            return None;
        }
        let common = features::common(own, cx.peers.as_ref()?.common_features());
        let features = Some(features::missing(common, cx.view.features)).filter(|features| *features != 0)?;
        if self.last_features == features && now.mono < self.next_finalization {
            return None;
        }
        (self.last_features, self.next_finalization) = (features, now.mono.plus_ms(REGISTER_EVERY_MS));
        if features != MEMBERSHIP {
            return Some(Command::FinalizeFeatures {
                features: features & !MEMBERSHIP,
                defaults_version: cx.view.defaults_version,
                time: now.wall,
            });
        }
        // Until now the group has had its first nodes, which later voters need to replay its log.
        let voters = wanted_replicas(cx.view, cx.raft.host.configuration(METADATA_GROUP)?);
        let nodes = voters.into_iter().map(|replica| catalog_replica_parts(replica).0.0).collect();
        Some(Command::ChangeCluster { change: ClusterChange::Enable(Founders { nodes }), time: now.wall })
    }
}

/// The registration for a heartbeat, if the view lacks it or shows this node as stopped.
pub(super) fn registration(cx: &Context<'_>) -> Option<Command> {
    let node = &cx.env.node;
    let settings = node.peers.as_ref().filter(|_| !cx.is_stopping && !node.is_source_view(cx.view))?;
    let mut own = NodeView {
        disk: settings.disk,
        incarnation: node.incarnation,
        start: settings.starts.first().copied().unwrap_or_default(),
        listeners: settings.listeners.keys().map(|name| (name.clone(), node.advertised(name).to_vec())).collect(),
        zone: settings.zone.clone(),
        is_private: node.is_private(),
        profile: settings.member.profile.clone(),
        ..NodeView::default()
    };
    own.profile.peer_address = settings.own_address(node.node);
    let registration = Some(change::Registration::new(node.node, &own)).filter(|own| !own.is_in(cx.view))?;
    Some(Command::ChangeCluster { change: ClusterChange::Register(Box::new(registration)), time: cx.env.now.wall })
}

/// A founder's registration before membership is enabled, if the catalog lacks it. An older build would apply a private one as public, so that waits for the
/// feature.
fn missing(env: &Env, view: &ClusterView) -> Option<Command> {
    let node = &env.node;
    let settings = node.peers.as_ref().filter(|_| !node.is_private() || view.has_features(FORWARDING))?;
    if settings.nodes.is_empty() || node.uses_database() || view.has_features(MEMBERSHIP) || node.is_source_view(view) {
        return None;
    }
    let start = settings.starts.first().copied().unwrap_or_default();
    // Nothing else changes within an incarnation. This runs in every round, so it avoids building the command.
    let own = view.nodes.get(&node.node).map(|known| (known.disk, known.incarnation, known.start));
    if own == Some((settings.disk, node.incarnation, start)) {
        return None;
    }
    let command = Command::RegisterNode {
        node: node.node,
        disk: settings.disk,
        incarnation: node.incarnation,
        start,
        listeners: settings.listeners.keys().map(|name| (name.clone(), node.advertised(name).to_vec())).collect(),
        zone: settings.zone.clone(),
        is_private: node.is_private(),
        time: env.now.wall,
    };
    Some(command).filter(|command| !plan::changes_nothing(view, command))
}
