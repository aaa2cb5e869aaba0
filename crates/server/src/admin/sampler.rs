//! Measures the node's memory and volume, and has the shards take a sample, once per `metrics.sample_interval`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lockgate_engine::Resources;
use lockgate_wire::WallMs;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::process::resident_bytes;
use crate::config::Config;
use crate::inbox::{InboxSender, Message};
use crate::status::NodeStatus;

/// A stalled volume delays a sample by at most this.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_millis(100);

/// See the module.
pub(super) struct Sampler {
    data_dir: PathBuf,
    memory_limit_bytes: u64,
    /// Applies until a runtime setting is made.
    interval_ms: u64,
}

impl Sampler {
    pub(super) fn of(config: &Config) -> Self {
        Self {
            data_dir: config.data_dir.clone(),
            memory_limit_bytes: config.limits.cache_memory.process_bytes(),
            interval_ms: config.limits.sample_interval_ms,
        }
    }

    /// Runs until it is dropped.
    pub(super) async fn run(self, status: Arc<NodeStatus>, shards: Arc<[InboxSender]>) {
        let (mut resources, mut measurement, mut time_ms) = (Resources::default(), None, now_ms());
        loop {
            let (directory, limit) = (self.data_dir.clone(), self.memory_limit_bytes);
            let pending = measurement.get_or_insert_with(|| spawn_blocking(move || measure(&directory, limit)));
            if let Ok(measured) = timeout(MEASUREMENT_TIMEOUT, pending).await {
                (resources, measurement) = (measured.unwrap_or_default(), None);
            }
            // A shard whose inbox is full makes its next period longer.
            shards.iter().for_each(|shard| drop(shard.try_send(Message::Sample(WallMs(time_ms as i64), resources))));
            let interval_ms =
                status.settings.load().as_ref().map_or(self.interval_ms, |node| node.limits.sample_interval_ms);
            // A much shorter period would give erratic rates.
            let now = now_ms();
            time_ms = (now + interval_ms / 4).next_multiple_of(interval_ms);
            sleep(Duration::from_millis(time_ms - now)).await;
        }
    }
}

fn measure(data_dir: &Path, memory_limit_bytes: u64) -> Resources {
    let [volume_bytes, volume_free_bytes] = crate::disk::volume_space(data_dir);
    Resources { memory_bytes: resident_bytes(), memory_limit_bytes, volume_bytes, volume_free_bytes }
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}
