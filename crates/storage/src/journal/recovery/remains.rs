//! Judges the remains of a write that fails its checksums, and that no later write declares synced.
//!
//! A crash leaves each sector of a write either new or as it was before. A write that has such an old sector never
//! finished, and was never confirmed. One that no mix of old and new sectors explains may have been confirmed, and then
//! damaged.

use std::collections::BTreeSet;
use std::ops::Range;

use lockgate_wire::GroupId;

use crate::journal::express::format::CONTENT_BYTES;
use crate::journal::format::{
    RECORD_HEADER_BYTES, RecordHeader, SECTOR_BYTES, WRITE_HEADER_BYTES, WriteHeader, record_bytes,
};

/// The polynomial of CRC-32C, with its bits reflected.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// A record of 2^n bits is searched for an error of up to this number less n adjacent bits, and at least of one. An old
/// sector then passes for such an error about once in 65,000 times, and more often only in records above 8 KiB.
const BURST_BUDGET_BITS: u32 = 17;
/// An old sector that has fewer bytes of a record often differs from them by only a few bits.
const SHORT_PART_BYTES: usize = 4;
/// This many nonzero bytes in an unused sector are noise, and not the remains of a write.
const NOISE_BYTES: usize = 8;

/// What a write has overwritten.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Medium {
    /// A new journal file, which had only zeros.
    Zeros,
    /// A recycled journal file.
    Stale,
    /// The express file, whose blocks each start with a tag.
    Ring,
}

/// Why a write is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Cause {
    /// It has a sector that was never written.
    Torn,
    /// It may have a sector of an earlier write, which cannot be told from a damaged one.
    Unknown,
    /// No crash leaves it.
    Corrupt,
}

/// What is known about one write.
#[derive(Debug)]
pub(super) struct Finding {
    /// `None`: it is intact.
    pub(super) cause: Option<Cause>,
    /// The groups of its records; `None` if some are unreadable.
    pub(super) groups: Option<BTreeSet<GroupId>>,
}

/// The bytes from the start of a write on, without the tags of the express file.
#[derive(Clone, Copy)]
pub(super) struct Remains<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) medium: Medium,
}

