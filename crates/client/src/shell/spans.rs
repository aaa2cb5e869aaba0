//! What a `tracing` subscriber sees of batches and subscriptions: a span for each, from its beginning to its end.
//!
//! The core says what happens to them, and nothing is kept while nobody listens. Subscribers are called under the client's
//! lock: one that uses this client waits for itself.

use lockgate_wire::HostPort;
use rustc_hash::FxHashMap;
use tracing::Span;
use tracing::field::{DisplayValue, Empty, display};

use super::shared::{OpenLink, State};
use crate::core::{BatchId, LinkId, ProducerKey, ReaderKey, SubscriptionState};
use crate::error::ClientError;

/// The open spans of a client. They have no parent: a batch has records of many callers.
#[derive(Default)]
pub(super) struct Spans {
    /// With how often each was sent.
    batches: FxHashMap<BatchId, (Span, u32)>,
    /// By reader and partition.
    subscriptions: FxHashMap<(ReaderKey, u32), Span>,
}

impl Spans {
    /// A batch has its answer, or its records are in other batches now.
    pub(super) fn end_batch(&mut self, batch: BatchId, error: Option<&ClientError>) {
        if let Some((span, _)) = self.batches.remove(&batch) {
            span.record("error", error.map(display));
        }
    }
}

impl State {
    /// A batch was sent, for the first time or again.
    pub(super) fn trace_batch(
        &mut self,
        producer: ProducerKey,
        partition: u32,
        batch: BatchId,
        records: u32,
        link: LinkId,
    ) {
        let Self { core, links, spans, .. } = self;
        if let Some((span, attempts)) = spans.batches.get_mut(&batch) {
            *attempts += 1;
            span.record("broker", broker(links, link)).record("attempts", *attempts);
            return;
        }
        let span = tracing::debug_span!(
            parent: None,
            "publish",
            topic = core.producer_topic(producer).map(|topic| topic.name.as_str()),
            partition,
            broker = broker(links, link),
            records,
            attempts = 1u32,
            error = Empty,
        );
        if !span.is_disabled() {
            spans.batches.insert(batch, (span, 1));
        }
    }

    /// A subscription changed. What is lost before any broker delivered it is told to whoever opens the reader.
    pub(super) fn trace_subscription(&mut self, reader: ReaderKey, partition: u32, state: SubscriptionState) {
        let Self { core, links, spans: Spans { subscriptions, .. }, .. } = self;
        let key = (reader, partition);
        match state {
            SubscriptionState::Active { link } => {
                if let Some(span) = subscriptions.get(&key) {
                    span.record("broker", broker(links, link));
                    tracing::info!(parent: span, broker = broker(links, link), "subscription resumed");
                    return;
                }
                let span = tracing::info_span!(
                    parent: None,
                    "subscription",
                    topic = core.reader_topic(reader).map(|topic| topic.name.as_str()),
                    partition,
                    broker = broker(links, link),
                );
                if !span.is_disabled() {
                    subscriptions.insert(key, span);
                }
            }
            SubscriptionState::Lost { reason } => {
                if let Some(span) = subscriptions.get(&key) {
                    tracing::info!(parent: span, reason, "subscription lost");
                }
            }
            SubscriptionState::Ended => {
                subscriptions.remove(&key);
            }
        }
    }
}

/// Where a connection leads to.
fn broker(links: &FxHashMap<LinkId, OpenLink>, link: LinkId) -> Option<DisplayValue<&HostPort>> {
    links.get(&link).map(|open| display(&open.address))
}
