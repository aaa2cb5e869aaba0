//! The choices that a seed makes before the run: the node, its limits, the topics, latencies and fault rates.

use std::collections::BTreeMap;

use lockgate_engine::limits::Limits;
use lockgate_engine::{AccessSettings, JournalSettings, NodeConfig, ResumeKey, ScrubSettings, Sharing};
use lockgate_storage::journal::BLOCK_BYTES;
use lockgate_wire::{NodeId, Uid};

use super::conditions::{CONDITIONS, Condition};
use super::link::LinkSpeed;
use crate::disk::DiskSpeed;
use crate::history::TopicFacts;
use crate::oracle::{TopicPlan, admin_key};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

/// The duration of the chaos stage.
pub(super) const CHAOS_DURATION: Time = 60 * SECOND;
/// The maximum number of shards in most seeds.
pub(super) const SHARDS_MAX: u64 = 4;
/// The frame limit's headroom above a delivery.
const FRAME_HEADROOM_BYTES: u32 = 128 << 10;
/// A retention time that is longer than any run, but shorter than a wall-clock jump.
const RETENTION_MS: i64 = 3_600_000;
/// The headroom that the journal and frame limits need above a batch.
const BATCH_HEADROOM_BYTES: u32 = 64 << 10;

/// The parameters that a seed fixes.
pub(super) struct Plan {
    pub(super) node: NodeConfig,
    pub(super) topics: Vec<TopicPlan>,
    pub(super) disk: DiskSpeed,
    /// One speed for all connections; `None` draws one per connection.
    pub(super) link: Option<LinkSpeed>,
    pub(super) faults: Faults,
    /// The mean processing time of a shard's round.
    pub(super) round: Time,
    /// The usual maximum latency of a mesh frame.
    pub(super) mesh: Time,
}

/// Fault rates.
#[derive(Clone, Debug)]
pub(super) struct Faults {
    /// Mean time between node faults; `None` disables them.
    pub(super) node_every: Option<Time>,
    /// The share of crashes that are power losses.
    pub(super) power_per_mille: u64,
    /// The share of node faults that are graceful shutdowns.
    pub(super) stop_per_mille: u64,
    /// The share that fail one write.
    pub(super) write_error_per_mille: u64,
    /// The share that fail one sync, in the running process or in the next start.
    pub(super) sync_error_per_mille: u64,
    /// Mean time between the starts of each condition. A condition without an entry never occurs.
    pub(super) conditions_every: BTreeMap<Condition, Time>,
    /// The share of starts that crash during recovery.
    pub(super) cut_recovery_per_mille: u64,
    /// The share of starts that draw a new shard count.
    pub(super) reshard_per_mille: u64,
    /// The share of starts before which copies of the disk are corrupted.
    pub(super) rot_per_mille: u64,
    /// Mean time between connection faults.
    pub(super) network_every: Option<Time>,
    /// The share of processes that crash after a number of steps instead of at a time.
    pub(super) by_steps_per_mille: u64,
}

/// Whether journal files are allocated on demand. Otherwise a journal starts in its steady state, which short runs
/// would reach less often.
pub(crate) fn allocates_on_demand(seed: u64) -> bool {
    Rng::new(seed ^ 0x6465_6d61_6e64).per_mille(700)
}

/// When journal files are shared, and whether bulk publishes are paced.
pub(crate) fn draw_scheduling(seed: u64) -> (Sharing, bool) {
    let mut rng = Rng::new(seed ^ 0x7368_6172_6564);
    (*rng.pick(&[Sharing::Always, Sharing::Always, Sharing::Auto, Sharing::Never]), rng.coin())
}

impl Plan {
    pub(super) fn draw(seed: u64, rng: &mut Rng) -> Self {
        let max_write_bytes = *rng.pick(&[72 << 10, 96 << 10, 128 << 10]);
        let file_bytes = u64::from(max_write_bytes) + BLOCK_BYTES as u64 * rng.magnitude(1..=32);
        let max_batch_bytes = (max_write_bytes - BATCH_HEADROOM_BYTES).min(64 << 10);
        let mut cluster = [0; 16];
        cluster[..8].copy_from_slice(&seed.to_le_bytes());
        cluster[8..].copy_from_slice(&rng.draw().to_le_bytes());
        let (sharing, is_paced) = draw_scheduling(seed);
        let node = NodeConfig {
            node: NodeId(1),
            cluster: Uid(cluster),
            shards: crate::shard_moves::shard_count(seed, rng.within(1..=SHARDS_MAX) as u16),
            journals: 0,
            incarnation: 0,
            boot: 0,
            journal: JournalSettings {
                file_bytes,
                max_write_bytes,
                max_bytes: draw_max_bytes(file_bytes, rng),
                external_min_bytes: draw_external_min_bytes(rng),
                allocates_on_demand: allocates_on_demand(seed),
                sharing,
                is_paced,
            },
            scrub: draw_scrub(rng),
            limits: with_pace(seed, Limits { seal_after_ms: rng.magnitude(100..=30_000), ..draw_limits(rng) }),
            resume_key: ResumeKey::new([7; ResumeKey::BYTES]),
            access: AccessSettings {
                is_exposed: rng.coin(),
                admin_key: Some(admin_key()),
                ..AccessSettings::default()
            },
            peers: None,
            version: "sim".to_owned(),
            log_level: "info",
            pre_drain_ms: 0,
            origins: Default::default(),
        };
        let topics = (0..rng.within(2..=4)).map(|number| draw_topic(number, max_batch_bytes, rng)).collect();
        Self {
            node,
            topics,
            disk: DiskSpeed::draw(rng),
            link: rng.coin().then(|| LinkSpeed::draw(rng)),
            faults: Faults::draw(rng),
            round: rng.magnitude(1_000..=MS / 2),
            mesh: rng.magnitude(1_000..=2 * MS),
        }
    }
}

