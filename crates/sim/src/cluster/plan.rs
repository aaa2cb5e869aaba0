//! What a seed chooses before anything happens: the nodes, the topics, how hostile the world is.

use std::collections::BTreeMap;

use lockgate_engine::{
    AccessSettings, ClusterSecret, Exposure, Features, JournalSettings, Limits, NodeConfig, PeerSettings, ResumeKey,
    ScrubSettings,
};
use lockgate_storage::journal::BLOCK_BYTES;
use lockgate_wire::{HostPort, NodeId, Uid};

use super::elastic::{Elasticity, Scenario};
use super::layout::Layout;
use crate::history::TopicFacts;
use crate::oracle::{TopicPlan, admin_key, full_name, passing_topics};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};
use crate::world::link::LinkSpeed;
use crate::world::{allocates_on_demand, draw_small_limits};

/// Shards of a node at most.
pub(super) const SHARDS_MAX: u64 = 2;
/// Largest batch of a topic.
const MAX_BATCH_BYTES: u32 = 64 << 10;
/// The smallest write of a journal: small batches that share an entry of any node fit it.
const SMALL_WRITE_BYTES: u32 = 384 << 10;

/// What a topic with a retention by age keeps: longer than any run, shorter than the jumps of a wall clock…
const KEEPS_MS: i64 = 3_600_000;
/// …or so little that records go all the time.
const KEEPS_SHORTLY_MS: i64 = 8_000;

/// How long scrubs rest: damage has to be found while a run lasts.
pub(super) const SCRUB_EVERY_MS: u64 = 2_000;

/// Of a thousand clusters, how many know each kind of fault that has a stream of its own.
const STRUCK_PER_MILLE: u64 = 300;
/// What tells those streams apart. The seeds that found something before there were slow ways and shut outs know neither.
const SLOW_WAYS: u64 = 0x6c6f_6e67_7761_7973;
const SHUT_OUTS: u64 = 0x636c_6f73_6564;
const ROLLING: u64 = 0x72_6f6c_6c69_6e67;
/// The same of topics with few replicas, of rushes with their limits, and of topics whose records get the broker's time.
const FEW_REPLICAS: u64 = 0x66_6577;
const RUSHES: u64 = 0x7275_7368_6573;
const APPEND_TIMES: u64 = 0x7374_616d_7073;
const LAYOUTS: u64 = 0x6c61_796f_7574;

/// Everything that a seed fixes.
pub(super) struct Plan {
    pub(super) nodes: Vec<NodeConfig>,
    pub(super) layout: Layout,
    pub(super) elastic: Option<Elasticity>,
    pub(super) evicts_producers: bool,
    pub(super) topics: Vec<TopicPlan>,
    /// With how many replicas some topics are made, by full name; empty: all get as many as they do by themselves.
    pub(super) replicas: BTreeMap<String, u32>,
    /// How fast connections are, drawn for each anew or one for all.
    pub(super) link: Option<LinkSpeed>,
    pub(super) faults: Faults,
    /// How long oracles work while faults strike.
    pub(super) stir: Time,
    /// How long a round of a shard takes, besides what it waits for.
    pub(super) round: Time,
    /// How long a frame of the mesh takes.
    pub(super) mesh: Time,
    /// Streams of faults that came later still; none: this cluster does not know them. Ways between nodes that are slow…
    pub(super) slow_ways: Option<Rng>,
    /// …users of the library that do not get through to a node…
    pub(super) shut_outs: Option<Rng>,
    /// …and a restart of all nodes one after the other, when all has healed.
    pub(super) rolling: Option<Rng>,
    /// The stream of rushes, if there are any: then limits are small. Not where a way between two nodes stays slow, over which what came
    /// in a rush would take minutes.
    pub(super) rushes: Option<Rng>,
}

