//! Lets recovery wait for the files of several partitions at once.

use lockgate_storage::disk::Disk;

/// How many partitions are examined together. Their results are in memory until the last one is complete.
pub(super) const BATCH_PARTITIONS: usize = 256;

/// Work on the files of one partition.
pub type RecoveryJob<'a> = Box<dyn FnOnce(&dyn Disk) + Send + 'a>;

/// A disk, and the means to run jobs on it.
pub trait RecoveryWorkers {
    /// The disk.
    fn disk(&self) -> &dyn Disk;

    /// Returns once every job has run, in any order or concurrently.
    fn run(&self, jobs: Vec<RecoveryJob<'_>>);
}

/// Runs the jobs in turn.
pub(super) struct Sequential<'a>(pub(super) &'a dyn Disk);

impl RecoveryWorkers for Sequential<'_> {
    fn disk(&self) -> &dyn Disk {
        self.0
    }

    fn run(&self, jobs: Vec<RecoveryJob<'_>>) {
        jobs.into_iter().for_each(|job| job(self.0));
    }
}

/// Runs a job for each item, and returns the results in the items' order.
pub(super) fn map<T: Send, R: Send>(
    workers: &dyn RecoveryWorkers,
    items: Vec<T>,
    work: fn(&dyn Disk, T) -> R,
) -> Vec<R> {
    let mut results = Vec::from_iter(items.iter().map(|_| None));
    let jobs = items.into_iter().zip(&mut results);
    let jobs = jobs.map(|(item, result)| -> RecoveryJob<'_> { Box::new(move |disk| *result = Some(work(disk, item))) });
    workers.run(jobs.collect());
    results.into_iter().map(|result| result.expect("every job has run")).collect()
}
