//! Divides a node's memory into named pools. Each has a floor, and borrows from a common remainder.
//!
//! Holders record their sizes, and the shards derive the limits from those. Each pool's holders decide what happens at
//! its limit; see `docs/operations/resources.md`. None refuses its first request, so pools cannot deadlock.

use std::ops::{Deref, Index, IndexMut};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use lockgate_wire::proto;

use crate::config::memory_budget::{MemoryBudget, REPLICA_BYTES};

/// The part of the memory that is not left to the allocator.
const BUDGET_PERCENT: u64 = 85;
/// For the program, Raft's messages, acknowledgements and administration. No pool gets it.
const SYSTEM_BYTES: u64 = 64 << 20;
/// The same for each shard beyond the second: its threads' heaps, stacks and buffers.
const SHARD_BYTES: u64 = 4 << 20;
/// Limits are multiples of this, so that they rarely change.
const LIMIT_UNIT_BYTES: u64 = 1 << 20;
/// Smaller changes touch no memory that the shards share.
const RECORDED_BYTES: u64 = 4 << 10;
const RECORDED_PART: u64 = 16;
/// Recent records take this part of the spare memory. The rest covers the time until they have given way.
const RECENT_PART: u64 = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pool {
    Caches,
    Connections,
    Requests,
    Quic,
    Publishes,
    Logs,
    Reads,
    Objects,
    Channels,
    Results,
    Producers,
    Queues,
    Scripts,
    Compaction,
    /// Replicated state whose limits all replicas must agree on, so other pools give way to it.
    State,
    /// What listings show about clients, and the slow logs. Their sizes are fixed limits, so other pools give way.
    Monitoring,
    /// Flushed records of streams. It takes only memory that is unused, and does not count against any other pool.
    Recent,
    /// The fixed cost of each replica. The controller keeps it within its limit, and the other floors shrink as it grows.
    Replicas,
}

/// What a shard can borrow from the others.
#[derive(Clone, Copy)]
pub enum Resource {
    Publishes,
    /// The entries that are retained for followers.
    Logs,
    Reads,
    Recent,
    /// A gateway's upstream sessions and bytes in flight.
    Forwarding,
}

impl Resource {
    pub(crate) const COUNT: usize = Self::Forwarding as usize + 1;
}

/// Each pool with its name, and its floor in percent of what the caches leave.
const POOLS: [(Pool, &str, u64); 18] = [
    (Pool::Caches, "caches", 0),
    (Pool::Connections, "connections", 16),
    (Pool::Requests, "requests", 3),
    (Pool::Quic, "quic", 0),
    (Pool::Publishes, "publishes", 6),
    (Pool::Logs, "logs", 8),
    (Pool::Reads, "reads", 6),
    (Pool::Objects, "objects", 2),
    (Pool::Channels, "channels", 5),
    (Pool::Results, "results", 4),
    (Pool::Producers, "producers", 3),
    (Pool::Queues, "queues", 4),
    (Pool::Scripts, "scripts", 0),
    (Pool::Compaction, "compaction", 2),
    (Pool::State, "state", 2),
    (Pool::Monitoring, "monitoring", 0),
    (Pool::Recent, "recent", 0),
    (Pool::Replicas, "replicas", 0),
];

/// A script reserves far more than it usually needs, so only pools whose holders can wait give way to it…
const YIELD_TO_SCRIPTS: [Pool; 4] = [Pool::Requests, Pool::Publishes, Pool::Reads, Pool::Compaction];
/// …and nothing is evicted or disconnected for it.
const IGNORE_SCRIPTS: [Pool; 10] = [
    Pool::Connections,
    Pool::Quic,
    Pool::Logs,
    Pool::Objects,
    Pool::Channels,
    Pool::Results,
    Pool::Producers,
    Pool::Queues,
    Pool::State,
    Pool::Monitoring,
];
// Caches, scripts, recent records and replicas have their own rules.
const _: () = assert!(YIELD_TO_SCRIPTS.len() + IGNORE_SCRIPTS.len() + 4 == POOLS.len());