/// How hostile the world is.
#[derive(Clone, Debug)]
pub(super) struct Faults {
    /// Mean time between faults of nodes; none: they live undisturbed.
    pub(super) node_every: Option<Time>,
    /// Of a thousand of them, how many are losses of power…
    pub(super) power_per_mille: u64,
    /// …how many are orderly stops…
    pub(super) stop_per_mille: u64,
    /// …and how many are nodes or shards that stand still for a while…
    pub(super) freeze_per_mille: u64,
    /// …and how many are syncs that fail once, of the running process or of the next start…
    pub(super) sync_error_per_mille: u64,
    /// …and how many are disks that other people's files fill.
    pub(super) full_disk_per_mille: u64,
    /// A node that is down comes back within this.
    pub(super) down_max: Time,
    /// Mean time between faults of the network.
    pub(super) network_every: Option<Time>,
    /// A node may be cut off from others for so long.
    pub(super) cut_max: Time,
    /// The node whose disk loses some of what it was given. Never more than one: a majority keeps everything.
    pub(super) rots: Option<usize>,
    /// Mean time between bits that turn on that disk while the node runs.
    pub(super) rot_every: Option<Time>,
    /// The node that loses its whole disk once, when, and goes on with an empty one. Not beside one whose disk rots.
    pub(super) loses_disk: Option<(usize, Time)>,
    /// Of a thousand starts of that node, how many find damage.
    pub(super) rot_per_mille: u64,
    /// Of a thousand votes, how many cost the voter its life.
    pub(super) ambush_per_mille: u64,
    /// Of a thousand frames of a copied log or catalog, how many cost one of the two nodes its life.
    pub(super) copy_per_mille: u64,
    /// Mean time between faults of what is around the processes.
    pub(super) site_every: Option<Time>,
    /// Of a thousand of them, how many are losses of power of all nodes at once…
    pub(super) outage_per_mille: u64,
    /// …and how many are disks that are slow for a while. The others are clocks that jump.
    pub(super) slow_disk_per_mille: u64,
    /// Of a thousand starts, how many are with another number of shards, perhaps.
    pub(super) move_per_mille: u64,
}

