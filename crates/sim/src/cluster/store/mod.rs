//! The object store that the nodes share in a third of the clusters, which then create points, collect garbage and tier
//! some streams. All its choices come from one random stream of its own.

mod points;
mod requests;
mod sites;

use std::collections::BTreeSet;

use lockgate_backup::store::MemoryStore;
use lockgate_engine::BackupSettings;

use super::elastic::Scenario;
use super::paths::draw_periods;
use super::plan::Plan;
use super::{Cluster, SimEvent};
use crate::history::ClientNo;
use crate::invariants::backups_resume::Completions;
use crate::invariants::points_refer_to_stored_objects::References;
use crate::oracle::restorer;
use crate::reduction::Source;
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};
pub(super) use requests::{Arrival, StoreFault};

/// Selects the random stream. With the share, it keeps the store out of the regression seeds that predate it.
const STREAM: u64 = 0x7374_6f0c_169e_4200;
const STORE_PER_MILLE: u64 = 330;
/// Lower seeds have no store, because the tests rely on the faults that they contain.
const FIRST_SEED: u64 = 21;
/// The share of the streams that are tiered.
const TIERED_PER_MILLE: u64 = 600;

/// The store, and the state of its invariants.
pub(super) struct Store {
    objects: MemoryStore,
    rng: Rng,
    /// The usual maximum latency in each direction.
    latency: Time,
    /// The latest fault, and its end.
    fault: Option<(StoreFault, Time)>,
    references: References,
    location: sites::Location,
    /// The objects of records that have been decoded.
    decoded: BTreeSet<String>,
    completions: Completions,
    /// Every clock jump so far, as (node, milliseconds ahead).
    clock_jumps: BTreeSet<(usize, i64)>,
}

impl Store {
    /// If the seed has a store, also configures the plan's nodes and topics for it.
    pub(super) fn draw(seed: u64, plan: &mut Plan) -> Option<Self> {
        let mut rng = Rng::new(seed ^ STREAM);
        if !rng.per_mille(STORE_PER_MILLE) || seed < FIRST_SEED {
            return None;
        }
        // Every few objects cost a Raft commit, so a spike's data would need minutes in small ones.
        let object_kib = rng.magnitude(if plan.spikes.is_some() { 32..=128 } else { 2..=16 });
        let settings = BackupSettings {
            has_store: true,
            interval_ms: rng.within(1_000..=3_000),
            retention_ms: rng.within(10_000..=20_000),
            object_bytes: (object_kib << 10) as usize,
            page_extents: rng.within(3..=4) as usize,
            pack_members: Some(1 + object_kib as usize % 2),
            ..BackupSettings::default()
        };
        plan.nodes.iter_mut().for_each(|node| node.limits.backup = settings);
        for topic in &mut plan.topics {
            if rng.per_mille(TIERED_PER_MILLE) {
                topic.facts.is_tiered = true;
                let seconds = rng.within(1..=3);
                topic.settings.insert("local_retention_ms".to_owned(), format!("{seconds}s"));
                topic.settings.extend((seconds == 3).then(|| ("local_retention_bytes".to_owned(), "1MiB".to_owned())));
                topic.settings.insert("segment_ms".to_owned(), format!("{}s", rng.within(1..=3)));
            }
        }
        Some(Self {
            objects: MemoryStore::default(),
            latency: rng.magnitude(MS / 10..=10 * MS),
            rng,
            fault: None,
            references: References::default(),
            location: sites::Location::default(),
            decoded: BTreeSet::new(),
            completions: Completions::default(),
            clock_jumps: BTreeSet::new(),
        })
    }

    /// Notes how far ahead a node's clock is from now on.
    pub(super) fn clock_jumps(&mut self, node: usize, ahead_ms: i64) {
        self.clock_jumps.insert((node, ahead_ms));
    }
}

impl Cluster {
    /// Schedules the store's faults in the chaos stage, and in half of the clusters a restore.
    pub(super) fn start_store_workload(&mut self) {
        let is_disaster = self.scenario() == Some(Scenario::Disaster);
        let Some(Store { rng, .. }) = &mut self.store else { return };
        self.faults.count("object stores");
        for (at, until) in draw_periods(self.now, self.now + self.plan.chaos, rng) {
            if let Some(fault) = StoreFault::ALL.get(rng.below(5) as usize).copied() {
                self.queue.push(at, SimEvent::StoreFault { fault, until });
            }
        }
        // A recovery of the catalog may undo the restore.
        if rng.coin() && !is_disaster {
            self.faults.count("restore workloads");
            let (at, number) = (self.now + rng.within(3 * SECOND..=self.plan.chaos), self.clients.len() as ClientNo);
            // The first topic has the default replication factor, which the checks of replicas expect of its copy.
            let actor = restorer(number, self.board.topics[0].clone(), rng.fork(), at);
            self.board.is_restore_pending = self.reduction.has(Source::Client(number));
            self.add_client(actor);
        }
    }
}
