//! What readers and workers have in common: each subscribes to partitions of one topic and follows their leaders.

use std::collections::BTreeMap;

use lockgate_wire::{Frame, proto};

use super::Topic;
use super::context::Context;
use super::ids::{ReaderKey, Way};
use super::reader::Reader;
use super::worker::Worker;
use crate::error::ClientError;

/// The events that the core routes to the owner of a subscription. `place` is the partition's index in its owner.
pub(super) trait Subscriber {
    fn topic(&self) -> &Topic;
    /// Handles a partition expansion.
    fn grow(&mut self, context: &mut Context, topic: &Topic);
    /// Subscribes to the partitions that were waiting for a connection.
    fn subscribe(&mut self, context: &mut Context);
    /// Adds the subscriptions that continue on this new connection to a Reconcile request.
    fn list(&mut self, context: &mut Context, way: Way, listed: &mut Vec<proto::ListedSubscription>);
    /// Handles one outcome of a Reconcile response.
    fn reconciled(&mut self, context: &mut Context, place: u32, answer: proto::ReconciledSubscription);
    /// Subscribes to the listed partitions that the Reconcile response omitted.
    fn subscribe_unanswered(&mut self, context: &mut Context, way: Way);
    /// Moves subscriptions to their new leaders.
    fn leaders_told(&mut self, context: &mut Context);
    fn link_down(&mut self, context: &mut Context, way: Way, reason: &str);
    /// Handles the response to a Subscribe. `Err` is a protocol violation.
    fn answered(&mut self, context: &mut Context, place: u32, frame: &Frame) -> Result<(), String>;
    /// Ends every partition, because the client is closed or its cluster is gone.
    fn shut(&mut self, context: &mut Context, reason: &ClientError);
    /// Handles a Deliver. `Err` is a protocol violation.
    fn delivered(
        &mut self,
        context: &mut Context,
        place: u32,
        deliver: &proto::Deliver,
        frame: &Frame,
    ) -> Result<(), String>;
    fn closed(&mut self, context: &mut Context, place: u32, closed: proto::SubscriptionClosed);
    fn tick_partition(&mut self, context: &mut Context, place: u32);
    /// Handles the deadline for opening. Returns whether opening has failed.
    fn tick_opening(&mut self, context: &mut Context) -> bool;
    /// Whether opening failed and the application was notified.
    fn is_failed(&self) -> bool;
}

/// Joins the reasons why partitions are unavailable. A wide topic would otherwise repeat one a thousand times.
pub(super) fn summarize(mut reasons: impl Iterator<Item = String>) -> String {
    const NAMED_MAX: usize = 8;
    let named = reasons.by_ref().take(NAMED_MAX).collect::<Vec<_>>().join("; ");
    match reasons.count() {
        0 => named,
        more => format!("{named}; and {more} more"),
    }
}

/// The readers and workers of a client. They share one key space.
#[derive(Debug, Default)]
pub(super) struct Subscribers {
    pub(super) readers: BTreeMap<ReaderKey, Reader>,
    pub(super) workers: BTreeMap<ReaderKey, Worker>,
}

impl Subscribers {
    pub(super) fn get(&self, key: &ReaderKey) -> Option<&dyn Subscriber> {
        match self.readers.get(key) {
            Some(reader) => Some(reader),
            None => Some(self.workers.get(key)?),
        }
    }

    pub(super) fn get_mut(&mut self, key: &ReaderKey) -> Option<&mut dyn Subscriber> {
        match self.readers.get_mut(key) {
            Some(reader) => Some(reader),
            None => Some(self.workers.get_mut(key)?),
        }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &ReaderKey> {
        self.readers.keys().chain(self.workers.keys())
    }

    pub(super) fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.readers.values().map(Reader::topic).chain(self.workers.values().map(Worker::topic))
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut dyn Subscriber> {
        let readers = self.readers.values_mut().map(|reader| reader as &mut dyn Subscriber);
        readers.chain(self.workers.values_mut().map(|worker| worker as &mut dyn Subscriber))
    }
}
