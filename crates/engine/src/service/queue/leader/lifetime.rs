//! Deleting a queue after its last consumer has left (`auto_delete`), or when it has been unused (`idle_expiry_ms`).
//!
//! The leader decides, and the controller deletes the topic by its id. Between the two, the queue takes no new
//! consumer, who would otherwise lose it at once.

use std::collections::BTreeMap;

use lockgate_wire::{Error, ErrorKind, MonoTime};

use super::dispatcher::Dispatcher;
use crate::service::leader::Leader;

/// How often the request to the controller is repeated, or a postponed decision is reviewed.
const RETRY_MS: u64 = 1_000;

#[derive(Default)]
pub(super) struct Lifetime {
    /// Each leader measures from its own start, so a leader change only prolongs the life.
    idle_since: Option<MonoTime>,
    /// Set once the deletion is decided.
    next_request: Option<MonoTime>,
}

impl Lifetime {
    /// Restarts the idle time for a request that uses the queue. Call [`Self::review`] first.
    pub(super) fn renew(&mut self, cx: &Leader<'_>) -> Result<(), Error> {
        if self.next_request.is_some() {
            let message = format!("queue {} was unused and is being deleted; create it again", cx.topic.name);
            return Err(Error::new(ErrorKind::TopicNotFound, message));
        }
        self.idle_since = None;
        Ok(())
    }

    /// Decides and requests the deletion. Returns when to call again.
    pub(super) fn review(&mut self, cx: &mut Leader<'_>, groups: &BTreeMap<u64, Dispatcher>) -> Option<MonoTime> {
        // One leader does not know the consumers of other partitions.
        if !cx.topic.config.is_temporary() || cx.topic.partitions.len() > 1 {
            return None;
        }
        let now = cx.now();
        if self.next_request.is_none() {
            let due = self.due(cx, groups)?;
            if now < due {
                return Some(due);
            }
            if !cx.env.may_delete() || cx.env.holds_retention(cx.id.topic) {
                return Some(now.plus_ms(RETRY_MS));
            }
        }
        if self.next_request.is_none_or(|at| at <= now) {
            cx.outbox.unused_queues.push(cx.id.topic);
            self.next_request = Some(now.plus_ms(RETRY_MS));
        }
        self.next_request
    }

    /// When the queue is deleted unless it is used.
    fn due(&mut self, cx: &Leader<'_>, groups: &BTreeMap<u64, Dispatcher>) -> Option<MonoTime> {
        let has_consumers = groups.values().any(|group| group.consumers.count(&group.members) > 0);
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
