//! Looks up the bounds of partitions that a request does not read itself. No rate applies to such a lookup.

use std::collections::BTreeMap;

use lockgate_tasks::TypedCall;
use lockgate_wire::proto;

use super::gather::{MAX_READS, Part, SLOW_PARTITION_MS};
use super::slots::{Bounds, Key, Slots};
use crate::context::Cx;

/// How long a response waits for the bounds of the partitions that it has not reached.
const UNREACHED_MS: u64 = 100;

#[derive(Default)]
pub(super) struct Lookups {
    /// Calls that missed their deadline. They count towards the limit, so that they cannot fill the session.
    late: BTreeMap<Key, TypedCall<proto::ListOffsetsOk>>,
    /// The client may have been referred here, so another broker may lead.
    pub(super) always_forward: bool,
}

impl Lookups {
    /// Discards records that were read before this request and have been deleted since. Those of a slow leader are kept,
    /// as in the client's own prefetch.
    pub(super) async fn discard_deleted(&mut self, cx: &Cx, slots: &mut Slots) {
        let held = slots.holding_records(cx);
        for (key, Bounds { earliest, .. }) in self.look_up(cx, slots, &held, SLOW_PARTITION_MS).await {
            if slots.slot(key).offset < earliest {
                slots.read_again(key);
            }
        }
    }

    /// Finds the bounds that a full response lacks. librdkafka would cache -1 as the partition's watermarks.
    pub(super) async fn fill_in(&mut self, cx: &Cx, slots: &mut Slots, listed: &[Key], parts: &BTreeMap<Key, Part>) {
        let is_missing =
            |key: &Key| slots.slot(*key).bounds.is_none() && !parts.get(key).is_some_and(Part::has_content);
        let missing: Vec<Key> = listed.iter().copied().filter(is_missing).collect();
        cx.fetching_bytes.set(parts.values().map(|part| part.bytes).sum());
        let found = self.look_up(cx, slots, &missing, UNREACHED_MS).await;
        cx.fetching_bytes.set(0);
        found.into_iter().for_each(|(key, bounds)| slots.slot(key).bounds = Some(bounds));
    }

    /// Omits the partitions that fail or do not respond in time.
    async fn look_up(&mut self, cx: &Cx, slots: &Slots, keys: &[Key], wait_ms: u64) -> BTreeMap<Key, Bounds> {
        self.late.retain(|_, call| !call.is_done());
        let (deadline, mut keys, mut found) = (cx.clock.now().plus_ms(wait_ms), keys.iter(), BTreeMap::new());
        let mut calls: BTreeMap<Key, TypedCall<proto::ListOffsetsOk>> = BTreeMap::new();
        while cx.clock.now() < deadline {
            while calls.len() + self.late.len() < MAX_READS
                && let Some(&key) = keys.next()
            {
                if let Ok(topic) = slots.source(key.0).topic
                    && !self.late.contains_key(&key)
                {
                    let request = proto::ListOffsets {
                        topic_id: topic.id,
                        partition: key.1 as u32,
                        timestamp_ms: None,
                        always_forward: self.always_forward,
                        ..Default::default()
                    };
                    calls.entry(key).or_insert_with(|| cx.call(request));
                }
            }
            if calls.is_empty() {
                break;
            }
            cx.clock.until(deadline, || calls.values().any(TypedCall::is_done)).await;
            for (key, call) in calls.extract_if(.., |_, call| call.is_done()) {
                if let Some(Ok(offsets)) = call.take() {
                    let proto::ListOffsetsOk { earliest_offset, stable_offset, high_watermark, .. } = offsets;
                    found.insert(key, Bounds { earliest: earliest_offset, stable: stable_offset, high_watermark });
                }
            }
        }
        self.late.extend(calls);
        found
    }
}
