//! The checks of a round, and the changes of the environment that follow from them.

use std::sync::Arc;

use lockgate_catalog::view::CATALOG;
use lockgate_engine_base::api::mesh::{Message, ViewLease};
use lockgate_engine_base::config::placement::METADATA_SHARD;
use lockgate_engine_base::memory::pools::{Pool, Resource};
use lockgate_engine_metadata::{Leadership, Metadata};
use lockgate_engine_partition::partition::replicas::{contradiction, dormancy};
use lockgate_storage::reserve::ReserveStatus;
use lockgate_wire::{NodeId, proto};

use super::cluster_status::ClusterStatus;
use super::links::{Links, led};
use super::partitions::Partitions;
use super::{Core, Shard, amqp};
use crate::quota;

impl Shard {
    pub(super) fn divide_memory(&mut self) {
        let Core { env, outbox, raft, sessions, gateway, replicas, .. } = &mut self.core;
        let Some(needs) = self.status.resources.divide_memory(env, &outbox.permits, raft, sessions, gateway) else {
            return;
        };
        self.status.resources.charge_replicas(env, replicas);
        needs.into_iter().for_each(|(resource, borrows)| env.shares.set_borrowing(resource, borrows));
        let has_many = env.shares.is_large(replicas.tails.recent_bytes(), env.memory().limit(Pool::Recent));
        env.shares.set_borrowing(Resource::Recent, has_many);
    }

    pub(super) fn measure_disk(&mut self, capacity_bytes: u64, free_bytes: u64, reserve: ReserveStatus) {
        let Core { env, outbox, replicas, .. } = &mut self.core;
        env.disks.uses_reserve = reserve.is_short;
        self.store.journals.disk_measured(env, outbox);
        dormancy::wake_under_pressure(env, replicas);
        let (usage, volume) = self.status.resources.measure(env, replicas, capacity_bytes, free_bytes, reserve);
        self.notify(METADATA_SHARD, Message::Usage(usage));
        self.core.outbox.send(METADATA_SHARD, Message::Volume(volume));
    }

    pub(super) fn share_shortage(&mut self, node: NodeId, shortage: proto::DiskShortage) {
        let shortage = Arc::new(shortage);
        self.core.outbox.broadcast(|| Message::DiskShortage(node, shortage.clone()));
        self.core.env.disks.reported(self.core.env.now.mono, node, shortage);
    }

    /// Lets time pass for the links, the catalog and the replicas' health.
    pub(super) fn tick_cluster(&mut self) {
        let Some(peers) = &mut self.core.peers else { return };
        // The catalog says who the other nodes are. A shard that has neither its log nor a view dials nobody.
        let may_dial = self.core.env.shard == METADATA_SHARD || self.core.env.view.is_initialised();
        let events = peers.tick(&self.core.env, &mut self.core.outbox, may_dial);
        events.into_iter().for_each(|event| self.peer_event(event));
        let Core { env, outbox, peers, router, gateway, replicas, metadata, .. } = &mut self.core;
        Links { env, outbox, peers: peers.as_mut(), router, gateway }.tick(|| led(replicas, metadata.as_ref()));
        self.tick_catalog();
        self.check_fitness();
        self.check_replicas();
        let Core { env, outbox, raft, peers, router, replicas, metadata, sessions, .. } = &mut self.core;
        replicas.check_followers(env, outbox, raft);
        let cluster = ClusterStatus { env, peers: peers.as_ref(), router, metadata: metadata.as_ref() };
        self.status.isolation.check(cluster, outbox, sessions);
        for command in std::mem::take(&mut outbox.reports) {
            self.notify(METADATA_SHARD, Message::OfNode(command));
        }
    }

    fn tick_catalog(&mut self) {
        self.core.with_metadata(Metadata::tick);
        if let Some(until) = self.core.metadata.as_mut().and_then(|one| one.renew_view_lease(&self.core.env)) {
            let clock_lead_ms = self.core.peers.as_ref().map_or(0, |peers| peers.clock_lead_ms(&self.core.env));
            let is_seamless = self.core.env.now.mono < self.core.env.view_lease_end;
            let lease = ViewLease { until, clock_lead_ms, is_seamless };
            self.core.outbox.broadcast(|| Message::ViewLease(lease));
            self.extend_view_lease(lease);
        }
        while let Some(change) = self.core.metadata.as_mut().and_then(Metadata::leadership_change) {
            match change {
                Leadership::Began(term) => self.core.links().announce_leadership(CATALOG, term),
                Leadership::Ended(term) => self.core.router.leaders.stepped_down(CATALOG, term),
            }
        }
    }

