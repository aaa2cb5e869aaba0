//! A shard's load in one period, and the partitions behind it.

use std::cmp::Reverse;

use lockgate_engine_base::runtime::Env;
use lockgate_engine_partition::partition::replicas::Replicas;
use lockgate_wire::{PartitionId, proto};

use super::Context;
use super::departures::UNFIT;

/// The partitions that are candidates for a move.
const BUSIEST_MAX: usize = 4;

/// What a shard reports to the balancer: its CPU use, its busiest partitions, and whether replicas can move.
#[derive(Clone, Default, Debug)]
pub(crate) struct Load {
    /// The CPU time of the shard's thread.
    pub(super) busy_percent: u32,
    /// Each with its percentage of the work of all partitions, the highest first.
    pub(super) busiest: Vec<(PartitionId, u32)>,
    /// It takes no replica.
    pub(super) is_unfit: bool,
    /// Why a replica cannot move to or from it.
    obstacle: Option<&'static str>,
}

impl Load {
    /// Ends a period.
    pub(crate) fn measure(cx: &mut Context<'_>, busy_percent: u32, obstacle: Option<&'static str>) -> Self {
        let is_unfit = !cx.is_fit();
        let replicas = &mut *cx.replicas;
        let mut active = Vec::new();
        replicas
            .partitions
            .for_each_awake(|one| active.extend((one.work > 0).then(|| (one.id, std::mem::take(&mut one.work)))));
        let total: u64 = active.iter().map(|(_, work)| work).sum();
        active.sort_by_key(|(_, work)| Reverse(*work));
        let busiest = active.iter().take(BUSIEST_MAX).map(|(id, work)| (*id, (100 * work / total) as u32)).collect();
        Self {
            busy_percent: busy_percent.min(100),
            busiest,
            is_unfit,
            obstacle: is_unfit.then_some(UNFIT).or(obstacle),
        }
    }

    pub(crate) fn describe(&self, env: &Env, replicas: &Replicas, connections: u32) -> proto::ShardLoad {
        let named =
            |(id, percent): &(PartitionId, u32)| Some((env.view.topic(id.topic)?.name.clone(), id.partition, *percent));
        let (busiest_topic, busiest_partition, busiest_percent) =
            self.busiest.iter().find_map(named).unwrap_or_default();
        proto::ShardLoad {
            shard: env.shard.0.into(),
            busy_percent: self.busy_percent,
            replicas: replicas.partitions.len() as u32,
            leaders: replicas.led().count() as u32,
            connections,
            busiest_topic,
            busiest_partition,
            busiest_percent,
            move_obstacle: self.obstacle.unwrap_or_default().into(),
        }
    }
}
