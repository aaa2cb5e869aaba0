//! Recovery with workers that read several partitions at once.

use std::cell::RefCell;

use lockgate_engine::{RecoveryJob, RecoveryWorkers, recover, recover_with};
use lockgate_engine_testkit::{FaultyDisk, Node, batch};
use lockgate_storage::disk::{Disk, DiskError};
use lockgate_wire::ShardId;

const PARTITIONS: u32 = 300;

/// Runs each batch backwards. Only its jobs can read segments.
struct Backwards {
    of_shard: FaultyDisk,
    of_jobs: FaultyDisk,
    batches: RefCell<Vec<usize>>,
}

impl RecoveryWorkers for Backwards {
    fn disk(&self) -> &dyn Disk {
        &self.of_shard
    }

    fn run(&self, jobs: Vec<RecoveryJob<'_>>) {
        self.batches.borrow_mut().extend((!jobs.is_empty()).then_some(jobs.len()));
        jobs.into_iter().rev().for_each(|job| job(&self.of_jobs));
    }
}

#[test]
fn segments_are_scanned_in_bounded_batches_of_jobs_whose_order_does_not_matter() {
    for settings in [&[][..], &[("fsync", "interval(60s)")]] {
        let mut node = Node::new(1);
        let c = node.connect(0);
        let topic = node.create_topic(c, "orders", PARTITIONS, settings);
        for partition in 0..PARTITIONS {
            node.publish(c, topic, partition, batch(&vec!["x"; 1 + partition as usize % 7])).unwrap();
        }
        node.stop();
        let workers = Backwards { of_shard: node.disk.copy(), of_jobs: node.disk.copy(), batches: RefCell::default() };
        workers.of_shard.fail("read", ".log", DiskError::EIO);

        let overlapped = recover_with(&workers, &node.config, ShardId(0), &Default::default()).unwrap();
        let sequential = recover(&node.disk.copy(), &node.config, ShardId(0), &Default::default()).unwrap();
        assert_eq!(overlapped.replicas().count(), PARTITIONS as usize);
        assert_eq!(overlapped.report, sequential.report);
        let [overlapped, sequential] = [&overlapped, &sequential].map(|shard| shard.partitions.iter());
        assert!(overlapped.map(|one| &one.group).eq(sequential.map(|one| &one.group)));
        // One pass during the read of the journal, and one after it.
        assert_eq!(workers.batches.into_inner(), [256, 44, 256, 44]);
    }
}
