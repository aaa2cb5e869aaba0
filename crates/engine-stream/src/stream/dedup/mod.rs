//! Deduplication ids. The leader removes the repeats from a batch when it assigns the offsets.

mod state;

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_catalog::TopicConfig;
use lockgate_catalog::settings::Timestamps;
use lockgate_engine_base::api::output::{About, Level};
use lockgate_engine_base::config::limits::REPEAT_WARNING_MS;
use lockgate_storage::journal::Purpose;
use lockgate_wire::batch::{BatchError, BatchHeader, rewrite_append_time, without};
use lockgate_wire::{MonoTime, Offset, WallMs};

pub(crate) use self::state::{DedupChange, Window, WindowItem};
use self::state::{Seen, Sequences};
use super::context::StreamContext;
use crate::{Change, entry};

/// A record's index in its batch, and its id's fingerprint.
pub(super) type Id = (u32, u128);
/// The offset of the first copy, by index in the batch.
pub(super) type Repeats = BTreeMap<u32, u64>;

/// An upper bound on an id's size in the log.
pub(super) const ID_BYTES: usize = 48;
/// The largest batch together with its ids. Raft admits twice this.
/// A batch that Raft exempts as a large entry may exceed it.
pub(super) const PAIR_BYTES_MAX: usize = 7 << 20;
/// How long an idle partition keeps expired ids in memory.
const EXPIRY_LAG_MS: u64 = 30_000;

/// What to propose for a batch with ids.
pub(super) struct Filtered {
    pub(super) change: DedupChange,
    /// `None`: all records are repeats.
    pub(super) batch: Option<Bytes>,
    pub(super) repeats: Repeats,
}

/// The leader's part.
#[derive(Default)]
pub(super) struct Deduplicator {
    /// The offsets of the ids that are proposed and not applied.
    in_flight: BTreeMap<u128, u64>,
    next_warning: MonoTime,
}

impl Deduplicator {
    fn find(&self, (window, config): (&Window, &TopicConfig), time: WallMs, id: u128) -> Option<u64> {
        self.in_flight
            .get(&id)
            .copied()
            .or_else(|| window.get(id, time.0.saturating_sub_unsigned(config.dedup_window_ms)))
    }

    pub(super) fn count_repeats(&self, known: (&Window, &TopicConfig), time: WallMs, ids: &[Id]) -> usize {
        ids.iter().filter(|(_, id)| self.find(known, time, *id).is_some()).count()
    }

    pub(super) fn filter(
        &self,
        known @ (_, config): (&Window, &TopicConfig),
        (header, batch, ids): (&BatchHeader, &Bytes, &[Id]),
        (base, time): (Offset, WallMs),
    ) -> Result<Filtered, BatchError> {
        let mut new = BTreeMap::new();
        let mut repeats = Repeats::new();
        for &(index, id) in ids {
            match new.get(&id).copied().or_else(|| self.find(known, time, id)) {
                Some(first) => repeats.insert(index, first),
                None => new.insert(id, base.0 + u64::from(index) - repeats.len() as u64),
            };
        }
        let mut batch = if repeats.is_empty() {
            Some(batch.clone())
        } else {
            without(batch, |index| repeats.contains_key(&index))?
        };
        if config.timestamps == Timestamps::Append {
            batch = batch.map(|batch| rewrite_append_time(batch, time.0));
        }
        let change = DedupChange {
            ids: new.into_iter().map(|(id, offset)| Seen::new(id, offset, time)).collect(),
            crc: batch.as_deref().map(BatchHeader::parse).transpose()?.map(|header| header.crc),
            sequences: Sequences::of(header).filter(|_| !repeats.is_empty()),
            ..expiry(config, time)
        };
        Ok(Filtered { change, batch, repeats })
    }

    pub(super) fn proposed(&mut self, change: &DedupChange) {
        self.in_flight.extend(change.ids.iter().map(|seen| (seen.id(), seen.offset)));
    }

    pub(super) fn applied(&mut self, change: &DedupChange) {
        change.ids.iter().for_each(|seen| _ = self.in_flight.remove(&seen.id()));
    }

    /// Reports the ids that this change will push out of the window before their time.
    pub(super) fn report_evictions(&mut self, cx: &mut StreamContext<'_>, change: &DedupChange) {
        let window = &cx.state.stream.dedup;
        let DedupChange { max_ids, window_ms, time_ms, .. } = change;
        let excess = (window.len() + change.ids.len()).saturating_sub(*max_ids as usize).min(change.ids.len());
        let evicted = excess
            - window
                .times()
                .take(excess)
                .take_while(|time| time.saturating_add_unsigned(*window_ms) <= *time_ms)
                .count();
        cx.outbox.metrics.publish.dedup_evictions += evicted as u64;
        if evicted > 0 && self.next_warning <= cx.env.now.mono {
            self.next_warning = cx.env.now.mono.plus_ms(REPEAT_WARNING_MS);
            let id = cx.replica.partition;
            let message = format!(
                "partition {id} is at dedup_max_ids = {max_ids} and forgets ids early, so late repeats are stored; raise it"
            );
            cx.outbox.log_about(Level::Warn, About::default().of(id), message);
        }
    }
}

/// The repeats of a batch that was appended at `base`, for the response to its resend.
pub(super) fn recall(window: &Window, ids: &[Id], base: Offset) -> Repeats {
    let mut repeats = Repeats::new();
    for &(index, id) in ids {
        let own = base.0 + u64::from(index) - repeats.len() as u64;
        repeats.extend(window.get(id, i64::MIN).filter(|first| *first < own).map(|first| (index, first)));
    }
    repeats
}

/// Frees the expired ids of a partition that gets no new ones.
pub fn expire_ids(cx: &mut StreamContext<'_>) {
    let Some((oldest, topic)) = cx.state.stream.dedup.times().next().zip(cx.replica.topic()) else { return };
    if cx.replica.is_serving()
        && cx.env.may_delete()
        && cx.storage_refusal(Purpose::Change).is_none()
        && oldest.saturating_add_unsigned(topic.config.dedup_window_ms + EXPIRY_LAG_MS)
            <= cx.clock.for_ages(cx.env.now, cx.env.agreed_wall()).0
    {
        let (context, data) = entry::command(Change::Dedup(expiry(&topic.config, cx.clock.stamp(cx.env.now))));
        // A rejected proposal is repeated at the next visit.
        let _ = cx.raft.host.propose(cx.replica.group, context, data);
    }
}

fn expiry(config: &TopicConfig, time: WallMs) -> DedupChange {
    DedupChange {
        time_ms: time.0,
        window_ms: config.dedup_window_ms,
        max_ids: config.dedup_max_ids,
        ..DedupChange::default()
    }
}
