//! Raft events, new views and completed file and credential jobs, dispatched to the components that they concern.

use std::sync::Arc;

use bytes::Bytes;
use lockgate_catalog::features;
use lockgate_catalog::view::catalog_replica_parts;
use lockgate_catalog::view::{CATALOG, ClusterView};
use lockgate_consensus::{Damage, Event};
use lockgate_storage::disk::DiskResult;
use lockgate_wire::{ConnectionId, Error, ErrorKind, MonoTime, WallMs, proto};

use super::Shard;
use super::node_inspection::Requester;
use super::readiness;
use crate::api::Departure;
use crate::api::mesh::{AccessChanges, Message};
use crate::api::metrics::{Resources, Sample};
use crate::api::output::{About, EventKind, FileToken, Level, Output};
use crate::api::secrets::{SecretResult, SecretToken};
use crate::api::{ControllerRequest, NodeRequest, Origin, Response};
use crate::assertions::impossible;
use crate::cluster::{Peers, removal_reason};
use crate::config::limits::REPLACE_EVERY_MS;
use crate::config::placement::{METADATA_GROUP, METADATA_SHARD};
use crate::config::settings;
use crate::log::Fetched;
use crate::metadata::{advance_replacement, in_doubt, locate_replicas};
use crate::partition::Completion;
use crate::partition::replicas::contradiction;
use crate::quota::Quotas;
use crate::runtime::{FileOwner, Movable};
use crate::store::{report_missing, wants_space};

impl Shard {
    /// Advances all Raft groups until none has anything to do, then sends their messages.
    pub(super) fn run_groups(&mut self) {
        loop {
            self.raft.advance_groups(&mut self.outbox);
            if self.raft.events.is_empty() {
                if !self.replicas.has_publishes() {
                    break;
                }
                self.replicas.propose_publishes(&self.env, &mut self.outbox, &mut self.raft);
            }
            let mut buffer = std::mem::take(&mut self.raft.events);
            let mut events = buffer.drain(..).peekable();
            while let Some(event) = events.next() {
                if events.peek().is_none_or(|next| !covers(next, &event)) {
                    self.event(event);
                }
            }
            drop(events);
            buffer.append(&mut self.raft.events);
            self.raft.events = buffer;
        }
        if let Some(peers) = &mut self.peers {
            peers.post(&mut self.outbox, &mut self.raft, &self.view, |group| self.replicas.partition_of(group));
        }
    }

    fn event(&mut self, event: Event) {
        let group = event.group();
        let (serving, stepped_down) = match event {
            Event::Serving { term, .. } => (Some(term), None),
            Event::SteppedDown { term, .. } => (None, Some(term)),
            _ => (None, None),
        };
        // A sole replica leads without an election.
        self.outbox.metrics.elections_won += u64::from(serving.is_some() && !self.raft.host.is_sole(group));
        let (partition, serving) = if group == METADATA_GROUP {
            if let Event::Damaged { damage: damage @ Damage::Overwritten { .. }, .. } = event {
                self.catalog_contradicted(damage.to_string());
            }
            let Some(metadata) = &mut self.metadata else {
                return self.outbox.bug("the catalog's group is on shard 0 only");
            };
            metadata.event(&self.env, &mut self.outbox, &mut self.raft, self.peers.as_mut(), event);
            (CATALOG, serving.and(metadata.controller.leads_in()))
        } else {
            // A group whose topic was deleted may still have had work in progress.
            let Some(partition) = self.replicas.partition_of(group) else { return };
            self.replicas.event(
                &self.env,
                &mut self.outbox,
                &mut self.raft,
                partition,
                event,
                self.shutdown.has_begun(),
            );
            (partition, serving)
        };
        serving.into_iter().for_each(|term| self.announce_leadership(partition, term));
        if let Some(term) = stepped_down {
            self.router.leaders.stepped_down(partition, term);
            // Shard 0 describes the cluster, and every shard serves topologies.
            let node = self.env.node.node;
            if partition != CATALOG && self.peers.is_some() {
                self.outbox.broadcast(|| Message::Resigned { partition, term, node });
                self.router.resignations.stepped_down(partition, term);
            }
        }
    }

    /// The catalog's replica has changes that the leader lacks. It withdraws, and is given up once it is set aside.
    pub(super) fn catalog_contradicted(&mut self, reason: String) {
        let Some(metadata) = self.metadata.as_mut().filter(|metadata| !metadata.controller.is_lost()) else { return };
        let presumed = self.peers.as_ref().and_then(Peers::presumed_catalog);
        self.replicas.set_aside.keep_catalog(&self.env, presumed.unwrap_or(metadata.controller.catalog()), reason);
        self.raft.host.withdraw(METADATA_GROUP);
        metadata.controller.lose(&mut self.outbox, &self.raft);
    }

