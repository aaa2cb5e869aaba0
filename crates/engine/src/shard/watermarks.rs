//! Decides, on shard 0, which topics a filling disk stops.
//!
//! Below the first watermark, those are the streams and queues that keep growing. Below the second, or while the
//! [reserve](lockgate_storage::reserve) is in use, all topics.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use lockgate_catalog::defaults::DISK_DEFAULTS;
use lockgate_catalog::{TopicKind, TopicView};
use lockgate_engine_base::api::mesh::VolumeUse;
use lockgate_engine_base::config::limits::NAMED_MAX;
use lockgate_engine_base::runtime::Env;
use lockgate_wire::proto::{DiskShortage, Severity};
use lockgate_wire::{MonoTime, ShardId, TopicId};

/// The default first watermark: this part of the volume, within these bounds.
const FIRST_PART: u64 = 10;
const FIRST_BYTES_MIN: u64 = 256 << 20;
const FIRST_BYTES_MAX: u64 = 8 << 30;
/// On a smaller volume, the journals and the writes in flight exceed the distance between any two watermarks.
const VOLUME_BYTES_MIN: u64 = 3 * FIRST_BYTES_MIN;
const WARNING_PERCENT: u64 = 15;
/// A warning comes this long before the first watermark would be reached.
const WARNING_MS: u64 = 30 * 60_000;
/// Growth is measured over one to two of these.
const WINDOW_MS: u64 = 60_000;
/// The time in which leaders learn of a shortage, and their accepted writes reach the disk.
const REACTION_MS: u64 = 1_000;
/// A topic is stopped once it has grown by this part of the first watermark.
const GROWTH_PART: u64 = 12;
/// A smaller topic is not stopped, unless that part is smaller still.
const SMALL_TOPIC_BYTES: u64 = 32 << 20;

/// The reserve has this much for the records that are not flushed yet…
const RESERVE_BYTES: u64 = 64 << 20;
/// …and this many small journal files for each shard.
const RESERVE_FILES: u64 = 4;
/// It stays below the second watermark, at this part of the volume…
const RESERVE_PART: u64 = 32;
/// …unless that is less than this, or an eighth of the volume.
const RESERVE_BYTES_MIN: u64 = 32 << 20;
/// Acknowledging the smallest messages one by one takes this many times their size in the journal.
const ACKNOWLEDGEMENT_FACTOR: u64 = 256;

#[derive(Clone, Copy)]
struct Topic {
    bytes: u64,
    /// Its lowest size in the previous window and in this one.
    lowest: [u64; 2],
}

impl Topic {
    fn growth(self) -> u64 {
        self.bytes - self.lowest[0].min(self.lowest[1])
    }
}

/// Whether writes fail for this node's full disk. A partition continues while most of its replicas have space.
fn rejects_writes(env: &Env) -> bool {
    let is_stopped = |topic: &TopicView| {
        let mut own = topic.partitions.iter().filter(|assignment| assignment.replica_on(env.node.node).is_some());
        own.any(|assignment| env.disks.refusal(env, topic, assignment).is_some())
    };
    env.view.nodes.len() <= 1 || env.view.topics().any(|topic| is_stopped(topic))
}

/// The volume's free space, the growth of each topic, and the topics that are stopped as a result.
#[derive(Default)]
pub(super) struct Watermarks {
    shards: BTreeMap<ShardId, VolumeUse>,
    topics: BTreeMap<TopicId, Topic>,
    capacity_bytes: u64,
    /// With the reserve.
    free_bytes: u64,
    held_bytes: u64,
    /// The start of the previous window and of this one, each with the free space then.
    windows: Option<[(MonoTime, u64); 2]>,
    is_low: bool,
    is_full: bool,
    stopped: BTreeSet<TopicId>,
    /// The size that the reserve should have.
    pub(super) reserve_bytes: u64,
}

impl Watermarks {
    pub(super) fn shortage(&self) -> DiskShortage {
        DiskShortage { topic_ids: self.stopped.iter().map(|id| id.0).collect(), is_full: self.is_full }
    }

    /// 0: there are no watermarks.
    fn first_bytes(&self, env: &Env) -> u64 {
        match env.node.limits.disk_min_free_bytes {
            0 if env.view.defaults_version < DISK_DEFAULTS || self.capacity_bytes < VOLUME_BYTES_MIN => 0,
            0 => (self.capacity_bytes / FIRST_PART).clamp(FIRST_BYTES_MIN, FIRST_BYTES_MAX),
            bytes => bytes.min(self.capacity_bytes / 2),
        }
    }

    /// The space that this time takes at the recent rate.
    fn projected_bytes(&self, now: MonoTime, ms: u64) -> u64 {
        let Some([(start, free_bytes), _]) = self.windows else { return 0 };
        (free_bytes.saturating_sub(self.free_bytes) / now.ms_since(start).max(REACTION_MS)).saturating_mul(ms)
    }

