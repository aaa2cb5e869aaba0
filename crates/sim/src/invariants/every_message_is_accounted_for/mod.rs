//! A confirmed message is consumed by a client that asked for it, at the latest in the final drain, or is removed by a
//! rule that could apply to it. A dead letter with a route must arrive, and any other removal must be counted under its
//! reason. A delivery that the client requeues or leaves unsettled accounts for nothing.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use lockgate_engine::DropReason;

use super::{Invariant, Verdict};
use crate::history::{
    AccountingEvent, Drops, Event, Facts, LetterRoute, MessageStep, Observation, QueueNo, QueueRules, QueueTotals,
};

/// A set of drop reasons.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Reasons(u32);

impl Reasons {
    fn with(self, reason: DropReason, applies: bool) -> Self {
        Self(self.0 | u32::from(applies) << reason as u32)
    }

    fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    fn is_empty(self) -> bool {
        self.0 == 0
    }

    fn iter(self) -> impl Iterator<Item = DropReason> {
        DropReason::ALL.into_iter().filter(move |reason| self.with(*reason, true) == self)
    }
}

#[derive(Default)]
struct Message {
    steps: Vec<MessageStep>,
    /// Of the purges that may have removed it.
    purges: Reasons,
}

impl Message {
    fn has(&self, step: MessageStep) -> bool {
        self.steps.contains(&step)
    }

    /// Whether the broker has accepted it, and no client has taken it over.
    fn is_owed(&self) -> bool {
        use MessageStep::{Confirmed, Consumed, InFlight, Restored, Returned, Unrequested};
        let is_taken = self.has(Consumed) || self.has(Returned) || (self.has(InFlight) && !self.has(Unrequested));
        (self.has(Confirmed) || self.has(Restored)) && !is_taken
    }

    /// The reasons for which it may have died, in a queue that has never been longer than `length`.
    fn deaths(&self, rules: &QueueRules, length: u64) -> Reasons {
        let due_limit = rules.reject_due_above.filter(|_| self.has(MessageStep::Delayed));
        Reasons::default()
            .with(DropReason::Rejected, self.has(MessageStep::Rejected))
            .with(DropReason::MaxAttempts, rules.limits_attempts)
            .with(DropReason::Expired, self.has(MessageStep::MayExpire))
            .with(DropReason::Overflow, rules.drop_head_above.or(due_limit).is_some_and(|limit| length > limit))
    }

    /// The reasons for which it may have been dropped.
    fn drops(&self, rules: &QueueRules, length: u64) -> Reasons {
        if self.has(MessageStep::Misaddressed) {
            return Reasons::default().with(DropReason::Unroutable, true);
        }
        let deaths = self.deaths(rules, length);
        let as_dead = match rules.letters {
            LetterRoute::Unset => deaths,
            LetterRoute::Unroutable => Reasons::default().with(DropReason::UnroutableLetter, !deaths.is_empty()),
            LetterRoute::Sink => Reasons::default(),
        };
        let leaves_first = rules.letters == LetterRoute::Sink && self.has(MessageStep::DiesFirst);
        let may_lose_queue = rules.is_temporary && !leaves_first;
        as_dead
            .union(self.purges)
            .with(DropReason::Discarded, self.has(MessageStep::Discarded))
            .with(DropReason::Overflow, rules.drop_oldest_above.is_some_and(|limit| length > limit))
            .with(DropReason::QueueDeleted, may_lose_queue)
            .with(DropReason::Unroutable, may_lose_queue)
    }
}

#[derive(Default)]
struct Queue {
    rules: QueueRules,
    description: String,
    messages: BTreeMap<u64, Message>,
    /// The purges that are in flight, or have an unknown outcome.
    purges: Vec<DropReason>,
}

impl Queue {
    fn step(&mut self, number: u64, step: MessageStep) -> Verdict {
        let message = self.messages.entry(number).or_default();
        message.steps.push(step);
        message.purges = self.purges.iter().fold(message.purges, |all, reason| all.with(*reason, true));
        match step {
            MessageStep::Returned if !message.has(MessageStep::Misaddressed) && !self.rules.is_temporary => {
                Err(format!("message {number} was returned, although the queue is bound"))
            }
            MessageStep::DeadLettered if self.rules.letters != LetterRoute::Sink => {
                Err(format!("message {number} reached a live queue that this one must not feed"))
            }
            _ => Ok(()),
        }
    }