    /// Reports fences to the controller, which opens the new partitions once it has them all.
    pub(super) fn report_fences(&mut self) {
        for (partition, fence) in self.replicas.fences_to_report(self.env.now.mono) {
            self.notify(METADATA_SHARD, Message::Fenced { partition, fence });
        }
        if self.metadata.as_mut().is_some_and(|metadata| metadata.controller.open_partitions(&self.env, &mut self.raft))
        {
            self.run_groups();
        }
    }

    /// Gives the catalog's new view, if there is one, to this shard and all others.
    pub(super) fn publish_view(&mut self) {
        if !self.relocation.census.is_complete {
            return;
        }
        let view = self.metadata.as_mut().and_then(|metadata| metadata.new_view(&self.env.node, self.peers.as_mut()));
        if let Some(view) = view.filter(|view| view.version >= self.view.version) {
            self.outbox.outputs.push(Output::View(view.clone()));
            self.apply_view(view);
            self.run_groups();
        }
    }

    /// Applies a view, unless it is older than the current one.
    pub(super) fn apply_view(&mut self, view: Arc<ClusterView>) {
        if view.version < self.view.version {
            return;
        }
        if !self.relocation.census.is_complete {
            self.relocation.census.view = Some(view);
            return;
        }
        let before = std::mem::replace(&mut self.view, view);
        self.env.view = self.view.clone();
        self.env.is_new_clone |= self.env.node.is_source_view(&self.view);
        if self.view.settings != before.settings {
            self.apply_settings();
        }
        let (env, outbox, raft, view) = (&mut self.env, &mut self.outbox, &mut self.raft, &*self.view);
        (env.is_behind, env.features) = (view.presumed.is_some(), view.features);
        outbox.locations.follow_view(view, &before);
        self.replicas.apply_view(env, outbox, raft, view, &before, self.shutdown.has_drained());
        self.store.journals.intervals_changed(env, &self.replicas);
        self.status.unreported_view = Some(view.version);
        let is_drained = view.nodes.get(&env.node.node).is_some_and(|own| own.is_drained());
        if std::mem::replace(&mut env.is_drained, is_drained) != is_drained {
            self.status.inspect_now();
        }
        // A partition that this view lacks may be in the next one.
        if !std::ptr::eq(view.deleted_topics(), before.deleted_topics()) {
            self.router.leaders.keep(|partition| !view.deleted_topics().contains(partition.topic.0));
        }
        self.router.refresh(env, view, self.peers.as_ref(), &before);
        self.gateway.routes_changed();
        if let Some(metadata) = &self.metadata {
            self.relocation.balancer.follow_view(env, &before);
            metadata.record_changes(outbox, view, &before);
            if env.node.peers.as_ref().is_some_and(|own| view.is_removed(env.node.node, &own.disk.0)) {
                outbox.removed(removal_reason(env.node.node));
            }
            self.authenticator.log_requirement(env, outbox, view);
            locate_replicas(env, raft, view);
            if view.features != before.features {
                outbox.log(Level::Info, format!("finalized cluster features: {}", features::names(view.features)));
            }
        }
        if self.view.access != before.access {
            self.apply_access();
            self.with_quotas(Quotas::follow_view);
        }
        if !Arc::ptr_eq(&before.nodes, &self.view.nodes)
            || before.features != self.view.features
            || before.presumed.is_some()
        {
            let events = self.peers.as_mut().map(|peers| {
                let rejected = peers.recheck(&self.env, &mut self.outbox, &self.view);
                rejected.into_iter().chain(peers.follow_view(&self.env, &mut self.outbox, &self.view))
            });
            events.into_iter().flatten().for_each(|event| self.peer_event(event));
        }
        self.sessions.follow_exclusive_queues(&self.env, &mut self.outbox, &before);
        self.router.push_expansions(&self.env, &before, &mut self.sessions);
    }

