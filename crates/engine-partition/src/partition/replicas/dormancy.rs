//! The events outside a partition that start or end its [dormancy](super::PartitionTable).

use lockgate_engine_base::api::metrics::Sample;
use lockgate_engine_base::config::limits::IDLE_MAINTENANCE_MS_MAX;
use lockgate_engine_base::runtime::{Env, Leaders, Outbox, Raft};
use lockgate_wire::MonoTime;

use super::Replicas;
use crate::partition::pressure::Pressure;

/// Makes the idle replicated partitions dormant whose Raft groups have quiesced.
pub fn follow_quiesced(env: &Env, raft: &Raft, replicas: &mut Replicas, leaders: &Leaders) {
    let replicated = replicas.partitions.awake().filter(|one| one.schedule.is_quiet() && one.replica.has_peers());
    for id in Vec::from_iter(replicated.map(|one| one.id).filter(|id| leaders.of(*id).is_some())) {
        if let Some(partition) = replicas.partitions.try_dormancy(env, raft, id) {
            replicas.schedule.set_due(id, partition.deadline(env.now.mono));
        }
    }
}

/// Wakes the partitions whose Raft groups have woken. They need a visit only if their group stays awake.
#[inline]
pub fn follow_woken(env: &Env, raft: &mut Raft, replicas: &mut Replicas) {
    while let Some(group) = raft.host.take_woken() {
        let is_dormant = |id: &_| replicas.partitions.get(id).is_some_and(|one| one.dormant.is_some());
        let Some(id) = replicas.partition_of(group).filter(is_dormant) else { continue };
        let partition = replicas.partitions.get_mut(&id).expect("it is dormant");
        partition.schedule.stay_quiet();
        replicas.schedule.set_due_by(id, env.now.mono.plus_ms(IDLE_MAINTENANCE_MS_MAX));
    }
}

/// Wakes the leaders of replicated partitions. Behind a slow link, a group stays quiesced without its lease.
pub fn wake_replicated_leaders(replicas: &mut Replicas) {
    replicas.wake_in_turn(|one| one.dormant.is_some_and(|dormant| dormant.followers > 0));
}

/// Visits the partitions that may have postponed work since the view lease `ended`. An overloaded node loses that lease
/// too, so waking all of them, or visiting thousands in one round, would sustain the overload.
pub fn wake_after_view_lease_gap(replicas: &mut Replicas, ended: MonoTime) {
    replicas.wake_in_turn(|one| one.dormant.is_none() || one.schedule.may_have_run_since(ended));
}

/// Wakes the partitions that may have to free space for their tenant or for the disk.
pub fn wake_under_pressure(env: &Env, replicas: &mut Replicas) {
    if env.disks.is_short(env) || !env.tenants.nearly_full.is_empty() {
        let is_pressed = |id: &_| env.view.topic(*id).is_some_and(|topic| Pressure::on(env, topic).is_some());
        let stored = replicas.partitions.dormant_with_data().map(|(id, _)| id);
        replicas.schedule.dirty.extend(stored.filter(|id| is_pressed(&id.topic)));
    }
}

/// Adds all partitions to a sample, and visits few of the dormant ones.
pub fn sample(env: &Env, outbox: &mut Outbox, raft: &mut Raft, replicas: &mut Replicas, sample: &mut Sample) {
    let max_series = sample.max_series;
    sample.omitted_queues =
        replicas.partitions.for_each_sampled(max_series, |one| one.sample(env, outbox, raft, sample));
    for (id, dormant) in replicas.partitions.dormant_with_data() {
        sample.add_size(id.topic, dormant.size_bytes, dormant.is_leader);
    }
}
