//! The choices that a seed makes before the run: nodes, topics and fault rates.

use std::collections::BTreeMap;

use lockgate_engine::{
    AccessSettings, ClusterSecret, Exposure, Features, JournalSettings, Limits, NodeConfig, PeerSettings, ResumeKey,
    ScrubSettings, WorkLimits,
};
use lockgate_storage::journal::BLOCK_BYTES;
use lockgate_wire::{HostPort, NodeId, Uid};

use super::elastic::{Elasticity, Scenario};
use super::layout::Layout;
use crate::history::TopicFacts;
use crate::oracle::{TopicPlan, admin_key, full_name, transient_topics};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};
use crate::world::link::LinkSpeed;
use crate::world::{allocates_on_demand, draw_scheduling, draw_small_limits, with_pace};

/// A wait that ends within a node's downtime, and within the time to heal.
const SHORT_DOUBT_WAIT_MS: u64 = 3_000;
/// The maximum number of shards of most nodes.
pub(super) const SHARDS_MAX: u64 = 2;
/// The `max_batch_bytes` of every topic.
const MAX_BATCH_BYTES: u32 = 64 << 10;
/// The smallest journal write limit. An entry of coalesced small batches from any node fits into it.
const SMALL_WRITE_BYTES: u32 = 384 << 10;

/// A long retention time: longer than any run, but shorter than a wall-clock jump.
const RETENTION_MS: i64 = 3_600_000;
/// A short retention time, so that records expire continuously.
const SHORT_RETENTION_MS: i64 = 8_000;

/// The pause between scrubs, short enough to find damage during a run.
pub(super) const SCRUB_EVERY_MS: u64 = 2_000;

/// The share of clusters that get each optional fault kind, which has its own random stream.
const OPTIONAL_FAULT_PER_MILLE: u64 = 300;
const LASTING_PER_MILLE: u64 = 600;
/// Selectors of those streams. The values keep slow paths and client blocks out of the regression seeds that predate
/// them.
const SLOW_PATHS: u64 = 0x6c6f_6e67_7761_7973;
const CLIENT_BLOCKS: u64 = 0x636c_6f73_6564;
const ROLLING: u64 = 0x72_6f6c_6c69_6e67;
/// Likewise for topics with few replicas, load spikes with their limits, and topics with append timestamps.
const FEW_REPLICAS: u64 = 0x66_6577;
const SPIKES: u64 = 0x7275_7368_6573;
const APPEND_TIMES: u64 = 0x7374_616d_7073;
const WORKERS: u64 = 0x77_6f72_6b65_7273;
const LASTING: u64 = 0x6c_6173_7469_6e67;
const LAYOUTS: u64 = 0x6c61_796f_7574;
const ZONES: u64 = 0x7a_6f6e_6573;

/// The parameters that a seed fixes.
pub(super) struct Plan {
    pub(super) nodes: Vec<NodeConfig>,
    pub(super) layout: Layout,
    pub(super) elastic: Option<Elasticity>,
    pub(super) evicts_producers: bool,
    pub(super) topics: Vec<TopicPlan>,
    /// Explicit replication factors by full topic name. If it is empty, all topics use the default.
    pub(super) replicas: BTreeMap<String, u32>,
    /// One speed for all connections; `None` draws one per connection.
    pub(super) link: Option<LinkSpeed>,
    pub(super) faults: Faults,
    /// The duration of the chaos stage.
    pub(super) chaos: Time,
    /// The mean processing time of a shard's round.
    pub(super) round: Time,
    /// The usual maximum latency of a mesh frame.
    pub(super) mesh: Time,
    /// The random stream of slow paths between nodes. Like the next two, `None` disables the fault for this cluster.
    pub(super) slow_paths: Option<Rng>,
    /// The stream of blocks between a library client and one node.
    pub(super) client_blocks: Option<Rng>,
    /// The stream of the rolling restart after healing.
    pub(super) rolling: Option<Rng>,
    /// The stream of the lasting fault after healing, for most of the other clusters.
    pub(super) lasting: Option<Rng>,
    /// The stream of the library workers in the chaos stage.
    pub(super) workers: Option<Rng>,
    /// The stream of load spikes, which also selects small limits. Disabled together with slow paths, because one of
    /// those stays slow and would need minutes for a spike's data.
    pub(super) spikes: Option<Rng>,
}

