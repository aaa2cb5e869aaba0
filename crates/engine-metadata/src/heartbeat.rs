//! This node's heartbeats: they report its health, carry its registration, and find the catalog's leader.

use std::collections::BTreeMap;

use lockgate_catalog::features::{BACKENDS, LEVEL_1};
use lockgate_catalog::view::CATALOG;
use lockgate_engine_base::api::mesh::ShardHealth;
use lockgate_engine_base::api::output::{Level, Output};
use lockgate_engine_base::config::limits::{REPEAT_WARNING_MS, SURVEY_MS, WATCH_RETRY_MS};
use lockgate_engine_base::runtime::{Env, may_route};
use lockgate_wire::{Error, MonoTime, NodeId, ShardId, proto};

use super::Context;
use super::registration::registration;
use super::usage::OwnUsage;
use super::view_lease::ViewLease;

/// The shortest interval between heartbeats that report new catalog versions.
const REPORT_PAUSE_MS: u64 = 20;
/// The same after a change of AMQP's definitions. Clients make those one after another, and each waits for the report.
const AMQP_REPORT_PAUSE_MS: u64 = 1;

/// The schedule and contents of this node's heartbeats, and the latest responses to them.
#[derive(Default)]
pub(super) struct Heartbeats {
    next: MonoTime,
    /// The announced leader and whether this node was stopping, at the last heartbeat. A change makes the next one due.
    last: (Option<NodeId>, bool),
    /// The applied catalog version in the last heartbeat, and when a newer one may be reported.
    reported: (u64, MonoTime),
    pub(super) view_lease: ViewLease,
    /// The highest catalog version that a leader has confirmed to be on every broker.
    pub(super) routed_version: u64,
    health: BTreeMap<ShardId, ShardHealth>,
    pub(super) usage: OwnUsage,
    /// The last response of each peer.
    responses: BTreeMap<NodeId, Response>,
    /// The node that last responded as the leader.
    confirmed: Option<(NodeId, Response)>,
    /// Since when no leader has responded; `None` before the first heartbeat.
    unconfirmed_since: Option<MonoTime>,
    next_warning: MonoTime,
    /// Until then, heartbeats go to every peer at short intervals.
    survey_until: MonoTime,
}

/// What a peer last said about the catalog.
#[derive(Clone, Copy)]
pub(super) struct Response {
    at: MonoTime,
    pub(super) leader: Option<NodeId>,
    is_rejection: bool,
    pub(super) catalog_version: u64,
    pub(super) position: proto::CatalogPosition,
    pub(super) lineage: u64,
    pub(super) has_database: bool,
}

impl Heartbeats {
    pub(super) fn set_health(&mut self, shard: ShardId, health: ShardHealth) {
        self.health.insert(shard, health);
    }