impl Remains<'_> {
    /// Examines a write with a valid header.
    pub(super) fn examine(self, header: &WriteHeader) -> Finding {
        let mut groups = BTreeSet::new();
        let mut cause = None;
        let mut chain = header.chain;
        let mut at = WRITE_HEADER_BYTES;
        // A valid header shows that the sector with its checksum is new.
        let mut new_sector = 0;
        for later in (0..header.count).rev() {
            let Some(raw) = self.bytes.get(at..at + RECORD_HEADER_BYTES) else {
                return Finding { cause: cause.or(Some(Cause::Unknown)), groups: None };
            };
            let Some((record, after)) = RecordHeader::decode(raw, chain) else {
                // An old header in the same place has a similar end, but another checksum.
                let (syndrome, similar_from) = (RecordHeader::syndrome(raw, chain), self.sector(at) + 1);
                let judge = || self.judge(at..at + RECORD_HEADER_BYTES, syndrome, new_sector, similar_from);
                return Finding { cause: Some(cause.unwrap_or_else(judge)), groups: None };
            };
            groups.insert(record.group);
            chain = after;
            new_sector = self.sector(at);
            let body = at + RECORD_HEADER_BYTES..at + RECORD_HEADER_BYTES + record.body_bytes as usize;
            at += record_bytes(record.body_bytes as usize);
            if cause.is_none() {
                cause = match self.bytes.get(body.clone()).map(|bytes| crc32c::crc32c(bytes) ^ record.body_crc) {
                    Some(0) => None,
                    Some(syndrome) => {
                        // After a single error, the next header is valid.
                        let next = self.bytes.get(at..).and_then(|rest| RecordHeader::decode(rest, chain));
                        let similar_from = if later == 0 || next.is_some() { usize::MAX } else { 0 };
                        Some(self.judge(body, syndrome, new_sector, similar_from))
                    }
                    None => Some(Cause::Unknown),
                };
            }
        }
        Finding { cause, groups: Some(groups) }
    }

    /// Examines a block without a valid write header, at which a write would continue the chain. [`Cause::Unknown`] is
    /// also the result if nothing was written there.
    pub(super) fn examine_headless(self, chain: u32) -> Cause {
        // The first record shares the header's sector.
        let rest = self.bytes.get(WRITE_HEADER_BYTES..SECTOR_BYTES).unwrap_or_default();
        if RecordHeader::decode(rest, chain).is_some() {
            return Cause::Corrupt;
        }
        match self.medium {
            Medium::Zeros if rest.iter().filter(|byte| **byte != 0).count() > NOISE_BYTES => Cause::Corrupt,
            Medium::Zeros => Cause::Torn,
            Medium::Stale | Medium::Ring => Cause::Unknown,
        }
    }

    /// Judges bytes whose checksum differs from the expected one by `syndrome`. From the sector `similar_from` on, old data
    /// may differ from them by only a few bits.
    fn judge(self, range: Range<usize>, syndrome: u32, new_sector: usize, similar_from: usize) -> Cause {
        let sectors = self.sector(range.start).max(new_sector + 1)..self.sector(range.end - 1) + 1;
        let is_blank = |sector: usize| {
            self.medium == Medium::Zeros
                && self.bytes.iter().skip(sector * SECTOR_BYTES).take(SECTOR_BYTES).all(|byte| *byte == 0)
        };
        let burst = find_burst(syndrome, range.len()).map(|at| self.sector(range.start + at));
        let may_be_old = |sector: usize| {
            let part = || range.clone().filter(|at| self.sector(*at) == sector).map(|at| self.bytes[at]);
            match self.medium {
                Medium::Zeros => is_blank(sector),
                // Much of an earlier write is padding.
                Medium::Stale | Medium::Ring => {
                    let is_plain = || part().count() < SHORT_PART_BYTES || part().all(|byte| byte == 0);
                    sectors.contains(&sector) && (sector >= similar_from || is_plain())
                }
            }
        };
        if sectors.is_empty() || burst.is_some_and(|sector| !may_be_old(sector)) {
            return Cause::Corrupt;
        }
        match self.medium {
            Medium::Zeros if sectors.into_iter().any(is_blank) => Cause::Torn,
            Medium::Zeros => Cause::Corrupt,
            Medium::Stale | Medium::Ring => Cause::Unknown,
        }
    }

    fn sector(self, at: usize) -> usize {
        let tags = if self.medium == Medium::Ring { at / CONTENT_BYTES + 1 } else { 0 };
        (at + tags) / SECTOR_BYTES
    }
}

/// The byte at which an error of a few adjacent bits explains a syndrome, if there is one. A checksum is linear, so
/// running its register backwards reaches the error's own pattern.
fn find_burst(mut syndrome: u32, bytes: usize) -> Option<usize> {
    let bits = 8 * bytes;
    let width = BURST_BUDGET_BITS.saturating_sub(bits.next_power_of_two().ilog2()).max(1);
    // The stored checksum itself may have the error.
    if syndrome.is_power_of_two() {
        return Some(0);
    }
    (0..bits).rev().find_map(|bit| {
        syndrome = if syndrome >> 31 == 1 { (syndrome ^ POLYNOMIAL) << 1 | 1 } else { syndrome << 1 };
        (syndrome >> width == 0).then_some(bit / 8)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flipped_bit_is_located() {
        let intact = vec![7; 100_000];
        for (at, bit) in [(0, 0), (511, 7), (50_000, 3), (99_990, 5)] {
            let mut flipped = intact.clone();
            flipped[at] ^= 1 << bit;
            assert_eq!(find_burst(crc32c::crc32c(&intact) ^ crc32c::crc32c(&flipped), intact.len()), Some(at));
        }
    }
}