impl Plan {
    /// `site` and `copies`: for what came later than the rest, so that a seed keeps its nodes, its topics and its other faults.
    pub(super) fn draw(seed: u64, rng: &mut Rng, site: &mut Rng, copies: &mut Rng) -> Self {
        let count = *rng.pick(&[3, 3, 3, 3, 5]);
        let topics = (0..rng.within(1..=2)).map(|number| draw_topic(number, rng, site)).collect();
        let mut nodes: Vec<NodeConfig> = (1..=count).map(|id| draw_node(seed, id, count, rng)).collect();
        // From a stream of their own, for the same reason. In half of the clusters journals are at their bound now and then.
        let mut journals = Rng::new(seed ^ 0x6a6f_7572_6e61_6c73);
        if journals.coin() {
            nodes.iter_mut().for_each(|node| node.journal = draw_small_journal(&mut journals));
        }
        // In three clusters of four, a good part of the writes is staged.
        let mut staging = Rng::new(seed ^ 0x0073_7461_6769_6e67);
        if !staging.per_mille(250) {
            nodes.iter_mut().for_each(|node| node.journal.external_min_bytes = staging.magnitude(100..=10_000));
        }
        nodes.iter_mut().for_each(|node| node.journal.allocates_on_demand = allocates_on_demand(seed));
        let mut plan = Self {
            nodes,
            layout: Layout::default(),
            elastic: Elasticity::draw(seed, count as usize),
            evicts_producers: false,
            topics,
            replicas: BTreeMap::new(),
            link: rng.coin().then(|| LinkSpeed::draw(rng)),
            faults: Faults::draw(count, rng, site, copies),
            stir: rng.within(15 * SECOND..=40 * SECOND),
            round: rng.magnitude(1_000..=MS / 2),
            mesh: rng.magnitude(1_000..=MS),
            slow_ways: draw_stream(seed ^ SLOW_WAYS),
            shut_outs: draw_stream(seed ^ SHUT_OUTS),
            rolling: draw_stream(seed ^ ROLLING),
            rushes: None,
        };
        if plan.slow_ways.is_none() {
            plan.rushes = draw_stream(seed ^ RUSHES);
        }
        if let Some(rng) = &mut plan.rushes {
            let limits = draw_small_limits(rng);
            for node in &mut plan.nodes {
                node.limits = Limits { seal_after_ms: node.limits.seal_after_ms, ..limits.clone() };
            }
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
        let founders = plan.elastic.as_ref().map_or(plan.nodes.len(), |elastic| elastic.founders);
        let loses_disk = plan.faults.loses_disk.map(|(node, _)| node);
        plan.layout = Layout::draw(&mut plan.nodes, founders, loses_disk, &mut Rng::new(seed ^ LAYOUTS));
        if plan.keeps_every_disk() {
            plan.draw_few_replicas(&mut Rng::new(seed ^ FEW_REPLICAS));
            plan.replicas.values_mut().for_each(|replicas| *replicas = (*replicas).min(founders as u32));
        }
        let mut stamps = Rng::new(seed ^ APPEND_TIMES);
        for topic in plan.topics.iter_mut().filter(|_| stamps.per_mille(STRUCK_PER_MILLE)) {
            topic.append_time = true;
            topic.settings.insert("timestamps".to_owned(), "append".to_owned());
        }
        plan
    }

    /// Whether no disk loses anything.
    pub(super) fn keeps_every_disk(&self) -> bool {
        match &self.elastic {
            Some(elastic) => elastic.scenario.keeps_every_disk(),
            None => self.faults.rots.is_none() && self.faults.loses_disk.is_none(),
        }
    }

    /// One more topic, which has one replica or two, and how many those get that come and go. Not where a disk loses something: what nobody
    /// else has, or no majority, is not taken in anew, and its partition waits for an operator.
    fn draw_few_replicas(&mut self, rng: &mut Rng) {
        let mut site = rng.fork();
        let topic = draw_topic(self.topics.len() as u64, rng, &mut site);
        // All that is published to two replicas has to get from one node to the other, and a slow way stays slow.
        let replicas = if self.slow_ways.is_some() { 1 } else { rng.within(1..=2) as u32 };
        self.replicas.insert(full_name(&topic.name), replicas);
        self.replicas.extend(passing_topics().map(|name| (name, rng.below(3) as u32)));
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
            ambush_per_mille: *rng.pick(&[0, 0, 50, 200]),
            copy_per_mille: *copies.pick(&[0, 0, 0, 100]),
            rot_every: *copies.pick(&[None, None, Some(8 * SECOND)]),
            site_every: *site.pick(&[None, Some(10 * SECOND), Some(4 * SECOND)]),
            outage_per_mille: *site.pick(&[0, 100, 300]),
            slow_disk_per_mille: *site.pick(&[0, 300, 600]),
            move_per_mille: *site.pick(&[0, 0, 200, 500]),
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

/// The stream of a kind of fault that only some clusters know.
fn draw_stream(seed: u64) -> Option<Rng> {
    let mut rng = Rng::new(seed);
    rng.per_mille(STRUCK_PER_MILLE).then_some(rng)
}

fn draw_node(seed: u64, id: u32, nodes: u32, rng: &mut Rng) -> NodeConfig {
    let mut cluster = [1; 16];
    cluster[..8].copy_from_slice(&seed.to_le_bytes());
    // Small files are full while a run lasts, and a full disk has no room for the next one. Small batches that share an entry fit
    // a write of every node, as they do with all settings that a server takes.
    let (file_bytes, max_write_bytes) = *rng.pick(&[(4 << 20, 2 << 20), (512 << 10, SMALL_WRITE_BYTES)]);
    let address = |id| (NodeId(id), HostPort { host: format!("n{id}"), port: 7401 });
    NodeConfig {
        node: NodeId(id),
        cluster: Uid(cluster),
        shards: rng.within(1..=SHARDS_MAX) as u16,
        journals: 0,
        incarnation: 0,
        boot: 0,
        journal: JournalSettings { file_bytes, max_write_bytes, ..JournalSettings::default() },
        scrub: ScrubSettings { bytes_per_second: 64 << 20, every_ms: SCRUB_EVERY_MS },
        limits: Limits { seal_after_ms: rng.magnitude(100..=30_000), ..Limits::default() },
        resume_key: ResumeKey::new([id as u8; ResumeKey::BYTES]),
        access: AccessSettings { is_exposed: false, admin_key: Some(admin_key()) },
        peers: Some(PeerSettings {
            member: Default::default(),
            nodes: (1..=nodes).map(address).collect(),
            secret: ClusterSecret([9; 32]).into(),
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
    // Where somebody purges nothing else takes records away, and most topics keep everything.
    let (keeps_ms, is_bounded) = match site.below(8) {
        _ if purged => (None, false),
        0 => (Some(KEEPS_MS), false),
        1 => (Some(KEEPS_SHORTLY_MS), false),
        2 => (None, true),
        _ => (None, false),
    };
    if let Some(keeps_ms) = keeps_ms {
        settings.insert("retention_ms".to_owned(), format!("{keeps_ms}ms"));
    }
    if is_bounded {
        settings.insert("retention_bytes".to_owned(), "1MiB".to_owned());
    }
    let expires_apart = keeps_ms.is_some() || is_bounded;
    TopicPlan {
        name: format!("steady-{number}"),
        facts: TopicFacts {
            partitions,
            interval: None,
            trims: purged || expires_apart,
            keeps_ms,
            purged,
            expires_apart,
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
    fn topics_have_fewer_than_three_replicas_where_every_disk_keeps_what_it_has_and_nowhere_else() {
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
    fn a_rush_meets_small_limits_on_every_node_and_no_way_that_stays_slow() {
        let rushed: Vec<Plan> = (0..200).map(plan).filter(|plan| plan.rushes.is_some()).collect();
        assert!((20..100).contains(&rushed.len()), "{} of 200 clusters know rushes", rushed.len());
        for plan in rushed {
            let usual = Limits::default();
            let is_small = |node: &NodeConfig| node.limits.unanswered_requests < usual.unanswered_requests;
            assert!(plan.nodes.iter().all(is_small) && plan.slow_ways.is_none());
        }
    }
}