/// A value for each pool.
#[derive(Default, Debug)]
pub struct ByPool<T>([T; POOLS.len()]);

impl<T> Index<Pool> for ByPool<T> {
    type Output = T;

    fn index(&self, pool: Pool) -> &T {
        &self.0[pool as usize]
    }
}

impl<T> IndexMut<Pool> for ByPool<T> {
    fn index_mut(&mut self, pool: Pool) -> &mut T {
        &mut self.0[pool as usize]
    }
}

/// Bytes in each pool.
pub type Usage = ByPool<u64>;

/// A handle to a node's pools.
#[derive(Clone, Default, Debug)]
pub struct MemoryPools(Arc<Registry>);

impl Deref for MemoryPools {
    type Target = Arc<Registry>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

/// The counters that all threads of a node share.
#[derive(Default, Debug)]
pub struct Registry {
    pub(super) used: ByPool<AtomicU64>,
    /// What one request has reserved beyond its pool's limit.
    pub(super) overdraft_bytes: AtomicU64,
    /// The shards that borrow each resource.
    pub(crate) borrowers: [AtomicU64; Resource::COUNT],
    /// What the host had free at its last measurement, plus the recent records at that time.
    spare_bytes: AtomicU64,
    limits: Shares,
}

/// Read far more often than written, so it has its own cache lines.
#[derive(Default, Debug)]
#[repr(align(64))]
struct Shares {
    total: AtomicU64,
    floors: ByPool<AtomicU64>,
    current: ByPool<AtomicU64>,
    /// One bit per pool.
    exhausted: AtomicU64,
}

fn update(cell: &AtomicU64, value: u64) {
    if cell.load(Relaxed) != value {
        cell.store(value, Relaxed);
    }
}

impl Registry {
    /// For a pool that has its own accounting.
    pub fn set_used(&self, pool: Pool, bytes: u64) {
        update(&self.used[pool], bytes);
    }

    /// Records by how much the process can grow, given its limit and the machine's other processes. Until the first
    /// call, there is no memory for recent records.
    pub fn set_free(&self, bytes: u64) {
        self.spare_bytes.store(bytes.saturating_add(self.used(Pool::Recent)), Relaxed);
    }

    /// Computes the limits. A pool may borrow three quarters of what the others leave, so a later one finds some, and
    /// pushes the first one back as it grows.
    pub fn divide(&self, process_bytes: u64, cache_bytes: u64, shards: u16) {
        let shard_bytes = (SHARD_BYTES * u64::from(shards.saturating_sub(2))).min(process_bytes / 4);
        let total = process_bytes / 100 * BUDGET_PERCENT - SYSTEM_BYTES.min(process_bytes / 4) - shard_bytes;
        let replica_limit = MemoryBudget::new(0, process_bytes).replica_capacity() * REPLICA_BYTES;
        let replica_bytes = self.used(Pool::Replicas).min(replica_limit) / LIMIT_UNIT_BYTES * LIMIT_UNIT_BYTES;
        let percent_bytes = total.saturating_sub(cache_bytes + replica_bytes) / 100;
        let mut used = Usage::default();
        let mut borrowed = Usage::default();
        let mut all_floors = 0;
        for &(pool, _, percent) in &POOLS {
            let floor = match pool {
                Pool::Caches => cache_bytes,
                Pool::Replicas => replica_bytes,
                _ => percent_bytes * percent,
            };
            update(&self.limits.floors[pool], floor);
            all_floors += floor;
            used[pool] = self.used(pool);
            borrowed[pool] = used[pool].saturating_sub(floor);
        }
        borrowed[Pool::Recent] = 0;
        update(&self.limits.total, total);
        let common = total.saturating_sub(all_floors);
        let all = borrowed.0.iter().sum::<u64>();
        let unused = total.saturating_sub(used.0.iter().sum::<u64>() - used[Pool::Recent]);
        let mut exhausted = 0;
        let mut set_limit = |pool, limit| {
            update(&self.limits.current[pool], limit);
            exhausted |= u64::from(used[pool] > limit) << pool as u32;
        };
        set_limit(Pool::Caches, cache_bytes);
        set_limit(Pool::Replicas, replica_limit);
        set_limit(Pool::Scripts, (used[Pool::Scripts] + unused).next_multiple_of(LIMIT_UNIT_BYTES));
        set_limit(Pool::Recent, unused.min(self.spare_bytes.load(Relaxed)) / RECENT_PART);
        let mut share = |pool, all: u64| {
            let left = common.saturating_sub(all - borrowed[pool]);
            set_limit(pool, (self.floor(pool) + left / 4 * 3).next_multiple_of(LIMIT_UNIT_BYTES));
        };
        YIELD_TO_SCRIPTS.into_iter().for_each(|pool| share(pool, all));
        IGNORE_SCRIPTS.into_iter().for_each(|pool| share(pool, all - borrowed[Pool::Scripts]));
        update(&self.limits.exhausted, exhausted);
    }

