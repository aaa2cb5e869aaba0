//! Cuts a library worker off from every node for longer than its grace, so that the other worker gets its running jobs.

use lockgate_wire::PartitionId;

use super::Cluster;
use crate::rng::Rng;
use crate::time::{SECOND, Time};

/// Longer than the reconnect grace.
const AFTER_RESET: Time = 8 * SECOND;
/// Longer than the silence grace.
const SILENCE: Time = 24 * SECOND;

/// Starts the outage of a worker with a lease, if there is one. Returns when it ends.
pub(super) fn start(cluster: &mut Cluster, rng: &mut Rng) -> Time {
    let Some(worker) = cluster.board.jobs.holders.first() else { return cluster.now };
    let (client, is_reset) = (worker as usize, rng.coin());
    let until = cluster.now + if is_reset { AFTER_RESET } else { SILENCE };
    cluster.faults.count("worker outages");
    cluster.board.jobs.long_jobs_run_until = until;
    if is_reset && rng.coin() {
        cluster.board.jobs.wants_unconfirmed_job = true;
        return until;
    }
    let links: Vec<_> = cluster.clients[client].links.values().copied().collect();
    if is_reset {
        links.into_iter().for_each(|link| cluster.reset_link(link, rng));
    } else if rng.coin() {
        // Only the brokers see this reset.
        links.into_iter().for_each(|link| cluster.drop_side(link, 1));
    }
    (0..cluster.machines.len()).for_each(|node| cluster.block_client(client, node, until));
    until
}

/// Starts the outage of a worker that has just started a job, and kills the leader before it logs that lease.
pub(super) fn with_leader_crash(cluster: &mut Cluster, client: usize, partition: u32) {
    let topic = cluster.board.jobs.queue.expect("a job has a queue");
    let group = cluster.catalog.assignment(PartitionId { topic, partition }).expect("the queue is never deleted").group;
    for node in 0..cluster.machines.len() {
        cluster.block_client(client, node, cluster.board.jobs.long_jobs_run_until);
        if cluster.machines[node].leads(group, cluster.now) {
            cluster.faults.count("crashes with an unlogged lease");
            cluster.crash(node, false, SECOND / 10);
        }
    }
}