/// Fault rates.
#[derive(Clone, Debug)]
pub(super) struct Faults {
    /// Mean time between node faults; `None` disables them.
    pub(super) node_every: Option<Time>,
    /// The share of node faults that are power losses.
    pub(super) power_per_mille: u64,
    /// The share that are graceful shutdowns.
    pub(super) stop_per_mille: u64,
    /// The share that stall a node or a shard.
    pub(super) freeze_per_mille: u64,
    /// The share that fail one sync, in the running process or in the next start.
    pub(super) sync_error_per_mille: u64,
    /// The share that fill the disk with foreign files.
    pub(super) full_disk_per_mille: u64,
    /// The longest downtime of a node.
    pub(super) down_max: Time,
    /// Mean time between network faults.
    pub(super) network_every: Option<Time>,
    /// The longest network partition.
    pub(super) cut_max: Time,
    /// The node whose disk gets corrupted. There is at most one, so that a majority keeps all data.
    pub(super) rots: Option<usize>,
    /// Mean time between bit flips on that disk while the node is running.
    pub(super) rot_every: Option<Time>,
    /// The node that loses its whole disk once and continues with an empty one, and when. Never combined with `rots`.
    pub(super) loses_disk: Option<(usize, Time)>,
    /// The share of the `rots` node's starts that find damage.
    pub(super) rot_per_mille: u64,
    /// The share of votes after which the voter crashes.
    pub(super) voter_crash_per_mille: u64,
    /// The share of snapshot transfer frames, of a log or the catalog, after which the sender or receiver crashes.
    pub(super) transfer_crash_per_mille: u64,
    /// Mean time between infrastructure faults.
    pub(super) site_every: Option<Time>,
    /// The share of those that cut the power of all nodes at once.
    pub(super) outage_per_mille: u64,
    /// The share that slow a disk down for a while. The rest are clock jumps.
    pub(super) slow_disk_per_mille: u64,
    /// The share of starts that draw a new shard count.
    pub(super) reshard_per_mille: u64,
}