    /// Ends the accounts of the drained queue. Returns the possible reasons of each message that is missing.
    fn close(&mut self, totals: Option<QueueTotals>) -> Result<Vec<Reasons>, String> {
        let messages = std::mem::take(&mut self.messages);
        // Without totals, duplicates are unknown.
        let length = totals.map_or(u64::MAX, |totals| totals.appended);
        let (mut missing, mut stored) = (Vec::new(), 0);
        for (number, message) in messages.iter().filter(|(_, message)| message.is_owed()) {
            if message.has(MessageStep::DeadLettered) {
                if message.deaths(&self.rules, length).is_empty() {
                    return Err(format!("message {number} was dead-lettered without a cause: {:?}", message.steps));
                }
                continue;
            }
            let reasons = message.drops(&self.rules, length);
            if reasons.is_empty() {
                return Err(format!("message {number} is lost, and no rule could drop it: {:?}", message.steps));
            }
            missing.push(reasons);
            stored += u64::from(!message.has(MessageStep::Misaddressed));
        }
        if let Some(QueueTotals { dropped, .. }) = totals.filter(|totals| totals.dropped < stored) {
            return Err(format!("{stored} messages are missing, but it has dropped only {dropped}"));
        }
        // Its lease has expired, so it is not lost. That has still delayed it, and may have counted as a failure.
        match messages.iter().find(|(_, message)| message.has(MessageStep::Unrequested)) {
            Some((number, _)) => Err(format!("message {number} was sent to a client that had not asked for it")),
            None => Ok(missing),
        }
    }
}

#[derive(Default)]
pub(super) struct EveryMessageIsAccountedFor {
    queues: BTreeMap<QueueNo, Queue>,
    /// The number of missing messages, by their possible reasons and their queue.
    missing: BTreeMap<(Reasons, QueueNo), u64>,
    counted: Drops,
}

impl EveryMessageIsAccountedFor {
    fn queue(&mut self, queue: QueueNo) -> &mut Queue {
        self.queues.entry(queue).or_default()
    }

    fn explain(&self, queue: QueueNo, text: &str) -> String {
        format!("queue {queue}: {text}; {}", self.queues[&queue].description)
    }

    /// The messages that only these reasons explain must not outnumber their counts.
    fn check_counts(&self, reasons: Reasons) -> Verdict {
        let mut by_queue: BTreeMap<QueueNo, u64> = BTreeMap::new();
        for ((_, queue), count) in self.missing.iter().filter(|((own, _), _)| own.union(reasons) == reasons) {
            *by_queue.entry(*queue).or_default() += count;
        }
        let counted: u64 = reasons.iter().map(|reason| self.counted[reason as usize]).sum();
        if by_queue.values().sum::<u64>() <= counted {
            return Ok(());
        }
        let names: Vec<_> = reasons.iter().map(|reason| reason.name()).collect();
        Err(format!("{counted} drops were counted as {names:?}, but more messages are missing; by queue: {by_queue:?}"))
    }
}

impl Invariant for EveryMessageIsAccountedFor {
    fn name(&self) -> &'static str {
        "every_message_is_accounted_for"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Accounting(observation) = &event.observation else { return Ok(()) };
        match *observation {
            AccountingEvent::Created(queue, rules, ref description) => {
                *self.queue(queue) = Queue { rules, description: description.clone(), ..Queue::default() };
            }
            AccountingEvent::Message(queue, number, step) => {
                self.queue(queue).step(number, step).map_err(|text| self.explain(queue, &text))?;
            }
            AccountingEvent::Purging(queue, reason) => {
                let queue = self.queue(queue);
                queue.purges.push(reason);
                queue.messages.values_mut().for_each(|message| message.purges = message.purges.with(reason, true));
            }
            AccountingEvent::Purged(queue) => _ = self.queue(queue).purges.pop(),
            AccountingEvent::Drained(queue, totals) => {
                for reasons in self.queue(queue).close(totals).map_err(|text| self.explain(queue, &text))? {
                    *self.missing.entry((reasons, queue)).or_default() += 1;
                }
            }
            AccountingEvent::Counted(drops) => self.counted.iter_mut().zip(drops).for_each(|(sum, one)| *sum += one),
            AccountingEvent::GroupUsed { .. } | AccountingEvent::GroupExpired | AccountingEvent::Covered(_) => {}
        }
        Ok(())
    }

    /// By Hall's theorem, each missing message has a count of its own exactly if every set of reasons passes.
    fn finish(&mut self, _facts: &Facts) -> Verdict {
        (1..1 << DropReason::ALL.len()).try_for_each(|set| self.check_counts(Reasons(set)))
    }
}
