//! Selects the seeds in which groups expire within seconds.

use super::elastic::Scenario;
use super::plan::Plan;
use super::stages::GROUPS_STREAM;
use crate::history::ClientNo;
use crate::oracle::{
    AccountingScope, Actor, Board, GROUP_EXPIRY, accounting_oracles, group_expiry_oracle, group_oracles, kafka_oracles,
    transaction_oracles,
};
use crate::rng::Rng;
use crate::time::MS;

/// The value leaves the workload out of the fixed and the regression seeds that predate it.
const STREAM: u64 = 0x6578_7069_727b_9d2d;

/// The workload's random stream, if the seed has it.
fn draw(seed: u64, plan: &Plan) -> Option<Rng> {
    let mut rng = Rng::new(seed ^ STREAM);
    // A recovery may lose any offset.
    let is_disaster = plan.elastic.as_ref().is_some_and(|elastic| elastic.scenario == Scenario::Disaster);
    (rng.coin() && !is_disaster && !has_other_groups(seed)).then_some(rng)
}

/// The setting applies to all groups, and the other workloads rely on their offsets.
fn has_other_groups(seed: u64) -> bool {
    let workloads = [
        group_oracles(&mut Rng::new(seed ^ GROUPS_STREAM), 0, 0),
        kafka_oracles(seed, 0, &Board::of_cluster(Default::default())),
        transaction_oracles(seed, 0, 0),
        accounting_oracles(seed, 0, AccountingScope { has_store: false, has_slow_paths: false }),
    ];
    workloads.iter().any(|oracles| !oracles.is_empty())
}

pub(super) fn configure(seed: u64, plan: &mut Plan) {
    if draw(seed, plan).is_some() {
        plan.nodes.iter_mut().for_each(|node| node.limits.group_expiry_ms = GROUP_EXPIRY / MS);
    }
}

pub(super) fn oracle(seed: u64, plan: &Plan, number: ClientNo) -> Option<Box<dyn Actor>> {
    draw(seed, plan).map(|rng| group_expiry_oracle(number, rng))
}