impl Plan {
    /// `site` and `copies` are separate streams for features added later, so that a seed keeps its nodes, topics and
    /// other faults.
    pub(super) fn draw(seed: u64, rng: &mut Rng, site: &mut Rng, copies: &mut Rng) -> Self {
        let count = *rng.pick(&[3, 3, 3, 3, 5]);
        let topics = (0..rng.within(1..=2)).map(|number| draw_topic(number, rng, site)).collect();
        let mut nodes: Vec<NodeConfig> = (1..=count).map(|id| draw_node(seed, id, count, rng)).collect();
        // A separate stream, for the same reason. In half of the clusters, journals sometimes reach their size limit.
        let mut journals = Rng::new(seed ^ 0x6a6f_7572_6e61_6c73);
        if journals.coin() {
            nodes.iter_mut().for_each(|node| node.journal = draw_small_journal(&mut journals));
        }
        // In three clusters of four, a good part of the writes counts as bulk.
        let mut staging = Rng::new(seed ^ 0x0073_7461_6769_6e67);
        if !staging.per_mille(250) {
            nodes.iter_mut().for_each(|node| node.journal.external_min_bytes = staging.magnitude(100..=10_000));
        }
        nodes.iter_mut().for_each(|node| node.journal.allocates_on_demand = allocates_on_demand(seed));
        nodes.iter_mut().for_each(|node| (node.journal.sharing, node.journal.is_paced) = draw_scheduling(seed));
        // Half of the clusters have zones, whose followers serve the clients and the gateways there.
        let zones = *Rng::new(seed ^ ZONES).pick(&[0, 0, 2, 3]);
        for (index, peers) in nodes.iter_mut().filter_map(|node| node.peers.as_mut()).enumerate() {
            peers.zone = index.checked_rem(zones).map(|zone| format!("zone-{zone}")).unwrap_or_default();
        }
        let mut plan = Self {
            nodes,
            layout: Layout::default(),
            elastic: Elasticity::draw(seed, count as usize),
            evicts_producers: false,
            topics,
            replicas: BTreeMap::new(),
            link: rng.coin().then(|| LinkSpeed::draw(rng)),
            faults: Faults::draw(count, rng, site, copies),
            chaos: rng.within(15 * SECOND..=40 * SECOND),
            round: rng.magnitude(1_000..=MS / 2),
            mesh: rng.magnitude(1_000..=MS),
            slow_paths: draw_stream(seed ^ SLOW_PATHS),
            client_blocks: draw_stream(seed ^ CLIENT_BLOCKS),
            rolling: draw_stream(seed ^ ROLLING),
            lasting: None,
            workers: draw_stream(seed ^ WORKERS),
            spikes: None,
        };
        let mut lasting = Rng::new(seed ^ LASTING);
        plan.lasting = (plan.rolling.is_none() && lasting.per_mille(LASTING_PER_MILLE)).then_some(lasting);
        if plan.slow_paths.is_none() {
            plan.spikes = draw_stream(seed ^ SPIKES);
        }
        if let Some(rng) = &mut plan.spikes {
            let limits = draw_small_limits(rng);
            for node in &mut plan.nodes {
                node.limits = with_pace(seed, Limits { seal_after_ms: node.limits.seal_after_ms, ..limits.clone() });
            }
        }
        // Every script and operation on elements goes to a worker thread, and most writes span entries.
        if seed % 3 == 1 {
            let work =
                WorkLimits { inline_us: seed / 3 % 2, part_bytes: 16 << (seed / 6 % 3), ..WorkLimits::default() };
            plan.nodes.iter_mut().for_each(|node| node.limits.work = work);
        }
        // A rolling restart must fail no write, and a resend after an eviction has an unknown outcome.
        if plan.rolling.is_none() {
            plan.nodes.iter_mut().for_each(|node| plan.evicts_producers = draw_eviction(seed, &mut node.limits));
        }
        if let Some(elastic) = &mut plan.elastic {
            elastic.extend(&mut plan.nodes, |id, rng| draw_node(seed, id, count, rng));
            if elastic.scenario != Scenario::Damage {
                (plan.faults.rots, plan.faults.loses_disk) = (None, None);
            }
        }
        // Without damage, a doubt comes only from a torn write, so a replica that gives up waiting must lose nothing.
        let loses_node = plan.elastic.as_ref().is_some_and(|elastic| !elastic.scenario.keeps_every_disk());
        if plan.faults.rots.is_none() && (loses_node || plan.faults.loses_disk.is_some() || seed.is_multiple_of(2)) {
            plan.nodes.iter_mut().for_each(|node| node.limits.cluster.doubt_wait_ms = SHORT_DOUBT_WAIT_MS);
        }
        let founders = plan.elastic.as_ref().map_or(plan.nodes.len(), |elastic| elastic.founders);
        let loses_disk = plan.faults.loses_disk.map(|(node, _)| node);
        plan.layout = Layout::draw(&mut plan.nodes, founders, loses_disk, &mut Rng::new(seed ^ LAYOUTS));
        if plan.keeps_every_disk() {
            plan.draw_few_replicas(&mut Rng::new(seed ^ FEW_REPLICAS));
            plan.replicas.values_mut().for_each(|replicas| *replicas = (*replicas).min(founders as u32));
        }
        let mut stamps = Rng::new(seed ^ APPEND_TIMES);
        for topic in plan.topics.iter_mut().filter(|_| stamps.per_mille(OPTIONAL_FAULT_PER_MILLE)) {
            topic.append_time = true;
            topic.settings.insert("timestamps".to_owned(), "append".to_owned());
        }
        plan
    }

    /// Whether no disk loses data.
    pub(super) fn keeps_every_disk(&self) -> bool {
        match &self.elastic {
            Some(elastic) => elastic.scenario.keeps_every_disk(),
            None => self.faults.rots.is_none() && self.faults.loses_disk.is_none(),
        }
    }

    /// Adds a topic with one or two replicas, and draws the replication factors of the transient topics. Only valid if
    /// no disk loses data: without a majority that has the data, the partition would wait for an operator.
    fn draw_few_replicas(&mut self, rng: &mut Rng) {
        let mut site = rng.fork();
        let topic = draw_topic(self.topics.len() as u64, rng, &mut site);
        // With two replicas, every record must cross one path, and a slow path stays slow.
        let replicas = if self.slow_paths.is_some() { 1 } else { rng.within(1..=2) as u32 };
        self.replicas.insert(full_name(&topic.name), replicas);
        self.replicas.extend(transient_topics().map(|name| (name, rng.below(3) as u32)));
        self.topics.push(topic);
    }
}

