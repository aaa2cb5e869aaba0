//! Wires the moves of replicas and sessions between shards to the components that they concern.

use std::sync::Arc;

use lockgate_catalog::view::ClusterView;
use lockgate_wire::{ConnectionId, Error, ErrorKind, GroupId, Now, PartitionId, ShardId};

use super::Shard;
use crate::api::mesh::Message;
use crate::api::output::Output;
use crate::api::{Departure, SessionKey, SessionRef};
use crate::config::placement::METADATA_SHARD;
use crate::relocation::{Context, Load, MovingReplica, MovingSession, Relocation, Step, announce};
use crate::runtime::Movable;

impl Shard {
    /// Reports the CPU time of the shard's thread, about every second and before a round. Without that, no replica moves
    /// by itself.
    pub fn report_load(&mut self, now: Now, busy_percent: u32) {
        self.env.now = now;
        self.relocation.load = self
            .with_relocation(|relocation, cx| Load::measure(cx, busy_percent, relocation.departures.obstacle.take()));
        self.notify(METADATA_SHARD, Step::Load(Box::new(self.relocation.load.clone())).into());
        self.settle();
    }

    /// Starts to move a partition's replica to another shard, if that is possible now. Call it before a round.
    pub fn move_replica(&mut self, group: GroupId, to: ShardId) {
        assert!(to.0 < self.env.node.shards, "there is no shard {to}");
        if let Some(id) = self.replicas.partition_of(group) {
            self.with_relocation(|relocation, cx| relocation.move_replica(cx, id, to));
        }
    }

    /// Returns the sessions that follow their traffic to other shards now. A host that can move connections calls this
    /// after each round's outputs, carries out the new ones, and then passes each session to [`Shard::adopt_session`]
    /// behind them. `may_move` says whether it can move a connection, and the target has capacity. Any output calls for
    /// another round.
    pub fn release_sessions(
        &mut self,
        may_move: &dyn Fn(ConnectionId, ShardId) -> bool,
        out: &mut Vec<Output>,
    ) -> Vec<MovingSession> {
        if self.relocation.sessions.is_idle() {
            return Vec::new();
        }
        let may_move = |key: SessionKey, to| {
            !self.env.is_stopping
                && !self.gateway.serves(key)
                && !self.quotas.delays(key)
                && may_move(key.connection(), to)
        };
        let mut moving = Vec::new();
        for (key, to) in self.relocation.sessions.advance(&self.env, &mut self.outbox, &mut self.sessions, may_move) {
            let reads = self.quotas.take_reads(key);
            self.with_quotas(|quotas, cx| quotas.detached(cx, key));
            let connection = key.connection();
            let transport = self.frontend.connections.take_out(connection);
            moving.push(MovingSession {
                connection,
                to,
                session: self.sessions.take_out(key),
                transport,
                reads,
                view: self.view.clone(),
            });
        }
        self.settle();
        self.frontend.connections.resume(&self.env, &mut self.outbox, &self.sessions);
        out.append(&mut self.outbox.outputs);
        moving
    }

    /// Whether a connection is paused only because it is about to move. It may still send Close.
    pub fn is_releasing(&self, connection: ConnectionId) -> bool {
        self.sessions.get(SessionKey::direct(connection)).is_some_and(|session| session.affinity.is_leaving)
    }

    /// Takes over another shard's session, like an input.
    pub fn adopt_session(&mut self, now: Now, moving: MovingSession, out: &mut Vec<Output>) {
        let MovingSession { connection, session, transport, reads, view, .. } = moving;
        self.env.now = now;
        self.catch_up_with(&view);
        let key = SessionKey::direct(connection);
        if session.needs_barrier() {
            let moved = Movable::Session(SessionRef { shard: session.first_shard, key });
            announce(&self.env, &mut self.outbox, || Step::Release(moved));
        }
        self.quotas.take_in(key, &session, reads);
        self.sessions.take_in(key, session);
        self.frontend.connections.take_in(connection, transport);
        self.outbox.metrics.shard_moves.connections += 1;
        if view.version < self.view.version {
            if view.access != self.view.access {
                self.apply_access();
            }
            self.sessions.close_dispossessed(&self.env, &mut self.outbox, &view);
            self.router.push_expansions(&self.env, &view, &mut self.sessions);
        }
        if self.relocation.sessions.is_closed(&self.env, connection) {
            self.sessions.disconnect(&self.env, &mut self.outbox, connection);
        }
        if self.sessions.is_draining {
            let error = Error::new(ErrorKind::ShuttingDown, "the broker is shutting down; connect to another one");
            self.sessions.abort(&mut self.outbox, key, &error);
        }
        self.settle();
        out.append(&mut self.outbox.outputs);
    }

