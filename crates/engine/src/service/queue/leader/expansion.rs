//! Key order across a partition expansion.
//!
//! An expansion may move a key to any other partition. So an ordered group gets nothing that was published under the
//! new partitioning until it has settled every old partition up to its fence, which the leader finds out by polling.

use std::cmp::Ordering;

use lockgate_catalog::view::Growth;
use lockgate_wire::{MonoTime, PartitionId, proto};

use crate::api::{Outcome, Request, Response};
use crate::runtime::Ticket;
use crate::service::leader::Leader;

/// The pause before a partition that is not settled is asked again.
const POLL_MS: u64 = 100;

#[derive(Default)]
pub(super) struct Expansion {
    /// How many of the topic's expansions the group has passed.
    passed: usize,
    /// For the next one: how many old partitions are known to be settled.
    settled: usize,
    /// The poll in flight, and the fence that it is about.
    poll: Option<(Ticket, u64)>,
    poll_at: MonoTime,
}

impl Expansion {
    /// The offset from which messages are held back.
    pub(super) fn limit(&mut self, cx: &Leader<'_>) -> u64 {
        let next = |passed: usize| cx.topic.growths.get(passed);
        if next(self.passed).is_some_and(|growth| self.settled == growth.before as usize) {
            *self = Self { passed: self.passed + 1, ..Self::default() };
        }
        self.own_fence(cx, next(self.passed))
    }

    /// Where the next partitioning version starts in this partition. The log may know that before the view does.
    fn own_fence(&self, cx: &Leader<'_>, growth: Option<&Growth>) -> u64 {
        let (partition, fence) = (cx.id.partition, cx.state.stream.fence);
        if growth.is_some_and(|growth| partition >= growth.before) {
            return 0;
        }
        let listed = growth.and_then(|growth| growth.fences.get(partition as usize));
        // The first expansion creates version 2.
        listed.map_or_else(
            || match (fence.version as usize).cmp(&(self.passed + 2)) {
                Ordering::Less => u64::MAX,
                Ordering::Equal => fence.offset.0,
                Ordering::Greater => 0,
            },
            |fence| fence.0,
        )
    }

    /// Polls the next old partition while messages are held back. Returns when to call again.
    pub(super) fn run(&mut self, cx: &mut Leader<'_>, group: &str, indexed: u64) -> Option<MonoTime> {
        let growth = cx.topic.growths.get(self.passed).filter(|growth| !growth.fences.is_empty())?;
        if self.poll.is_some() || indexed < self.own_fence(cx, Some(growth)) || indexed >= cx.end() {
            return None;
        }
        self.settled += growth.fences[self.settled..].iter().take_while(|fence| fence.0 == 0).count();
        let Some(fence) = growth.fences.get(self.settled) else { return Some(cx.now()) };
        if self.poll_at > cx.now() {
            return Some(self.poll_at);
        }
        let to = PartitionId { topic: cx.id.topic, partition: self.settled as u32 };
        let request = proto::DescribeWork { topic_id: to.topic.0, partition: to.partition, group: group.to_owned() };
        self.poll =
            Some((cx.outbox.leader_rpc.send(cx.env.now.mono, (cx.id, to), Request::DescribeWork(request)), fence.0));
        None
    }

    pub(super) fn rpc_done(&mut self, now: MonoTime, ticket: Ticket, outcome: &Outcome) {
        let Some((_, fence)) = self.poll.take_if(|(own, _)| *own == ticket) else { return };
        match outcome {
            Ok(Response::DescribeWork(other)) if other.first_unsettled >= fence => self.settled += 1,
            _ => self.poll_at = now.plus_ms(POLL_MS),
        }
    }
}
