//! Deleting a queue after its last consumer has left (`auto_delete`), or when it has been unused (`idle_expiry_ms`).
//!
//! The leader decides, and the controller deletes the topic by its id. Between the two, the queue takes no new
//! consumer, who would otherwise lose it at once. The decision waits until the dead letters are delivered.

use std::collections::BTreeMap;

use lockgate_engine_base::api::metrics::DropReason;
use lockgate_wire::{Error, ErrorKind, MonoTime};

use super::delivery::EXPIRY_RECHECK_MS;
use super::dispatcher::Dispatcher;
use crate::Leader;

/// How often the request to the controller is repeated, or a postponed decision is reviewed.
const RETRY_MS: u64 = 1_000;

#[derive(Default)]
pub(super) struct Lifetime {
    /// Each leader measures from its own start, so a leader change only prolongs the life.
    idle_since: Option<MonoTime>,
    /// The log's end when the deletion became due. Later messages do not postpone it, or publishers could for ever.
    end: Option<u64>,
    /// Set once the deletion is decided.
    next_request: Option<MonoTime>,
    /// The messages below are counted as dropped. When the deletion arrives, the queue may have no leader to count them.
    pub(super) dropped_until: u64,
}

impl Lifetime {
    /// Restarts the idle time for a request that uses the queue. Call [`Self::review`] first.
    pub(super) fn renew(&mut self, cx: &Leader<'_>) -> Result<(), Error> {
        if self.next_request.is_some() {
            let message = format!("queue {} was unused and is being deleted; create it again", cx.topic.name);
            return Err(Error::new(ErrorKind::TopicNotFound, message));
        }
        (self.idle_since, self.end) = (None, None);
        Ok(())
    }

    /// Decides and requests the deletion. Returns when to call again.
    pub(super) fn review(&mut self, cx: &mut Leader<'_>, groups: &BTreeMap<u64, Box<Dispatcher>>) -> Option<MonoTime> {
        // One leader does not know the consumers of other partitions.
        if !cx.topic.config.is_temporary() || cx.topic.partitions.len() > 1 {
            // A policy may make it temporary again.
            (self.idle_since, self.end, self.next_request) = (None, None, None);
            return None;
        }
        let now = cx.now();
        if self.next_request.is_none() {
            let due = self.due(cx, groups);
            if due.is_none_or(|due| now < due) {
                self.end = None;
                return due;
            }
            let is_allowed = cx.env.may_delete() && !cx.env.holds_retention(cx.id.topic);
            self.end = is_allowed.then(|| self.end.unwrap_or(cx.stable_end()));
            if self.end.is_none_or(|end| groups.values().any(|group| owes_letters(group, cx, end))) {
                return Some(now.plus_ms(RETRY_MS));
            }
        }
        let counted = self.dropped_until;
        let end = cx.applied.next_offset().0;
        let unsettled = |group: &Dispatcher| cx.state.of(group.id).unsettled(group.backlog.start.max(counted), end);
        cx.outbox.metrics.work.count_drops(DropReason::QueueDeleted, groups.values().map(|one| unsettled(one)).sum());
        self.dropped_until = end;
        if self.next_request.is_none_or(|at| at <= now) {
            cx.outbox.unused_queues.push(cx.id.topic);
            self.next_request = Some(now.plus_ms(RETRY_MS));
        }
        self.next_request
    }

    /// When the queue is deleted unless it is used.
    fn due(&mut self, cx: &Leader<'_>, groups: &BTreeMap<u64, Box<Dispatcher>>) -> Option<MonoTime> {
        let has_consumers = groups.values().any(|group| group.consumers.may_exist(&group.members));
        if !has_consumers && groups.values().any(|group| group.consumers.is_armed) {
            return Some(cx.now());
        }
        if has_consumers || groups.values().any(|group| group.members.has_waiting()) {
            self.idle_since = None;
            return None;
        }
        Some(self.idle_since.get_or_insert(cx.now()).plus_ms(cx.topic.config.idle_expiry_ms?))
    }
}

/// Whether a message below `end` is on its way to becoming a dead letter.
fn owes_letters(group: &Dispatcher, cx: &Leader<'_>, end: u64) -> bool {
    let Dispatcher { backlog, config, members, .. } = group;
    if !group.has_dead_letters() || cx.state.of(group.id).next_unsettled(backlog.start) >= end {
        return false;
    }
    // In a delay queue, every message is meant to expire first, however late its publish was committed.
    let is_delay_queue = config.message_ttl_ms.zip(config.idle_expiry_ms).is_some_and(|(ttl, idle)| ttl < idle);
    let is_below = |offset: Option<u64>| offset.is_some_and(|offset| offset < end);
    let is_settling = is_below(backlog.taken.min()) && backlog.taken.len() > members.leases() as u64;
    let is_postponed = is_below(backlog.delayed.min())
        && (is_delay_queue || backlog.next_due().is_some_and(|due| due <= cx.time.saturating_add(EXPIRY_RECHECK_MS)));
    let may_expire = match backlog.ready.first() {
        // The head may be from before the policy that has made it a delay queue.
        Some(_) => {
            group.head().is_none_or(|head| head.expires <= cx.time || (is_delay_queue && head.expires < i64::MAX))
        }
        None => backlog.indexed < end && !backlog.is_index_full,
    };
    is_below(backlog.dead.min()) || is_settling || is_postponed || may_expire
}