    /// The node's configuration is its own, overridden by the catalog's settings.
    fn apply_settings(&mut self) {
        let settings = &self.view.settings;
        self.env.node = Arc::new(settings::over(&self.env.own, settings));
        self.store.scrubber.settings_changed(&self.env);
        if self.metadata.is_some() {
            let values = settings.values.iter().map(|(name, value)| format!("{name} = {value}"));
            let values = values.collect::<Vec<_>>().join(", ");
            let values = if values.is_empty() { "none is set".into() } else { values };
            let message = format!("runtime settings from the catalog, version {}: {values}", settings.version);
            self.outbox.log_about(Level::Info, About::event(EventKind::SettingsChanged), message);
            self.outbox.outputs.push(Output::Settings(self.env.node.clone()));
        }
    }

    pub(super) fn file_done(&mut self, token: FileToken, result: DiskResult<Bytes>) {
        let (env, outbox, raft, replicas, journals) =
            (&self.env, &mut self.outbox, &mut self.raft, &mut self.replicas, &mut self.store.journals);
        match outbox.files.remove(&token) {
            None => outbox.bug("a file operation finished that was never started"),
            Some(FileOwner::Express) => crate::store::express::finished(env, outbox, raft, replicas, result),
            Some(FileOwner::Fill) => journals.filled(env, outbox, raft, result),
            Some(FileOwner::Prepare(kind)) => journals.prepared(env, outbox, raft, kind, result),
            Some(FileOwner::Remove(kind)) => journals.removed(env, outbox, raft, kind, result),
            Some(FileOwner::SyncBuffered) => journals.synced(env, outbox, raft, replicas, result),
            Some(FileOwner::Background(id)) => self.complete(id, Completion::Background(result)),
            Some(FileOwner::ShardFile(id)) => self.with_relocation(|relocation, cx| {
                if !relocation.departures.file_done(id, result.is_ok()) {
                    relocation.arrivals.file_done(cx, id, result);
                }
            }),
            Some(owner @ (FileOwner::Read(..) | FileOwner::Messages(_) | FileOwner::Upload(_))) => {
                self.read_done(token, owner, Fetched::File(result))
            }
            Some(FileOwner::Scrub) => self.store.scrubber.read_done(outbox, replicas, result),
            Some(FileOwner::Collector) => self.store.collector.stepped(env, outbox, result),
            Some(FileOwner::FindMissing(id)) => report_missing(outbox, id, result),
            // A record that stays behind detects less, and is never wrong.
            Some(FileOwner::JournalEnd) => {}
            Some(FileOwner::Catalog) => {
                let staged = self
                    .metadata
                    .as_mut()
                    .and_then(|metadata| metadata.controller.file_done(env, outbox, raft, result));
                staged.into_iter().for_each(|(from, snapshot)| raft.host.step(from, snapshot));
            }
            Some(FileOwner::Follower) => {
                if let Some(metadata) = &mut self.metadata {
                    metadata.view_stored(env, outbox, result);
                }
            }
            Some(FileOwner::SetAside) => match replicas.set_aside.file_done(env, outbox, raft, result) {
                Some(CATALOG) => raft.host.retire_as_lost(METADATA_GROUP),
                Some(id) => replicas.with(id, |partition| contradiction::rebuild(env, outbox, raft, partition)),
                None => {}
            },
            Some(FileOwner::SetAsideCheck) => replicas.set_aside.removal_checked(outbox, &result),
            Some(FileOwner::Deletion) => {
                if let Err(error) = result {
                    let message = format!("a deleted partition's files are left until the next start: {error}");
                    outbox.log_about(Level::Warn, About::disk(&error), message);
                }
            }
        }
    }

    pub(super) fn inspect(&mut self, origin: Origin, request: NodeRequest) -> Result<(), Error> {
        let principal = self.sessions.get(origin.key()).and_then(|session| session.identity.principal().cloned());
        let (requester, peers) = (Requester { origin, principal }, self.peers.as_mut());
        if let Some(id) = self.status.node_inspections.start(&self.env, &mut self.outbox, peers, requester, &request)? {
            let part = self.inspect_shard(&request);
            self.status.node_inspections.add(&self.env, &mut self.outbox, id, part);
        }
        Ok(())
    }

    /// Updates the node's Redis errors for inspections. Only shard 0 reads them.
    pub fn sample_redis_errors(&mut self, read: impl FnOnce() -> Vec<proto::RedisError>) {
        if self.env.shard.0 == 0 {
            self.monitor.redis_errors = read();
        }
    }

    /// Sets what lists this shard's Redis clients, given a cache's full name, a limit and the time.
    pub fn with_redis_clients(mut self, list: crate::monitor::ListClients) -> Self {
        self.monitor.redis_clients = Some(list);
        self
    }

