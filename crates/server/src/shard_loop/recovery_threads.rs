//! The threads on which a shard's recovery reads the files of several partitions at once.

use std::sync::{Mutex, PoisonError};
use std::thread;

use lockgate_engine::{RecoveryJob, RecoveryWorkers};
use lockgate_storage::disk::Disk;
use lockgate_wire::ShardId;

use crate::cpus::Placement;
use crate::disk::RealDisk;

/// Including the shard's own. A scan holds up to two copies of 1 MiB, or of a larger batch.
const THREADS: usize = 4;

/// See the module.
pub(super) struct RecoveryThreads<'a> {
    pub(super) disk: &'a RealDisk,
    pub(super) placement: &'a Placement,
    pub(super) shard: ShardId,
}

impl RecoveryWorkers for RecoveryThreads<'_> {
    fn disk(&self) -> &dyn Disk {
        self.disk
    }

    fn run(&self, jobs: Vec<RecoveryJob<'_>>) {
        let helpers = jobs.len().min(THREADS).saturating_sub(1);
        let jobs = Mutex::new(jobs.into_iter());
        let next = || jobs.lock().unwrap_or_else(PoisonError::into_inner).next();
        let work = || std::iter::from_fn(next).for_each(|job| job(self.disk));
        thread::scope(|scope| {
            for _ in 0..helpers {
                let spawned =
                    thread::Builder::new().name(format!("recover-{}", self.shard.0)).spawn_scoped(scope, || {
                        self.placement.pin_helper();
                        work();
                    });
                if let Err(error) = spawned {
                    tracing::debug!(shard = self.shard.0, "recovering with fewer threads: {error}");
                }
            }
            work();
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn jobs_wait_concurrently_and_all_end_before_the_return() {
        let (disk, placement) = (RealDisk::read_only(std::env::temp_dir()), Placement::here());
        let (barrier, ended) = (Barrier::new(THREADS), AtomicUsize::new(0));
        let job = |_| -> RecoveryJob<'_> {
            Box::new(|_| {
                barrier.wait();
                ended.fetch_add(1, Ordering::Relaxed);
            })
        };
        let threads = RecoveryThreads { disk: &disk, placement: &placement, shard: ShardId(0) };
        threads.run((0..3 * THREADS).map(job).collect());
        assert_eq!(ended.into_inner(), 3 * THREADS);
    }
}