    pub(super) fn extend_view_lease(&mut self, lease: ViewLease) {
        self.core.env.clock_lead_ms = lease.clock_lead_ms;
        let ended = std::mem::replace(&mut self.core.env.view_lease_end, lease.until);
        if ended <= self.core.env.now.mono {
            dormancy::wake_after_view_lease_gap(&mut self.core.replicas, ended);
        }
    }

    fn check_fitness(&mut self) {
        let Core { env, outbox, raft, replicas, peers: Some(peers), .. } = &mut self.core else { return };
        let write_ms = self.store.journals.slow_disk.sustained_ms(env.now.mono);
        let measured = self.status.fitness.measure(env, outbox, peers, write_ms);
        if let Some(own) = measured {
            env.penalties.own = own;
            env.penalties.expire(env.now.mono);
        }
        self.status.fitness.run(&mut Partitions { env, outbox, raft, replicas }, measured.map(|_| &*peers));
    }

    fn check_replicas(&mut self) {
        let Core { env, outbox, raft, replicas, router, metadata, peers: Some(peers), .. } = &mut self.core else {
            return;
        };
        let local = &mut Partitions { env, outbox, raft, replicas };
        if let Some(health) = self.status.replicas.check(local, peers, router, metadata.as_ref(), self.status.is_ready)
        {
            self.notify(METADATA_SHARD, Message::Health(health));
        }
    }

    /// Shares the routed version, and asks the controller to delete unused and orphaned queues, and to end seals.
    pub(super) fn tick_amqp(&mut self) {
        let Core { env, outbox, sessions, metadata, .. } = &mut self.core;
        let routed = metadata.as_ref().map_or(0, Metadata::routed_version);
        if routed > env.routed_version {
            env.routed_version = routed;
            outbox.broadcast(|| Message::Routed { version: routed });
        }
        if amqp::has_queue_changes(outbox, sessions) {
            amqp::queue_changes(env, outbox, sessions).into_iter().for_each(|one| self.notify(METADATA_SHARD, one));
        }
    }

    #[inline]
    pub(super) fn tick_quotas(&mut self) {
        if self.core.quotas.is_active() || self.core.quotas.has_turns() {
            self.run_quotas();
        }
    }

    #[inline(never)]
    fn run_quotas(&mut self) {
        let Core { env, outbox, sessions, quotas, replicas, peers, .. } = &mut self.core;
        if quotas.is_active()
            && let Some(tenants) = quotas.tick(quota::Context { env, outbox, sessions }, replicas, peers.as_mut())
        {
            env.tenants = tenants;
            dormancy::wake_under_pressure(env, replicas);
        }
        if quotas.has_turns() {
            self.intake.release_deferred(&mut self.core.intake());
        }
    }

    /// Advances the replicas that are in doubt, have departed or are being set aside.
    #[cold]
    pub(super) fn advance_unsound_replicas(&mut self) {
        let Core { env, outbox, raft, replicas, .. } = &mut self.core;
        replicas.check_doubts(env, outbox, raft);
        let mut discarded = replicas.discard_departed(env, outbox, raft, &env.view);
        discarded.extend(contradiction::advance(env, outbox, raft, replicas));
        discarded.into_iter().for_each(|id| self.store.scrubber.forget(id));
    }

    pub(super) fn tick_objects(&mut self) {
        if self.objects.deadline(&self.core.env, &self.core.outbox).is_some_and(|at| at <= self.core.env.now.mono) {
            self.object_owners().run();
        }
        self.core.with_metadata(|metadata, cx| metadata.tick_backups(cx));
    }

    /// Reports a view to the controller once its replicas are open.
    pub(super) fn report_view(&mut self) {
        let Core { env, raft, replicas, .. } = &self.core;
        let Some(version) = self.status.take_open_view(env, raft, replicas) else { return };
        self.notify(METADATA_SHARD, Message::ViewTaken { version });
        self.core.with_metadata(|metadata, cx| metadata.controller.maintain(cx.env, cx.outbox, cx.raft, false));
        let Core { env, outbox, raft, replicas, .. } = &mut self.core;
        self.status.view_reported(env, outbox, raft, replicas);
    }
}