impl Faults {
    fn draw(nodes: u32, rng: &mut Rng, site: &mut Rng, copies: &mut Rng) -> Self {
        let (victim, lost_at) = (rng.below(u64::from(nodes)) as usize, rng.within(SECOND..=20 * SECOND));
        let (rots, loses_disk) =
            *rng.pick(&[(None, None), (Some(victim), None), (Some(victim), None), (None, Some((victim, lost_at)))]);
        Self {
            node_every: *rng.pick(&[None, Some(10 * SECOND), Some(5 * SECOND), Some(2 * SECOND)]),
            power_per_mille: *rng.pick(&[0, 200, 500]),
            stop_per_mille: *rng.pick(&[0, 200, 500]),
            freeze_per_mille: *rng.pick(&[0, 200, 400]),
            sync_error_per_mille: *rng.pick(&[0, 200, 400]),
            full_disk_per_mille: *rng.pick(&[0, 200, 400]),
            down_max: *rng.pick(&[SECOND, 5 * SECOND, 15 * SECOND]),
            network_every: *rng.pick(&[None, Some(5 * SECOND), Some(2 * SECOND), Some(SECOND / 2)]),
            cut_max: *rng.pick(&[SECOND, 4 * SECOND, 12 * SECOND]),
            rots,
            loses_disk,
            rot_per_mille: *rng.pick(&[300, 1000]),
            voter_crash_per_mille: *rng.pick(&[0, 0, 50, 200]),
            transfer_crash_per_mille: *copies.pick(&[0, 0, 0, 100]),
            rot_every: *copies.pick(&[None, None, Some(8 * SECOND)]),
            site_every: *site.pick(&[None, Some(10 * SECOND), Some(4 * SECOND)]),
            outage_per_mille: *site.pick(&[0, 100, 300]),
            slow_disk_per_mille: *site.pick(&[0, 300, 600]),
            reshard_per_mille: *site.pick(&[0, 0, 200, 500]),
        }
    }
}

/// In some runs, producers are evicted as soon as they pause. Returns whether this is one.
fn draw_eviction(seed: u64, limits: &mut Limits) -> bool {
    let evicts = Rng::new(seed ^ 0x65_7669_6374).per_mille(150);
    if evicts {
        (limits.producers_headroom_part, limits.evict_producers_after_ms) = (1, 2_000);
    }
    evicts
}

/// The random stream of an optional fault kind, if this cluster has it.
fn draw_stream(seed: u64) -> Option<Rng> {
    let mut rng = Rng::new(seed);
    rng.per_mille(OPTIONAL_FAULT_PER_MILLE).then_some(rng)
}

fn draw_node(seed: u64, id: u32, nodes: u32, rng: &mut Rng) -> NodeConfig {
    let mut cluster = [1; 16];
    cluster[..8].copy_from_slice(&seed.to_le_bytes());
    // Small files fill up during a run, so that a full disk has no space for the next one. An entry of coalesced small
    // batches fits every node's write limit, as it does with all settings that the server accepts.
    let (file_bytes, max_write_bytes) = *rng.pick(&[(4 << 20, 2 << 20), (512 << 10, SMALL_WRITE_BYTES)]);
    let address = |id| (NodeId(id), HostPort { host: format!("n{id}"), port: 7401 });
    NodeConfig {
        node: NodeId(id),
        cluster: Uid(cluster),
        shards: crate::shard_moves::shard_count(seed ^ u64::from(id) << 48, rng.within(1..=SHARDS_MAX) as u16),
        journals: 0,
        incarnation: 0,
        boot: 0,
        journal: JournalSettings { file_bytes, max_write_bytes, ..JournalSettings::default() },
        scrub: ScrubSettings { bytes_per_second: 64 << 20, every_ms: SCRUB_EVERY_MS },
        limits: with_pace(seed, Limits { seal_after_ms: rng.magnitude(100..=30_000), ..Limits::default() }),
        resume_key: ResumeKey::new([id as u8; ResumeKey::BYTES]),
        access: AccessSettings { is_exposed: false, admin_key: Some(admin_key()), ..AccessSettings::default() },
        peers: Some(PeerSettings {
            member: Default::default(),
            nodes: (1..=nodes).map(address).collect(),
            secret: ClusterSecret([9; 32]).into(),
            previous_secret: None,
            disk: Uid([id as u8; 16]),
            starts: Vec::new(),
            listeners: [(String::new(), vec![format!("n{id}:7400")])].into(),
            zone: String::new(),
            features: Features::OWN,
            exposure: Exposure::default(),
        }),
        version: "sim".to_owned(),
        log_level: "info",
        pre_drain_ms: 0,
        origins: BTreeMap::new(),
    }
}