    /// The heartbeat that is due, and its recipients: the leader, or every peer if that has not responded lately.
    pub(super) fn due(&mut self, cx: &mut Context<'_>, applied: u64) -> Option<(proto::NodeHeartbeat, Vec<NodeId>)> {
        let now = cx.env.now.mono;
        let announced = cx.leaders.of(CATALOG);
        if now < self.deadline(applied) && self.last == (announced, cx.is_stopping) {
            return None;
        }
        let confirmed = self.leader(cx);
        let interval_ms = cx.env.node.limits.cluster.heartbeat_ms();
        // A node that waits for its first view is not serving yet, so it asks more often.
        let has_seeds = cx.env.node.peers.as_ref().is_some_and(|own| !own.member.seeds.is_empty());
        let is_joining = !cx.view.is_initialised()
            && (has_seeds || cx.env.node.uses_database() || cx.peers.as_ref()?.any_has_membership());
        let is_surveying = now < self.survey_until;
        self.next =
            if is_joining || is_surveying { now.plus_ms(WATCH_RETRY_MS) } else { cx.env.next_period(interval_ms) };
        self.last = (announced, cx.is_stopping);
        let pause_ms = if cx.view.amqp.version > self.reported.0 { AMQP_REPORT_PAUSE_MS } else { REPORT_PAUSE_MS };
        self.reported = (applied, now.plus_ms(pause_ms));
        self.unconfirmed_since.get_or_insert(now);
        self.responses.retain(|node, _| cx.is_reachable(*node));
        cx.peers.as_mut()?.seek(cx.env, cx.outbox, confirmed.or(announced).is_none() && !cx.is_stopping);
        let peers = cx.peers.as_ref()?;
        let mut recipients: Vec<NodeId> = confirmed.into_iter().chain(announced).collect();
        let asks_all = confirmed.is_none() || is_surveying || self.view_lease.is_overdue(now);
        recipients.extend(peers.reachable().filter(|_| asks_all));
        recipients.sort_unstable();
        recipients.dedup();
        recipients.retain(|node| cx.has_membership(*node));
        let is_missed = confirmed.is_none() && self.confirmed.is_some();
        cx.outbox.metrics.cluster.heartbeats_unavailable += u64::from(is_missed);
        let is_running = |node: &NodeId| cx.view.nodes.get(node).is_some_and(|known| known.is_running());
        // This heartbeat may follow the view that has introduced a node, before the first dial has had its time.
        let was_tried = |node: &NodeId| {
            let first_dial = peers.status(*node).filter(|status| status.version.is_empty());
            first_dial.and_then(|status| status.unreachable).is_none_or(|lost| now.ms_since(lost.since) >= interval_ms)
        };
        let impairment = self.health.values().map(|health| health.impairment).find(|text| !text.is_empty());
        let heartbeat = proto::NodeHeartbeat {
            incarnation: cx.env.node.incarnation,
            is_stopping: cx.is_stopping,
            registration: registration(cx).map(|command| command.encode()).unwrap_or_default(),
            catalog_version: cx.view.version,
            applied_version: Some(applied),
            lineage: cx.view.lineage,
            usage: self.usage.report(cx.env, confirmed),
            position: cx.view.has_features(BACKENDS).then(|| cx.view.position()),
            cannot_reach: peers.unreachable().filter(is_running).filter(was_tried).map(|node| node.0).collect(),
            slow_links: peers.slow_links().filter(|_| cx.env.has_features(LEVEL_1)).map(|node| node.0).collect(),
            secret_ids: peers.secret_ids(),
            replica_capacity: if cx.env.has_features(LEVEL_1) {
                cx.env.node.limits.cache_memory.replica_capacity()
            } else {
                0
            },
            impairment: impairment.unwrap_or_default().to_owned(),
            out_of_sync: self.health.values().map(|health| health.out_of_sync).sum(),
            leaderless: self.health.values().flat_map(|health| health.leaderless.iter().copied()).collect(),
        };
        Some((heartbeat, recipients))
    }

    pub(super) fn responded(&mut self, cx: &mut Context<'_>, from: NodeId, ok: &proto::NodeHeartbeatOk) {
        let now = cx.env.now.mono;
        let leader = (ok.leader_node > 0).then_some(NodeId(ok.leader_node));
        let catalog_version = ok.catalog_version;
        let lineage = ok.lineage;
        let has_database = ok.has_database;
        let position = ok.position.unwrap_or(proto::CatalogPosition { version: catalog_version, ..Default::default() });
        let is_rejection = ok.rejection.is_some();
        let response = Response { at: now, leader, is_rejection, catalog_version, position, lineage, has_database };
        self.responses.insert(from, response);
        self.routed_version = self.routed_version.max(ok.routed_version);
        // After a recovery, a fenced leader may still respond. The recovered catalog has the higher version.
        let is_newest = self.leader(cx).is_none()
            || self.confirmed.is_none_or(|(_, known)| known.catalog_version <= response.catalog_version);
        if leader == Some(from) && is_newest && ok.catalog_version >= cx.view.version {
            (self.confirmed, self.unconfirmed_since) = (Some((from, response)), Some(now));
        } else if let Some((leader, peers)) = leader.zip(cx.peers.as_mut()) {
            peers.learn(cx.env, cx.outbox, leader, &ok.leader_address);
        }
        if let Some(rejection) = ok.rejection.clone().map(Error::from_proto) {
            self.rejected(cx, &rejection);
        }
    }

