//! Wires the moves of replicas and sessions between shards to the components that they concern.

use std::sync::Arc;

use lockgate_catalog::view::ClusterView;
use lockgate_engine_base::api::mesh::Message;
use lockgate_engine_base::api::output::Output;
use lockgate_engine_base::api::{Departure, SessionKey, SessionRef};
use lockgate_engine_base::config::placement::METADATA_SHARD;
use lockgate_engine_base::runtime::Movable;
use lockgate_wire::{ConnectionId, Error, ErrorKind, GroupId, Now, PartitionId, ShardId};

use super::{Core, Shard, access};
use crate::relocation::{Context, Load, MovingReplica, MovingSession, Step, announce};

impl Shard {
    /// Reports the CPU time of the shard's thread, about every second and before a round. Without that, no replica moves
    /// by itself.
    pub fn report_load(&mut self, now: Now, busy_percent: u32) {
        self.take_input(now);
        self.core.relocation.load = self
            .core
            .with_relocation(|relocation, cx| Load::measure(cx, busy_percent, relocation.departures.obstacle.take()));
        self.notify(METADATA_SHARD, Step::Load(Box::new(self.core.relocation.load.clone())).into());
        self.settle();
    }

    /// Starts to move a partition's replica to another shard, if that is possible now. Call it before a round.
    pub fn move_replica(&mut self, group: GroupId, to: ShardId) {
        self.has_input = true;
        assert!(to.0 < self.core.env.node.shards, "there is no shard {to}");
        if let Some(id) = self.core.replicas.partition_of(group) {
            self.core.with_relocation(|relocation, cx| relocation.move_replica(cx, id, to));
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
        if self.core.relocation.sessions.is_idle() {
            return Vec::new();
        }
        self.has_input = true;
        let may_move = |key: SessionKey, to| {
            !self.core.env.is_stopping
                && !self.core.gateway.serves(key)
                && !self.core.quotas.delays(key)
                && may_move(key.connection(), to)
        };
        let mut moving = Vec::new();
        for (key, to) in self.core.relocation.sessions.advance(
            &self.core.env,
            &mut self.core.outbox,
            &mut self.core.sessions,
            may_move,
        ) {
            let reads = self.core.quotas.take_reads(key);
            self.core.with_quotas(|quotas, cx| quotas.detached(cx, key));
            let connection = key.connection();
            let transport = self.frontend.connections.take_out(connection);
            moving.push(MovingSession {
                connection,
                to,
                session: self.core.sessions.take_out(key),
                transport,
                reads,
                view: self.core.env.view.clone(),
            });
        }
        self.settle();
        self.frontend.connections.resume(&self.core.env, &mut self.core.outbox, &self.core.sessions);
        out.append(&mut self.core.outbox.outputs);
        moving
    }

    /// Whether a connection is paused only because it is about to move. It may still send Close.
    pub fn is_releasing(&self, connection: ConnectionId) -> bool {
        self.core.sessions.get(SessionKey::direct(connection)).is_some_and(|session| session.affinity.is_leaving)
    }

    /// Takes over another shard's session, like an input.
    pub fn adopt_session(&mut self, now: Now, moving: MovingSession, out: &mut Vec<Output>) {
        let MovingSession { connection, session, transport, reads, view, .. } = moving;
        self.take_input(now);
        self.catch_up_with(&view);
        let key = SessionKey::direct(connection);
        if session.needs_barrier() {
            let moved = Movable::Session(SessionRef { shard: session.first_shard, key });
            announce(&self.core.env, &mut self.core.outbox, || Step::Release(moved));
        }
        self.core.quotas.take_in(&self.core.env, key, &session, reads);
        self.core.sessions.take_in(key, session);
        self.frontend.connections.take_in(connection, transport);
        self.core.outbox.metrics.shard_moves.connections += 1;
        if view.version < self.core.env.view.version {
            if view.access != self.core.env.view.access {
                access::apply(&mut self.core.dispatch());
            }
            self.core.sessions.close_owners_of_lost_queues(&self.core.env, &mut self.core.outbox, &view);
            self.core.router.push_expansions(&self.core.env, &view, &mut self.core.sessions);
        }
        if self.core.relocation.sessions.is_closed(&self.core.env, connection) {
            self.core.sessions.disconnect(&self.core.env, &mut self.core.outbox, connection);
        }
        if self.core.sessions.is_draining {
            let error = Error::new(ErrorKind::ShuttingDown, "the broker is shutting down; connect to another one");
            self.core.sessions.abort(&mut self.core.outbox, key, &error);
        }
        self.settle();
        out.append(&mut self.core.outbox.outputs);
    }

    fn catch_up_with(&mut self, view: &Arc<ClusterView>) {
        if view.version > self.core.env.view.version {
            self.apply_view(view.clone());
        }
    }

    pub(super) fn relocation_step(&mut self, from: ShardId, step: Step) {
        let Core { env, outbox, raft, replicas, relocation, .. } = &mut self.core;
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
                let detached = std::mem::take(&mut self.core.relocation.detached);
                detached.into_iter().for_each(|(session, departure)| self.announce_detached(session, departure));
            }
            Step::Committed(id) => relocation.departures.committed(cx, id),
        }
    }

    fn replica_left(&mut self, id: PartitionId, replica: Option<Box<MovingReplica>>) {
        let Some(replica) = self.core.relocation.arrivals.reported(&self.core.env, id, replica) else { return };
        self.catch_up_with(&replica.view);
        self.core.with_relocation(|relocation, cx| relocation.arrivals.install(cx, *replica));
        self.store.journals.intervals_changed(&self.core.env, &self.core.replicas);
        // A peer may have reconnected while no shard had it.
        let term =
            self.core.replicas.partitions.get(&id).and_then(|one| one.leads_in()).filter(|_| self.core.peers.is_some());
        term.into_iter().for_each(|term| self.core.links().announce_leadership(id, term));
    }

    pub(super) fn advance_relocation(&mut self) {
        if self.core.relocation.is_idle() {
            return;
        }
        self.core.with_relocation(|relocation, cx| relocation.arrivals.advance(cx));
        self.core.replicas.end_detached(&self.core.env, &mut self.core.outbox);
        self.run_groups();
        self.settle();
        let left = self.core.with_relocation(|relocation, cx| relocation.departures.advance(cx));
        self.monitor.moved_topics.extend(left.iter().map(|id| id.topic));
        left.into_iter().for_each(|id| self.store.scrubber.forget(id));
        self.settle();
    }

    /// The announcement of a session's end may wait for a replica's barrier, and that for the session's.
    pub(super) fn cancel_session_move(&mut self, session: SessionRef) {
        if self.core.relocation.sessions.detached(session.key) {
            (0..self.core.env.node.shards)
                .for_each(|shard| self.notify(ShardId(shard), Step::Release(Movable::Session(session)).into()));
        }
    }

    pub(super) fn announce_detached(&mut self, session: SessionRef, departure: Departure) {
        if self.core.outbox.locations.held_partitions().next().is_some() {
            return self.core.relocation.detached.push((session, departure));
        }
        (0..self.core.env.node.shards)
            .for_each(|shard| self.notify(ShardId(shard), Message::Detached { session, departure }));
    }
}
