//! What a scrub or a reader found damaged in a partition's segments. It is told once for each place. The partition goes on, and whoever
//! reads a damaged place is refused as before; one that has other replicas is [replaced](Partition::is_to_be_replaced) by what they have.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_storage::disk::{DiskResult, FileOp};
use lockgate_storage::segment::{Damage, Scrub, ScrubPosition, Scrubbed};
use lockgate_wire::{Offset, PartitionId};

use super::Partition;
use crate::core::Core;
use crate::limits::{DAMAGED_PLACES, SCRUB_READ_BYTES};
use crate::output::{About, EventKind, Level};

/// The places that are known to be damaged, until they are read without a fault or retention removes them.
#[derive(Default)]
pub(super) struct Damaged(BTreeMap<ScrubPosition, Place>);

struct Place {
    words: String,
    /// Readers meet it.
    is_of_log: bool,
}

impl Damaged {
    /// A reader met damage there before the scrub did.
    pub(super) fn met(&mut self, place: ScrubPosition, words: String) {
        if self.0.len() < DAMAGED_PLACES {
            self.0.entry(place).or_insert(Place { words, is_of_log: true });
        }
    }

    /// Whether there is damage that readers meet, in a log that begins with this segment.
    pub(super) fn is_of_log(&self, start: Offset) -> bool {
        self.0.range((start, 0)..).any(|(_, place)| place.is_of_log)
    }
}

impl Partition {
    /// Plans the next read of a scrub of this partition. `None` at the end of what is sealed.
    pub(crate) fn scrub(&self, scrub: &mut Scrub) -> Option<FileOp> {
        self.log.segments.scrub(scrub, SCRUB_READ_BYTES)
    }

    /// That read ended.
    pub(crate) fn scrubbed(&mut self, core: &mut Core, scrub: &mut Scrub, result: DiskResult<Bytes>) {
        let start = self.log.segments.start_offset();
        let known = &mut self.damaged.0;
        known.retain(|(segment, _), _| *segment >= start);
        match self.log.segments.scrubbed(scrub, result) {
            Scrubbed::Nothing => {}
            Scrubbed::Good(from) => {
                let to = scrub.place();
                known.retain(|place, _| !(from..to).contains(place));
            }
            Scrubbed::Damaged(place, damage) => {
                if known.len() < DAMAGED_PLACES && !known.contains_key(&place) {
                    let words = tell(self.id, &damage);
                    let about = About::event(EventKind::DamageFound).of(self.id);
                    core.tell(Level::Error, about, words.as_str());
                    known.insert(place, Place { words, is_of_log: matches!(damage, Damage::Log(_)) });
                }
            }
        }
    }

    /// How many places are known to be damaged, and the first of them in words.
    pub(crate) fn damaged_places(&self) -> (usize, Option<&str>) {
        // Retention may have removed some since the last read.
        let kept = self.damaged.0.range((self.log.segments.start_offset(), 0)..);
        let mut kept = kept.map(|(_, place)| place.words.as_str()).peekable();
        let first = kept.peek().copied();
        (kept.count(), first)
    }
}

fn tell(id: PartitionId, damage: &Damage) -> String {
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