    fn catch_up_with(&mut self, view: &Arc<ClusterView>) {
        if view.version > self.view.version {
            self.apply_view(view.clone());
        }
    }

    pub(super) fn with_relocation<T>(&mut self, act: impl FnOnce(&mut Relocation, &mut Context<'_>) -> T) -> T {
        let Self { env, outbox, raft, replicas, relocation, .. } = self;
        act(relocation, &mut Context { env, outbox, raft, replicas })
    }

    pub(super) fn relocation_step(&mut self, from: ShardId, step: Step) {
        let Self { env, outbox, raft, replicas, relocation, .. } = self;
        let cx = &mut Context { env, outbox, raft, replicas };
        match step {
            Step::Inventory(inventory) => relocation.census.add(env, outbox, *inventory),
            Step::Verdict(verdict) => {
                relocation.census.complete(cx, &verdict);
                let early = std::mem::take(&mut relocation.census.steps);
                relocation.census.view.take().into_iter().for_each(|view| self.apply_view(view));
                early.into_iter().for_each(|(from, step)| self.relocation_step(from, step));
            }
            Step::Load(load) => relocation.balancer.reported(env, outbox, from, *load),
            Step::Plan(moves) => moves.into_iter().for_each(|(id, to)| relocation.move_replica(cx, id, to)),
            Step::HoldReplica { .. } if !relocation.census.is_complete => relocation.census.steps.push((from, step)),
            Step::HoldReplica { id, group, bytes } => {
                let has_capacity =
                    !relocation.arrivals.contains(id) && relocation.arrivals.has_capacity(cx, group, bytes);
                outbox.locations.set(id, Some(group), from);
                outbox.locations.hold(Movable::Partition(id));
                outbox.send(from, Step::Holding { moving: Movable::Partition(id), has_capacity }.into());
            }
            Step::HoldSession(session) => {
                outbox.locations.hold(Movable::Session(session));
                outbox.send(from, Step::Holding { moving: Movable::Session(session), has_capacity: true }.into());
            }
            Step::Holding { moving: Movable::Partition(id), has_capacity } => {
                relocation.departures.holding(id, from, has_capacity)
            }
            Step::Holding { moving: Movable::Session(session), .. } => relocation.sessions.holding(session.key),
            Step::Left { id, to } => outbox.send(to, Step::Drained(id).into()),
            Step::Replica(replica) => self.replica_left(replica.id(), Some(replica)),
            Step::Drained(id) => self.replica_left(id, None),
            Step::Release(moved) => {
                outbox.locations.release(moved, from).into_iter().for_each(|message| self.notify(from, message));
                let detached = std::mem::take(&mut self.relocation.detached);
                detached.into_iter().for_each(|(session, departure)| self.announce_detached(session, departure));
            }
            Step::Committed(id) => relocation.departures.committed(cx, id),
        }
    }

    fn replica_left(&mut self, id: PartitionId, replica: Option<Box<MovingReplica>>) {
        let Some(replica) = self.relocation.arrivals.reported(&self.env, id, replica) else { return };
        self.catch_up_with(&replica.view);
        self.with_relocation(|relocation, cx| relocation.arrivals.install(cx, *replica));
        self.store.journals.intervals_changed(&self.env, &self.replicas);
        // A peer may have reconnected while no shard had it.
        let term = self.replicas.partitions.get(&id).and_then(|one| one.leads_in()).filter(|_| self.peers.is_some());
        term.into_iter().for_each(|term| self.announce_leadership(id, term));
    }

    pub(super) fn advance_relocation(&mut self) {
        if self.relocation.is_idle() {
            return;
        }
        self.with_relocation(|relocation, cx| relocation.arrivals.advance(cx));
        self.replicas.end_detached(&self.env, &mut self.outbox);
        self.run_groups();
        self.settle();
        let left = self.with_relocation(|relocation, cx| relocation.departures.advance(cx));
        self.monitor.moved_topics.extend(left.iter().map(|id| id.topic));
        left.into_iter().for_each(|id| self.store.scrubber.forget(id));
        self.settle();
    }

    /// The announcement of a session's end may wait for a replica's barrier, and that for the session's.
    pub(super) fn cancel_session_move(&mut self, session: SessionRef) {
        if self.relocation.sessions.detached(session.key) {
            (0..self.env.node.shards)
                .for_each(|shard| self.notify(ShardId(shard), Step::Release(Movable::Session(session)).into()));
        }
    }

    pub(super) fn announce_detached(&mut self, session: SessionRef, departure: Departure) {
        if self.outbox.locations.held_partitions().next().is_some() {
            return self.relocation.detached.push((session, departure));
        }
        (0..self.env.node.shards)
            .for_each(|shard| self.notify(ShardId(shard), Message::Detached { session, departure }));
    }
}