    /// This shard's part of the response.
    pub(super) fn inspect_shard(&mut self, request: &NodeRequest) -> Response {
        match request {
            NodeRequest::Inspect(body) if body.cache_id != 0 => {
                let is_unready = self.unreadiness().is_some();
                super::node_inspection::cache_part(&self.env, self.monitor.redis_clients, body, is_unready).into()
            }
            NodeRequest::Inspect(body) => {
                let Resources { memory_bytes, memory_limit_bytes, volume_bytes, volume_free_bytes } =
                    self.monitor.sample.resources;
                let mut part = self.health().inspection(body);
                let balancer = &mut self.relocation.balancer;
                if body.rebalance_shards && self.env.shard == METADATA_SHARD {
                    balancer.rebalance(&self.env, &self.outbox.locations, |_| true);
                }
                part.planned_shard_moves = balancer.pending(&self.env, &self.outbox.locations) as u32;
                part.shards.push(self.relocation.load.describe(&self.env, &self.replicas, part.connection_count));
                part.memory_pools = self.env.memory().describe();
                part.redis_errors.clone_from(&self.monitor.redis_errors);
                proto::InspectNodeOk { memory_bytes, memory_limit_bytes, volume_bytes, volume_free_bytes, ..part }
                    .into()
            }
            NodeRequest::Activity(body) => self.monitor.report(body).into(),
            NodeRequest::Close(body) => {
                let id = ConnectionId(body.connection_id);
                let existed = body.incarnation == self.env.node.incarnation
                    && (self.sessions.disconnect(&self.env, &mut self.outbox, id)
                        || self.relocation.sessions.close_in_transit(&self.env, id));
                proto::CloseConnectionOk { existed }.into()
            }
        }
    }

    pub(super) fn sample(&mut self, time: WallMs, resources: Resources) {
        let (env, outbox, raft) = (&self.env, &mut self.outbox, &mut self.raft);
        let mut sample = Sample { resources, max_series: env.node.limits.max_series as usize, ..Sample::default() };
        if !self.shutdown.has_begun() {
            self.replicas.partitions.for_each(|partition| partition.sample(env, outbox, raft, &mut sample));
        }
        sample.leaderless = self.replicas.health().awaiting_leader(&self.router.leaders).map(|id| id.topic).collect();
        sample.nodes = env.view.nodes.len() as u32;
        self.monitor.moved_topics.retain(|id| env.view.topic(*id).is_some());
        self.monitor.exchanges.forget_deleted(&env.view);
        self.monitor.record(env.now.mono, time, sample, outbox.traffic.drain().collect());
    }

    /// Reports a view to the controller once its replicas are open. The first report makes the shard ready.
    pub(super) fn report_view(&mut self) {
        let Some(version) = self.status.unreported_view else { return };
        // A client that is told that a topic now syncs every write assumes that for all of its records.
        let is_busy = self.raft.host.waits_to_leave_buffered()
            || self.replicas.partitions.values().any(|partition| partition.replica.is_opening());
        // Until the catalog has this node with its visibility, clients would not be sent here, or would wrongly be.
        let own = self.view.nodes.get(&self.env.node.node);
        let is_registered = own.is_some_and(|own| own.is_private || !self.env.node.is_private());
        if (is_busy && self.raft.poison().is_none()) || !(self.status.is_ready || is_registered) {
            return;
        }
        self.status.unreported_view = None;
        self.notify(METADATA_SHARD, Message::ViewTaken { version });
        self.with_metadata(|metadata, cx| metadata.controller.maintain(cx.env, cx.outbox, cx.raft, false));
        if !std::mem::replace(&mut self.status.is_ready, true) {
            self.replicas.health().check_clock(&self.env, &mut self.outbox);
            self.status.catch_up.start(&self.env, &self.raft, &self.replicas);
            self.outbox.outputs.push(Output::Ready);
        }
    }

    pub(super) fn check_fitness(&mut self) {
        let (now, fitness) = (self.env.now.mono, &mut self.status.fitness);
        let write_ms = self.store.journals.slow_disk.sustained_ms(now);
        if let Some(peers) = self.peers.as_mut().filter(|_| !self.shutdown.has_begun())
            && fitness.check(&mut self.env, &mut self.outbox, peers, write_ms)
        {
            fitness.yielding = self.replicas.partitions.keys().copied().collect();
            self.raft.shed_leadership(METADATA_GROUP, |other| fitness.yields_to(now, catalog_replica_parts(other).0));
        }
        let mut yielding = std::mem::take(&mut fitness.yielding);
        self.replicas.yield_leaderships(&self.env, &mut self.raft, &mut yielding, |node| fitness.yields_to(now, node));
        fitness.yielding = yielding;
        let faster = std::mem::take(&mut fitness.resigns_for);
        if !faster.is_empty() {
            self.raft.host.resign_for(now, &faster);
        }
    }