    pub fn used(&self, pool: Pool) -> u64 {
        self.used[pool].load(Relaxed)
    }

    pub fn floor(&self, pool: Pool) -> u64 {
        self.limits.floors[pool].load(Relaxed)
    }

    pub fn limit(&self, pool: Pool) -> u64 {
        self.limits.current[pool].load(Relaxed)
    }

    /// As of the last division, and still.
    #[inline]
    pub fn is_exhausted(&self, pool: Pool) -> bool {
        self.limits.exhausted.load(Relaxed) >> pool as u32 & 1 == 1 && self.used(pool) > self.limit(pool)
    }

    /// What a script may take, because it ends soon. It could allocate faster than recent records give way.
    pub fn unallocated_bytes(&self) -> u64 {
        self.unused_bytes().saturating_sub(self.used(Pool::Recent))
    }

    /// What no pool needs at the moment.
    pub fn unused_bytes(&self) -> u64 {
        self.limits.total.load(Relaxed).saturating_sub(self.held_bytes() + self.used(Pool::Scripts))
    }

    /// What the pools hold for long, and cannot simply drop.
    fn held_bytes(&self) -> u64 {
        let held = POOLS.iter().filter(|(pool, ..)| !matches!(pool, Pool::Scripts | Pool::Recent));
        held.map(|(pool, ..)| self.used(*pool)).sum()
    }

    /// Whether the pools together exceed the budget, without what scripts have reserved.
    pub fn is_overcommitted(&self) -> bool {
        self.held_bytes() > self.limits.total.load(Relaxed)
    }

    /// What the caches use.
    pub fn cache_bytes(&self) -> u64 {
        self.used(Pool::Caches)
    }

    /// What the recent records of streams use.
    pub fn recent_bytes(&self) -> u64 {
        self.used(Pool::Recent)
    }

    /// What the replicas are charged.
    pub fn replica_bytes(&self) -> u64 {
        self.used(Pool::Replicas)
    }

    /// Each pool's size and limit.
    pub fn describe(&self) -> Vec<proto::MemoryPool> {
        let describe = |(pool, name, _): (Pool, &str, u64)| proto::MemoryPool {
            name: name.into(),
            used_bytes: self.used(pool),
            limit_bytes: self.limit(pool),
        };
        POOLS.map(describe).into()
    }
}

fn is_worth_recording(recorded: u64, bytes: u64) -> bool {
    recorded != bytes && (bytes == 0 || recorded.abs_diff(bytes) >= RECORDED_BYTES.max(recorded / RECORDED_PART))
}

/// What one holder has in the pools, until it is dropped.
#[derive(Default)]
pub struct Footprint(Option<Box<(Arc<Registry>, Usage)>>);

impl Footprint {
    fn recorded(&self) -> &Usage {
        self.0.as_ref().map_or(&ByPool([0; POOLS.len()]), |held| &held.1)
    }

    pub fn set(&mut self, registry: &Arc<Registry>, pool: Pool, bytes: u64) {
        let recorded = self.recorded()[pool];
        if is_worth_recording(recorded, bytes) {
            self.0.get_or_insert_with(|| Box::new((registry.clone(), Usage::default()))).1[pool] = bytes;
            registry.used[pool].fetch_add(bytes.wrapping_sub(recorded), Relaxed);
        }
    }

