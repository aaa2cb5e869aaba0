//! Moves replicas and connections between a node's shards at random, and aims crashes at each step of a replica's move.

use std::collections::BTreeMap;

use lockgate_engine::{Input, MovingSession, Shard};
use lockgate_wire::{ConnectionId, MonoTime, Now, ShardId};

use crate::rng::Rng;

/// A few seeds have many shards.
pub(crate) fn shard_count(seed: u64, usual: u16) -> u16 {
    match Rng::new(seed ^ 0x6d61_6e79).below(50) {
        0 => 16,
        1..=4 => 5,
        _ => usual,
    }
}

/// One shard's moves. `T` is what a connection takes along.
pub(crate) struct ShardMoves<T = ()> {
    rng: Rng,
    /// The mean interval between attempts. `None`: nothing moves in this run.
    every_ms: Option<u64>,
    crash_per_mille: u64,
    move_at: MonoTime,
    report_at: MonoTime,
    steps: u64,
    arriving: BTreeMap<ConnectionId, (MovingSession, T)>,
}

impl<T> ShardMoves<T> {
    /// The rates are the same for all shards of a seed. `salt` differs.
    pub(crate) fn new(seed: u64, salt: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x6d_6f76_6573);
        Self {
            every_ms: *rng.pick(&[None, None, Some(200), Some(1_000), Some(5_000)]),
            crash_per_mille: *rng.pick(&[0, 2, 20]),
            rng: Rng::new(seed ^ salt),
            move_at: MonoTime::default(),
            report_at: MonoTime::default(),
            steps: 0,
            arriving: BTreeMap::new(),
        }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.every_ms.is_some()
    }

    /// May report a load, or start a move.
    pub(crate) fn before_round(&mut self, shard: &mut Shard, shards: u16, now: Now) {
        let Some(every_ms) = self.every_ms else { return };
        if self.report_at <= now.mono {
            self.report_at = now.mono.plus_ms(1_000);
            shard.report_load(now, *self.rng.pick(&[0, 100, 100]));
        }
        if self.move_at <= now.mono {
            self.move_at = now.mono.plus_ms(self.rng.below(2 * every_ms));
            let groups: Vec<_> = shard.probe().group_statuses().map(|(group, ..)| group).collect();
            if !groups.is_empty() {
                shard.move_replica(*self.rng.pick(&groups), ShardId(self.rng.below(shards.into()) as u16));
            }
        }
    }

    /// Whether the last round has taken a step, after which the node should crash.
    pub(crate) fn wants_crash(&mut self, shard: &mut Shard) -> bool {
        let steps = if self.is_enabled() { shard.load().shard_moves.steps } else { 0 };
        std::mem::replace(&mut self.steps, steps) != steps && self.rng.per_mille(self.crash_per_mille)
    }

    /// Keeps a session for this shard. Returns the input that stands for it in the mesh.
    pub(crate) fn expect(&mut self, session: MovingSession, rest: T) -> Input {
        let connection = session.connection;
        self.arriving.insert(connection, (session, rest));
        Input::BytesReceived { connection }
    }

    /// The shard must get no event for such a connection yet.
    pub(crate) fn is_expected(&self, connection: ConnectionId) -> bool {
        self.arriving.contains_key(&connection)
    }

    /// The session for which an input stands.
    pub(crate) fn arrived(&mut self, input: &Input) -> Option<(MovingSession, T)> {
        if let Input::BytesReceived { connection } = input { self.arriving.remove(connection) } else { None }
    }
}