    /// Requests and connection attempts cause rounds often enough that this needs no deadline.
    pub(super) fn check_isolation(&mut self) {
        if self.env.now.mono < self.status.next_isolation_check || self.shutdown.has_begun() {
            return;
        }
        self.status.next_isolation_check = self.env.now.mono.plus_ms(readiness::ISOLATION_CHECK_MS);
        let isolation = self.peers.as_ref().and_then(|peers| readiness::isolation(&self.health(), peers));
        self.status.is_isolated = isolation.is_some();
        if let Some(reason) = isolation {
            readiness::shed_clients(&self.env, &mut self.outbox, &mut self.sessions, reason);
        }
    }

    pub(super) fn next_inspection(&self) -> Option<MonoTime> {
        (self.peers.is_some() && !self.shutdown.has_begun()).then_some(self.status.next_inspection)
    }

    /// Checks every replica for a leader, for lag and for lost data. That is too much work for every round.
    pub(super) fn inspect_replicas(&mut self) {
        let now = self.env.now.mono;
        if self.next_inspection().is_none_or(|at| at > now) {
            return;
        }
        self.status.next_inspection = now.plus_ms(REPLACE_EVERY_MS);
        // A node can announce leaderships and fail before a link to it is up. No link then goes down.
        if let Some(peers) = &mut self.peers {
            let gone = peers.unreachable().filter(|node| !peers.has_inbound(*node));
            gone.for_each(|node| self.router.leaders.lost_if_leading(node));
            let health = self.replicas.health();
            let leaderless = health.resignations(&self.raft, |id| self.router.leaders.of(id).is_none());
            let all = || health.resignations(&self.raft, |_| true);
            self.router.resignations.announce((&self.env, &mut self.outbox), peers, leaderless, all);
        }
        // A starting node reports what it waits for, and a failed journal its consequences.
        if self.status.is_ready && self.raft.poison().is_none() {
            let (waiting, unreachable) = (self.health().awaiting_leader(), self.health().unreachable());
            self.status.leader_watch.check(&self.env, &mut self.outbox, &self.view, &waiting, &unreachable);
        }
        self.status.lag_watch.check(&self.env, &self.raft, &self.replicas);
        self.status.lease_watch.check(&self.env, &self.raft, &self.replicas);
        let awaited = || self.peers.as_ref()?.without_inbound_link(&self.env);
        self.status.catch_up.check(&self.env, &self.raft, &self.replicas, awaited);
        self.replicas.set_aside.check_removal(&mut self.outbox);
        contradiction::record_state_commits(&mut self.raft, &self.replicas);
        let mut reports =
            self.replicas.replacement_reports(&self.env, &self.raft, wants_space(&self.raft, &self.replicas));
        // A contradicted catalog is replaced only once its copy is durable.
        let metadata = self.metadata.as_ref().filter(|_| !self.replicas.set_aside.is_busy_with(CATALOG));
        reports.extend(
            metadata
                .and_then(|metadata| advance_replacement(&metadata.controller, &self.env, &mut self.raft, &self.view)),
        );
        self.outbox.reports.extend(reports);
        if self.env.is_drained {
            self.replicas.shed_leaderships(&mut self.raft);
        } else {
            self.replicas.follow_leader_preferences(&self.env, &mut self.raft);
        }
        let health = self.replicas.health().heartbeat(&self.env, &self.raft, &self.status.lag_watch);
        if health != self.status.health {
            self.status.health = health.clone();
            self.notify(METADATA_SHARD, Message::Health(health));
        }
    }

    // ── authentication and access ────────────────────────────────────────────────────────────────────────────────

    pub(super) fn secret_done(&mut self, token: SecretToken, result: SecretResult) {
        let done = self.authenticator.job_done(
            &self.env,
            &mut self.outbox,
            (&mut self.sessions, &self.view.access),
            token,
            result,
        );
        let Some((origin, request)) = done else { return };
        // It must not wait: the permission that was just checked could be revoked meanwhile.
        if !self.can_reach_controller() {
            let message = "too many catalog requests are in flight; nothing was changed, retry shortly";
            return self.outbox.reject(origin, &Error::new(ErrorKind::Overloaded, message));
        }
        self.controller_request_now(origin, request);
    }

