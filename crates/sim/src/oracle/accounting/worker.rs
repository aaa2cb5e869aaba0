//! A native worker that settles its messages while its next Lease request is waiting.

use lockgate_wire::proto::{self, SettleAction};

use super::PAUSE;
use super::native::{Leased, Native, body_of};
use super::queue::Queue;
use crate::history::MessageStep;
use crate::rng::Rng;

const LEASE_BYTES: u32 = 64 << 10;

struct Worker<'a> {
    queue: &'a Queue,
    rng: Rng,
    native: Native,
    member: u64,
}

pub(super) async fn run(queue: &Queue, mut rng: Rng) {
    let mut worker = Worker { queue, member: rng.draw() | 1, rng, native: Native::new(&queue.host) };
    let mut held = Vec::new();
    // The last leases are left to expire.
    while queue.is_in_use() && queue.exists() {
        held = worker.exchange(held).await;
    }
}

impl Worker<'_> {
    /// Settles these messages, and returns the next ones.
    async fn exchange(&mut self, held: Vec<Leased>) -> Vec<Leased> {
        let queue = self.queue;
        let lease = proto::Lease {
            topic_id: queue.topic_id,
            member: self.member,
            max_messages: self.rng.within(1..=4) as u32,
            max_bytes: LEASE_BYTES,
            max_wait_ms: *self.rng.pick(&[0, 300, 1_500]),
            ..Default::default()
        };
        let (request, mut settles) = (self.native.send(&lease, Vec::new()).await, Vec::new());
        for leased in held {
            settles.push((leased.message, self.settle(&leased).await));
        }
        let mut leased = self.native.leased(request).await;
        for surplus in leased.split_off(leased.len().min(lease.max_messages as usize)) {
            queue.record(surplus.message, MessageStep::Unrequested);
        }
        for (message, (request, step)) in settles {
            if let Some(frame) = self.native.success(request).await
                && step == Some(MessageStep::Rejected)
                && body_of::<proto::SettleOk>(&frame).stale_tags.is_empty()
            {
                queue.record(message, MessageStep::DiesFirst);
            }
        }
        if leased.is_empty() {
            queue.host.sleep(PAUSE).await;
        } else {
            queue.cover("native leases");
        }
        leased
    }

    /// Returns the request, and what it means for the message.
    async fn settle(&mut self, leased: &Leased) -> (u64, Option<MessageStep>) {
        let (action, step) = match self.rng.below(20) {
            0 => (None, Some(MessageStep::Discarded)),
            1..3 => (Some(SettleAction::Requeue), None),
            3..6 => (Some(SettleAction::Retry), None),
            6..9 => (Some(SettleAction::Fail), Some(MessageStep::Rejected)),
            _ => (Some(SettleAction::Ack), Some(MessageStep::Consumed)),
        };
        step.into_iter().for_each(|step| self.queue.record(leased.message, step));
        let (topic_id, member) = (self.queue.topic_id, self.member);
        let request = if let Some(action) = action {
            let (action, tags) = (action as i32, vec![leased.tag]);
            self.native.send(&proto::Settle { topic_id, member, action, tags, ..Default::default() }, Vec::new()).await
        } else {
            let discard = proto::Discard { topic_id, offsets: vec![leased.offset], ..Default::default() };
            self.native.send(&discard, Vec::new()).await
        };
        (request, step)
    }
}