    /// Returns whether it has decided anew, which it does once all shards have reported.
    pub(super) fn measured(&mut self, env: &Env, shard: ShardId, volume: VolumeUse) -> bool {
        let measured = (volume.capacity_bytes, volume.free_bytes.saturating_add(volume.reserve.held_bytes));
        let is_exhausted = volume.reserve.is_short;
        self.held_bytes = volume.reserve.held_bytes;
        self.shards.insert(shard, volume);
        if self.shards.len() < usize::from(env.node.shards) {
            return false;
        }
        (self.capacity_bytes, self.free_bytes) = measured;
        let checkpoint = self.shards.values().map(|volume| volume.checkpoint_bytes).max().unwrap_or(0);
        self.follow_sizes(env.now.mono);
        self.reserve_bytes = self.wanted_reserve_bytes(env, checkpoint);
        let first = self.first_bytes(env);
        // A checkpoint has to fit below the second watermark, and leave half of that.
        let free = self.free_bytes.saturating_sub(checkpoint.min(self.capacity_bytes / 4).saturating_sub(first / 6));
        let second = first / 3;
        let step = first / GROWTH_PART;
        let margin =
            if self.is_low { first / 3 } else { self.projected_bytes(env.now.mono, REACTION_MS).min(first / 4) };
        self.is_low = is_exhausted || free < first + margin;
        self.is_full = is_exhausted || free < second + if self.is_full { second / 4 } else { 0 };
        // Many topics may share the growth.
        let allowed =
            |id| if is_exhausted || free < first.midpoint(second) || self.stopped.contains(&id) { 0 } else { step };
        let is_stopped = |(id, topic): &(&TopicId, &Topic)| {
            let is_log = env.view.topic(**id).is_some_and(|one| one.kind != TopicKind::Cache && !one.is_system());
            is_log && topic.bytes >= step.min(SMALL_TOPIC_BYTES) && topic.growth() > allowed(**id)
        };
        self.stopped = self.topics.iter().take_while(|_| self.is_low).filter(is_stopped).map(|(id, _)| *id).collect();
        true
    }

    /// A node with little data needs little. Rounding keeps the file's size steady.
    fn wanted_reserve_bytes(&self, env: &Env, checkpoint_bytes: u64) -> u64 {
        let is_users = |id: &TopicId| env.view.topic(*id).is_none_or(|topic| !topic.is_system());
        let stored: u64 = self.topics.iter().filter(|(id, _)| is_users(id)).map(|(_, topic)| topic.bytes).sum();
        let file_bytes = u64::from(env.node.journal.max_write_bytes);
        let for_files = RESERVE_FILES * file_bytes;
        let for_data = match env.view.topics().any(|topic| !topic.is_system()) {
            true => for_files + stored.min(RESERVE_BYTES).next_power_of_two() * ACKNOWLEDGEMENT_FACTOR,
            false => 0,
        };
        let bound = (self.capacity_bytes / RESERVE_PART).max(RESERVE_BYTES_MIN.min(self.capacity_bytes / 8));
        let base = for_data.min(RESERVE_BYTES + u64::from(env.node.shards) * for_files).min(bound);
        (base + checkpoint_bytes.next_multiple_of(file_bytes)).min(self.capacity_bytes / 2)
    }

    fn follow_sizes(&mut self, now: MonoTime) {
        let mut sizes = BTreeMap::<TopicId, u64>::new();
        std::mem::take(&mut self.shards)
            .into_values()
            .flat_map(|volume| volume.topics)
            .for_each(|(id, bytes)| *sizes.entry(id).or_default() += bytes);
        let is_first = self.windows.is_none();
        let windows = self.windows.get_or_insert([(now, self.free_bytes); 2]);
        // While space is low, slow growth adds up.
        let is_new_window = now.ms_since(windows[1].0) >= WINDOW_MS && !self.is_low;
        if is_new_window {
            *windows = [windows[1], (now, self.free_bytes)];
        }
        let follow = |(id, bytes): (TopicId, u64)| {
            let [earlier, current] =
                self.topics.get(&id).map_or([if is_first { bytes } else { 0 }; 2], |topic| topic.lowest);
            (id, Topic { bytes, lowest: if is_new_window { [current, bytes] } else { [earlier, current.min(bytes)] } })
        };
        self.topics = sizes.into_iter().map(follow).collect();
    }

    pub(super) fn impairment(&self, env: &Env) -> Option<(Severity, String)> {
        let is_critical = self.is_full && rejects_writes(env);
        Some((if is_critical { Severity::Critical } else { Severity::Warning }, self.warning(env)?))
    }

    pub(super) fn warning(&self, env: &Env) -> Option<String> {
        let now = env.now.mono;
        let free = self.free_bytes;
        let [(start, _), _] = self.windows?;
        // On a shared volume, a broker with little data is not what fills it.
        let is_cause = self.topics.values().map(|topic| topic.bytes).sum::<u64>() >= free / 4;
        let is_filling = now.ms_since(start) >= WINDOW_MS
            && self.projected_bytes(now, WARNING_MS) > free.saturating_sub(self.first_bytes(env));
        let is_short = free < self.capacity_bytes / 100 * WARNING_PERCENT;
        let state = match () {
            () if self.is_full => "it has no space for any topic to grow, and the largest are",
            () if !self.stopped.is_empty() => "it has no space for these topics to grow",
            () if is_cause && is_filling && !self.is_low => {
                "space runs short within 30 minutes, and the fastest growing topics are"
            }
            () if is_cause && (is_short || self.is_low) => "the largest topics are",
            () => return None,
        };
        let names_stopped = !self.is_full && !self.stopped.is_empty();
        let mut named =
            Vec::from_iter(self.topics.iter().filter(|(id, _)| !names_stopped || self.stopped.contains(id)));
        named.sort_by_key(|(_, topic)| Reverse(if is_filling && !self.is_low { topic.growth() } else { topic.bytes }));
        let names = named
            .iter()
            .filter_map(|(id, topic)| Some(format!("{} ({} MiB)", env.view.topic(**id)?.name, topic.bytes >> 20)));
        Some(format!(
            "the disk has {} of {} MiB free; {state}: {}; consume or delete data, or enlarge the volume (see disk.min_free_bytes)",
            free.saturating_sub(self.held_bytes) >> 20,
            self.capacity_bytes >> 20,
            Vec::from_iter(names.take(if names_stopped { NAMED_MAX } else { 3 })).join(", ")
        ))
    }
}