    pub(super) fn refresh_for_logins(&mut self) {
        if self.can_reach_controller()
            && !self.refresh.is_in_doubt(&self.env)
            && let Some(origin) = self.authenticator.next_refresh(self.env.now.mono)
        {
            self.controller_request_now(origin, ControllerRequest::Newest);
        }
    }

    /// Bypasses the session's parked requests. The caller has checked that there is a slot.
    fn controller_request_now(&mut self, origin: Origin, request: ControllerRequest) {
        match self.metadata {
            Some(_) => self.controller_request(origin, request),
            None => self.router.mesh.send(&mut self.outbox, METADATA_SHARD, Message::Controller { origin, request }),
        }
    }

    pub(super) fn reject_failed_logins(&mut self) {
        while let Some((origin, error, is_certain)) =
            self.authenticator.next_rejection(&self.env, &mut self.outbox, &mut self.sessions)
        {
            self.outbox.reject(origin, &if is_certain { error } else { in_doubt(&error) });
            // A client whose time is up gets no further guess.
            self.settle();
            self.frontend.connections.check_timeouts(&self.env, &mut self.outbox, &mut self.sessions, origin.key());
        }
    }

    /// The access rules have changed, or a token has expired. Sessions lose what they are no longer permitted, and
    /// requests that were authorized under the old rules and have not left yet are rejected.
    pub(super) fn apply_access(&mut self) {
        let message = "this connection's permissions changed while the request was waiting; retry";
        let (error, mut changes) = (Error::new(ErrorKind::Overloaded, message), AccessChanges::new());
        for key in self.sessions.refresh_identities(&self.env, &self.view) {
            let ended = self.sessions.end_unauthorized(key, &self.view);
            let Some(session) = self.sessions.get_mut(key) else {
                impossible("a refreshed identity has no session");
                continue;
            };
            for origin in self.router.mesh.cancel(&self.env, &mut self.outbox, key, session, true) {
                self.outbox.reject(origin, &error);
            }
            self.with_gateway(|gateway, cx| {
                gateway.cancel(cx, key, &error);
                ended.iter().for_each(|&(partition, subscription)| {
                    gateway.unsubscribe(cx, key, partition, subscription, Departure::Interrupted)
                });
            });
            changes.insert(self.sessions.reference(&self.env, key), ended);
        }
        // Once for all: thousands of sessions may share a key, and every partition is asked.
        if !changes.is_empty() {
            self.outbox.broadcast(|| Message::AccessChanged(changes.clone()));
            for id in Vec::from_iter(self.outbox.locations.held_partitions()) {
                self.outbox.send_to(Movable::Partition(id), Message::AccessChanged(changes.clone()));
            }
            self.replicas.access_changed(&self.env, &mut self.outbox, &self.raft, &changes);
        }
    }

    fn can_reach_controller(&self) -> bool {
        self.metadata.is_some() || self.router.mesh.has_slot(&self.env, METADATA_SHARD)
    }
}

/// Whether an event makes the previous one redundant: a commit is acknowledged at every level. For a sole replica,
/// everything that is persisted is committed.
fn covers(event: &Event, before: &Event) -> bool {
    match (before, event) {
        (Event::Persisted { group, index, .. }, Event::Committed { group: of, entries }) => {
            of == group && entries.last().is_some_and(|last| last.index >= *index)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use lockgate_consensus::{Entry, EntryKind};
    use lockgate_wire::{GroupId, LogIndex, Term};

    use super::*;

    #[test]
    fn what_is_persisted_is_told_unless_the_same_group_commits_all_of_it_next() {
        let persisted =
            |group, index| Event::Persisted { group: GroupId(group), term: Term(2), index: LogIndex(index) };
        let committed = |group, index| {
            let (context, data) = (Bytes::new(), Bytes::from_static(b"a"));
            let entry = Entry { index: LogIndex(index), term: Term(2), kind: EntryKind::Normal, context, data };
            Event::Committed { group: GroupId(group), entries: vec![entry] }
        };
        assert!(covers(&committed(7, 5), &persisted(7, 5)));
        assert!(!covers(&committed(7, 4), &persisted(7, 5)), "a majority lacks the last entry");
        assert!(!covers(&committed(8, 5), &persisted(7, 5)), "another group's");
        assert!(!covers(&committed(7, 6), &committed(7, 5)), "all that is committed is applied");
    }
}