fn draw_small_journal(rng: &mut Rng) -> JournalSettings {
    let file_bytes = u64::from(SMALL_WRITE_BYTES) + BLOCK_BYTES as u64 * rng.magnitude(1..=32);
    let max_bytes = file_bytes * *rng.pick(&[4, 4, 5, 6, 8]);
    JournalSettings { file_bytes, max_write_bytes: SMALL_WRITE_BYTES, max_bytes, ..JournalSettings::default() }
}

fn draw_topic(number: u64, rng: &mut Rng, site: &mut Rng) -> TopicPlan {
    let mut settings = BTreeMap::from([("max_batch_bytes".to_owned(), MAX_BATCH_BYTES.to_string())]);
    if rng.coin() {
        settings.insert("segment_bytes".to_owned(), "1MiB".to_owned());
    }
    let (partitions, purged) = (rng.within(1..=3) as u32, rng.per_mille(300));
    // Purged topics have no retention, and most topics keep all records.
    let (retention_ms, is_bounded) = match site.below(8) {
        _ if purged => (None, false),
        0 => (Some(RETENTION_MS), false),
        1 => (Some(SHORT_RETENTION_MS), false),
        2 => (None, true),
        _ => (None, false),
    };
    if let Some(retention_ms) = retention_ms {
        settings.insert("retention_ms".to_owned(), format!("{retention_ms}ms"));
    }
    if is_bounded {
        settings.insert("retention_bytes".to_owned(), "1MiB".to_owned());
    }
    let expires_per_replica = retention_ms.is_some() || is_bounded;
    TopicPlan {
        name: format!("steady-{number}"),
        facts: TopicFacts {
            partitions,
            interval: None,
            trims: purged || expires_per_replica,
            retention_ms,
            purged,
            expires_per_replica,
            is_tiered: false,
        },
        settings,
        max_batch_bytes: MAX_BATCH_BYTES,
        append_time: false,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn plan(seed: u64) -> Plan {
        Plan::draw(seed, &mut Rng::new(seed), &mut Rng::new(seed + 1), &mut Rng::new(seed + 2))
    }

    #[test]
    fn topics_have_few_replicas_exactly_if_no_disk_loses_data() {
        let mut seen = BTreeSet::new();
        for seed in 0..200 {
            let plan = plan(seed);
            let keeps_all = plan.keeps_every_disk();
            assert!(!keeps_all || (plan.faults.rots.is_none() && plan.faults.loses_disk.is_none()), "seed {seed}");
            assert_eq!(plan.replicas.is_empty(), !keeps_all, "seed {seed}");
            seen.extend(plan.topics.iter().map(|topic| plan.replicas.get(&full_name(&topic.name)).copied()));
        }
        assert_eq!(seen, BTreeSet::from([None, Some(1), Some(2)]));
    }

    #[test]
    fn load_spikes_imply_small_limits_and_no_slow_paths() {
        let with_spikes: Vec<Plan> = (0..200).map(plan).filter(|plan| plan.spikes.is_some()).collect();
        assert!((20..100).contains(&with_spikes.len()), "{} of 200 clusters have load spikes", with_spikes.len());
        for plan in with_spikes {
            let usual = Limits::default();
            let is_small = |node: &NodeConfig| node.limits.unanswered_requests < usual.unanswered_requests;
            assert!(plan.nodes.iter().all(is_small) && plan.slow_paths.is_none());
        }
    }
}
