//! Damage that the scrub or a reader found in a partition's segments. Each location is logged once. The partition keeps
//! serving, and reads of a damaged location fail. If other replicas exist, this one is rebuilt from them.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_engine_base::api::output::{About, EventKind, Level};
use lockgate_engine_base::config::limits::DAMAGED_PLACES;
use lockgate_engine_base::runtime::Outbox;
use lockgate_storage::disk::DiskResult;
use lockgate_storage::segment::{Damage, Scrub, ScrubPosition, Scrubbed};
use lockgate_wire::PartitionId;

use super::Log;

/// The known damaged locations, kept until they are read without error or retention removes them.
#[derive(Default)]
pub struct Damaged(BTreeMap<ScrubPosition, Place>);

struct Place {
    words: String,
    /// The damage affects readers.
    is_of_log: bool,
}

impl Damaged {
    /// Records damage that a reader found before the scrub did.
    pub fn met(&mut self, outbox: &mut Outbox, id: PartitionId, place: ScrubPosition, words: String) {
        if self.0.is_empty() {
            outbox.find_missing_files(id);
        }
        if self.0.len() < DAMAGED_PLACES {
            self.0.entry(place).or_insert(Place { words, is_of_log: true });
        }
    }

    /// Whether this log has damage that affects readers.
    #[inline]
    pub fn is_of_log(&self, log: &Log) -> bool {
        !self.0.is_empty() && self.0.range((log.segments.start_offset(), 0)..).any(|(_, place)| place.is_of_log)
    }

    /// A read of the scrub has ended.
    pub fn scrubbed(
        &mut self,
        outbox: &mut Outbox,
        id: PartitionId,
        log: &mut Log,
        scrub: &mut Scrub,
        result: DiskResult<Bytes>,
    ) {
        let start = log.segments.start_offset();
        let known = &mut self.0;
        known.retain(|(segment, _), _| *segment >= start);
        match log.segments.scrubbed(scrub, result) {
            Scrubbed::Nothing => {}
            Scrubbed::Good(from) => {
                let to = scrub.place();
                known.retain(|place, _| !(from..to).contains(place));
            }
            Scrubbed::Damaged(place, damage) => {
                if known.len() < DAMAGED_PLACES && !known.contains_key(&place) {
                    let words = describe(id, &damage);
                    let about = About::event(EventKind::DamageFound).of(id);
                    outbox.log_about(Level::Error, about, words.as_str());
                    if known.is_empty() {
                        outbox.find_missing_files(id);
                    }
                    known.insert(place, Place { words, is_of_log: matches!(damage, Damage::Log(_)) });
                }
            }
        }
    }

    /// The number of known damaged locations, and a description of the first.
    pub fn places(&self, log: &Log) -> (usize, Option<&str>) {
        // Retention may have removed some since the last read.
        let kept = self.0.range((log.segments.start_offset(), 0)..);
        let mut kept = kept.map(|(_, place)| place.words.as_str()).peekable();
        let first = kept.peek().copied();
        (kept.count(), first)
    }
}

fn describe(id: PartitionId, damage: &Damage) -> String {
    match damage {
        Damage::Log(error) => {
            format!(
                "the scrub found damage in partition {id}: {error}. Reads of this range fail; all other data is served"
            )
        }
        Damage::Seal { path, reason } => format!(
            "the scrub found damage in partition {id}: {path} is damaged: {reason}. Readers are not affected, and it \
             is rebuilt at the next start"
        ),
    }
}