    /// A node that is not a member yet stops. A member goes on serving with its old registration.
    fn rejected(&mut self, cx: &mut Context<'_>, error: &Error) {
        cx.outbox.metrics.cluster.heartbeats_rejected += 1;
        let now = cx.env.now.mono;
        let own = cx.view.nodes.get(&cx.env.node.node);
        let message = format!("the cluster rejected this node's registration: {}", error.message);
        if own.is_none() && error.advice() == proto::Advice::Terminal {
            cx.outbox.outputs.push(Output::StartRefused(message));
        } else if self.next_warning <= now {
            self.next_warning = now.plus_ms(REPEAT_WARNING_MS);
            cx.outbox.log(Level::Warn, message);
        }
    }

    /// The leader, if it has responded recently.
    pub(super) fn leader(&self, cx: &Context<'_>) -> Option<NodeId> {
        let (leader, response) = self.confirmed?;
        (is_recent(cx, response) && cx.is_reachable(leader) && !self.has_resigned(leader)).then_some(leader)
    }

    /// Whether a node that was announced or has responded as the leader denies it. A leader does not announce that it
    /// steps down. A rejection names no leader, also when it comes from one.
    pub(super) fn has_resigned(&self, node: NodeId) -> bool {
        let was_confirmed = self.confirmed.is_some_and(|(leader, _)| leader == node);
        self.responses.get(&node).is_some_and(|last| last.leader != Some(node) && (was_confirmed || !last.is_rejection))
    }

    /// A peer's last response, if it is recent.
    pub(super) fn response_of(&self, cx: &Context<'_>, node: NodeId) -> Option<Response> {
        self.responses.get(&node).copied().filter(|response| is_recent(cx, *response))
    }

    /// Asks every peer for its position.
    pub(super) fn start_survey(&mut self, now: MonoTime) {
        (self.next, self.survey_until) = (now, now.plus_ms(SURVEY_MS));
    }

    pub(super) fn end_survey(&mut self) {
        self.survey_until = MonoTime(0);
    }

    /// The last response of each reachable peer.
    pub(super) fn responses(&self) -> impl Iterator<Item = (NodeId, Response)> {
        self.responses.iter().map(|(node, response)| (*node, *response))
    }

    pub(super) fn has_responded_since(&self, node: NodeId, since: MonoTime) -> bool {
        self.responses.get(&node).is_some_and(|response| response.at >= since)
    }

    /// The time since a leader last responded, or since the start.
    pub(super) fn unconfirmed_ms(&self, now: MonoTime) -> u64 {
        self.unconfirmed_since.map_or(0, |since| now.ms_since(since))
    }

    /// Whether the catalog has recorded the shutdown, and the controller knows that this node routes no more. Otherwise
    /// the node would be declared dead, and changes would wait for it.
    pub(super) fn has_reported_stop(&self, env: &Env) -> bool {
        let view = &env.view;
        let is_awaited = view.has_features(LEVEL_1) && view.nodes.len() > 1;
        // A removed node gets no further view.
        let own = view.nodes.get(&env.node.node).filter(|own| is_awaited && !own.is_being_removed());
        own.is_none_or(|own| !may_route(view, own) && self.reported.0 >= view.version)
    }

    /// A newly `applied` catalog version is reported early, because the confirmation of its change may wait for that.
    #[inline]
    pub(super) fn deadline(&self, applied: u64) -> MonoTime {
        if applied == self.reported.0 { self.next } else { self.next.min(self.reported.1) }
    }
}

fn is_recent(cx: &Context<'_>, response: Response) -> bool {
    cx.env.now.mono.ms_since(response.at) < cx.env.node.limits.cluster.heartbeat_response_ms()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_announced_leader_that_never_responded_as_one_can_deny_it() {
        let node = NodeId(1);
        let has_resigned = |leader, is_rejection| {
            let (at, position) = Default::default();
            let last =
                Response { at, leader, is_rejection, catalog_version: 1, position, lineage: 1, has_database: false };
            Heartbeats { responses: [(node, last)].into(), ..Heartbeats::default() }.has_resigned(node)
        };
        assert!(has_resigned(None, false));
        assert!(!has_resigned(Some(node), false) && !has_resigned(None, true));
    }
}