impl Faults {
    fn draw(rng: &mut Rng) -> Self {
        let conditions_every = CONDITIONS
            .into_iter()
            .filter_map(|condition| Some((condition, (*rng.pick(&[None, None, Some(20), Some(8)]))? * SECOND)))
            .collect();
        Self {
            conditions_every,
            node_every: *rng.pick(&[None, Some(30 * SECOND), Some(15 * SECOND), Some(8 * SECOND), Some(2 * SECOND)]),
            power_per_mille: *rng.pick(&[0, 200, 500, 900]),
            stop_per_mille: *rng.pick(&[0, 50, 200]),
            write_error_per_mille: *rng.pick(&[0, 0, 50, 200]),
            sync_error_per_mille: *rng.pick(&[0, 0, 100, 400]),
            cut_recovery_per_mille: *rng.pick(&[0, 100, 400]),
            network_every: *rng.pick(&[None, Some(10 * SECOND), Some(2 * SECOND), Some(SECOND / 2)]),
            by_steps_per_mille: *rng.pick(&[0, 200, 600]),
            reshard_per_mille: *rng.pick(&[0, 0, 100, 500]),
            rot_per_mille: *rng.pick(&[0, 0, 100, 300]),
        }
    }
}

/// Usually so small that the journals are constantly at their limit.
fn draw_max_bytes(file_bytes: u64, rng: &mut Rng) -> u64 {
    if rng.per_mille(200) { JournalSettings::default().max_bytes } else { file_bytes * *rng.pick(&[4, 4, 4, 5, 6, 8]) }
}

/// Usually so small that a good part of the writes counts as bulk.
fn draw_external_min_bytes(rng: &mut Rng) -> u64 {
    if rng.per_mille(250) { JournalSettings::default().external_min_bytes } else { rng.magnitude(200..=40_000) }
}

/// Usually fast enough for several passes per run, and sometimes slower.
fn draw_scrub(rng: &mut Rng) -> ScrubSettings {
    if rng.per_mille(200) {
        return ScrubSettings::default();
    }
    ScrubSettings { bytes_per_second: rng.magnitude(64 << 10..=64 << 20), every_ms: rng.magnitude(10..=10_000) }
}

/// Often the defaults.
fn draw_limits(rng: &mut Rng) -> Limits {
    if rng.coin() { Limits::default() } else { draw_small_limits(rng) }
}

/// Brings quiet checkpoints and runs of delayed messages within the reach of a simulation.
pub(crate) fn with_pace(seed: u64, limits: Limits) -> Limits {
    let delayed_run_min = if seed % 4 == 3 { limits.delayed_run_min } else { 1 + seed % 4 };
    Limits { quiet_period_ms: limits.seal_after_ms / 3, delayed_run_min, ..limits }
}

/// Limits so small that they are reached constantly.
pub(crate) fn draw_small_limits(rng: &mut Rng) -> Limits {
    let mut limits = Limits {
        unanswered_requests: rng.magnitude(2..=50) as u32,
        unanswered_bytes: rng.magnitude(100_000..=2_000_000),
        publish_bytes_per_shard: rng.magnitude(200_000..=1_000_000),
        mesh_requests: rng.magnitude(2..=64) as u32,
        reconnect_grace_ms: *rng.pick(&[0, 200, 5_000]),
        dormant_bytes_per_shard: rng.magnitude(300..=3_000),
        tail_bytes_per_shard: rng.magnitude(1_000..=4_000_000),
        unflushed_bytes_per_partition: rng.magnitude(2 << 20..=8 << 20),
        delivery_bytes: rng.magnitude(1_000..=1 << 20) as u32,
        ..Limits::default()
    };
    limits.recent_records = Some(limits.tail_bytes_per_shard.is_multiple_of(3));
    // Small enough not to mask violations of the bounds that include it, and large enough for every batch and delivery.
    limits.max_frame_bytes =
        (rng.magnitude(192 << 10..=1 << 20) as u32).max(limits.delivery_bytes + FRAME_HEADROOM_BYTES);
    limits
}

fn draw_topic(number: u64, max_batch_bytes: u32, rng: &mut Rng) -> TopicPlan {
    let mut settings = BTreeMap::from([("max_batch_bytes".to_owned(), max_batch_bytes.to_string())]);
    let interval = rng.per_mille(300).then(|| rng.magnitude(1..=3000) * MS);
    if let Some(interval) = interval {
        settings.insert("fsync".to_owned(), format!("interval({}ms)", interval / MS));
    }
    let trims = rng.per_mille(200);
    let purged = trims && rng.coin();
    let retention_ms = (!trims && rng.per_mille(200)).then_some(RETENTION_MS);
    if retention_ms.is_some() {
        settings.insert("retention_ms".to_owned(), format!("{RETENTION_MS}ms"));
    }
    if trims && !purged {
        settings.insert("retention_bytes".to_owned(), "1MiB".to_owned());
    }
    if rng.per_mille(700) {
        settings.insert("segment_bytes".to_owned(), "1MiB".to_owned());
    }
    let append_time = rng.per_mille(200);
    if append_time {
        settings.insert("timestamps".to_owned(), "append".to_owned());
    }
    let (partitions, trims) = (rng.within(1..=4) as u32, trims || retention_ms.is_some());
    TopicPlan {
        name: format!("steady-{number}"),
        facts: TopicFacts {
            partitions,
            interval,
            trims,
            retention_ms,
            purged,
            expires_per_replica: false,
            is_tiered: false,
        },
        settings,
        max_batch_bytes,
        append_time,
    }
}