    pub fn set_all(&mut self, registry: &Arc<Registry>, usage: &Usage) {
        if self.recorded().0.iter().zip(&usage.0).any(|(recorded, bytes)| is_worth_recording(*recorded, *bytes)) {
            POOLS.iter().for_each(|(pool, ..)| self.set(registry, *pool, usage[*pool]));
        }
    }
}

impl Drop for Footprint {
    fn drop(&mut self) {
        if let Some(registry) = self.0.as_ref().map(|held| held.0.clone()) {
            self.set_all(&registry, &Usage::default());
        }
    }
}

/// One connection's part of [`Pool::Monitoring`], until it is dropped. Most are too small for a [`Footprint`].
#[derive(Default)]
pub struct MonitoringCharge(Option<(Arc<Registry>, u64)>);

impl MonitoringCharge {
    pub fn set(&mut self, registry: &Arc<Registry>, bytes: usize) {
        let (registry, recorded) = self.0.get_or_insert_with(|| (registry.clone(), 0));
        let change = (bytes as u64).wrapping_sub(std::mem::replace(recorded, bytes as u64));
        if change != 0 {
            registry.used[Pool::Monitoring].fetch_add(change, Relaxed);
        }
    }
}

impl Drop for MonitoringCharge {
    fn drop(&mut self) {
        if let Some((registry, bytes)) = &self.0 {
            registry.used[Pool::Monitoring].fetch_sub(*bytes, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_leaves_memory_for_each_shard() {
        let [few, many] = [2, 64].map(|shards| {
            let pools = MemoryPools::default();
            pools.divide(1 << 30, 0, shards);
            pools.unused_bytes()
        });
        assert_eq!(few - many, 62 * SHARD_BYTES);
    }

    #[test]
    fn recent_records_give_way_to_other_pools_and_processes() {
        let pools = MemoryPools::default();
        let mut held = Footprint::default();
        let limit = |pool| {
            pools.divide(1 << 30, 300 << 20, 2);
            pools.limit(pool)
        };
        assert_eq!(limit(Pool::Recent), 0);
        let for_publishes = limit(Pool::Publishes);
        pools.set_free(1 << 40);
        let when_idle = limit(Pool::Recent);
        assert_eq!(when_idle, pools.unused_bytes() / 2);
        held.set(&pools, Pool::Recent, when_idle);
        assert_eq!([Pool::Recent, Pool::Publishes].map(limit), [when_idle, for_publishes]);
        assert_eq!(pools.unallocated_bytes(), pools.unused_bytes() - when_idle);
        held.set(&pools, Pool::Caches, 200 << 20);
        assert_eq!(limit(Pool::Recent), when_idle - (100 << 20));
        pools.set_free(0);
        assert_eq!(limit(Pool::Recent), when_idle / 2);
    }

    #[test]
    fn greedy_pools_keep_their_floors_and_fit_the_budget() {
        let pools = MemoryPools::default();
        let mut held = Footprint::default();
        let greedy = POOLS
            .into_iter()
            .map(|(pool, ..)| pool)
            .filter(|pool| !matches!(pool, Pool::Scripts | Pool::Recent | Pool::Replicas));
        pools.divide(1 << 30, 300 << 20, 2);
        held.set(&pools, Pool::Replicas, pools.limit(Pool::Replicas));
        for pool in greedy.cycle().take(100) {
            pools.divide(1 << 30, 300 << 20, 2);
            assert!(pools.limit(pool) >= pools.floor(pool));
            held.set(&pools, pool, 0);
            held.set(&pools, pool, pools.limit(pool).saturating_sub(LIMIT_UNIT_BYTES));
            assert!(!pools.is_overcommitted());
        }
        assert!(pools.unused_bytes() < 32 << 20);
        drop(held);
        assert!(pools.describe().iter().all(|pool| pool.used_bytes == 0));
    }
}
