//! Redis's string format of a HyperLogLog, with its hash and its estimator, so that values can move between the two.
//!
//! The header has `HYLL`, the encoding, three unused bytes and a cached estimate. The dense encoding packs 6-bit
//! registers, low bits first. The sparse one has runs: `00nnnnnn` and `01nnnnnn nnnnnnnn` are n + 1 zeros, and
//! `1vvvvvnn` is n + 1 times v + 1.

use crate::reply::Failure;

const INDEX_BITS: usize = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
const RANK_BITS: usize = 64 - INDEX_BITS;
const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * 6 / 8;
pub(crate) const MAX_SPARSE_BYTES: usize = 3_000;
const MAX_SPARSE_RANK: u8 = 32;
/// In the header's last byte: the cached estimate is out of date.
const STALE: u8 = 0x80;

/// Checks a value's header.
pub(super) fn is_dense(value: &[u8]) -> Result<bool, Failure> {
    match value.strip_prefix(b"HYLL") {
        Some([0, ..]) if value.len() == DENSE_BYTES => Ok(true),
        Some([1, ..]) if value.len() >= HEADER_BYTES => Ok(false),
        _ => Err(Failure("WRONGTYPE Key is not a valid HyperLogLog string value.".into())),
    }
}

/// MurmurHash64A, with Redis's seed.
fn hash(element: &[u8]) -> u64 {
    let multiply = |word: u64| word.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let fold = |word: u64| word ^ (word >> 47);
    let ((words, tail), mut state) = (element.as_chunks(), 0xadc8_3b19 ^ multiply(element.len() as u64));
    for word in words {
        state = multiply(state ^ multiply(fold(multiply(u64::from_le_bytes(*word)))));
    }
    if !tail.is_empty() {
        state = multiply(state ^ tail.iter().rev().fold(0_u64, |word, byte| word << 8 | u64::from(*byte)));
    }
    fold(multiply(fold(state)))
}

/// An element's register, and its rank.
fn locate(element: &[u8]) -> (usize, u8) {
    let hash = hash(element);
    (hash as usize % REGISTERS, (hash >> INDEX_BITS | 1 << RANK_BITS).trailing_zeros() as u8 + 1)
}

fn unpack([low, middle, high]: [u8; 3]) -> [u8; 4] {
    [low, low >> 6 | middle << 2, middle >> 4 | high << 4, high >> 2].map(|rank| rank & 63)
}

fn pack([first, second, third, fourth]: [u8; 4]) -> [u8; 3] {
    [first | second << 6, second >> 2 | third << 4, third >> 4 | fourth << 2]
}

/// Adds an element to a dense value, and appends the positions of the bytes that change.
pub(super) fn add_dense(value: &mut [u8], element: &[u8], changed: &mut Vec<usize>) {
    let (index, rank) = locate(element);
    let start = HEADER_BYTES + index / 4 * 3;
    let mut ranks = unpack([value[start], value[start + 1], value[start + 2]]);
    if ranks[index % 4] >= rank {
        return;
    }
    ranks[index % 4] = rank;
    for (at, byte) in (start..).zip(pack(ranks)).chain([(HEADER_BYTES - 1, value[HEADER_BYTES - 1] | STALE)]) {
        changed.extend((std::mem::replace(&mut value[at], byte) != byte).then_some(at));
    }
}

/// A decoded HyperLogLog.
pub(super) struct Sketch {
    ranks: Vec<u8>,
    is_dense: bool,
}

impl Sketch {
    pub(super) fn empty() -> Self {
        Self { ranks: vec![0; REGISTERS], is_dense: false }
    }

    /// Returns whether a register has changed.
    pub(super) fn add(&mut self, element: &[u8]) -> bool {
        let (index, rank) = locate(element);
        let before = self.ranks[index];
        self.ranks[index] = before.max(rank);
        rank > before
    }

    pub(super) fn merge(&mut self, value: &[u8]) -> Result<(), Failure> {
        if !is_dense(value)? {
            let merged = self.merge_runs(&value[HEADER_BYTES..]);
            return merged.ok_or_else(|| Failure("INVALIDOBJ Corrupted HLL object detected".into()));
        }
        let others = value[HEADER_BYTES..].as_chunks().0.iter().flat_map(|bytes| unpack(*bytes));
        self.ranks.iter_mut().zip(others).for_each(|(own, other)| *own = other.max(*own));
        self.is_dense = true;
        Ok(())
    }

    fn merge_runs(&mut self, mut runs: &[u8]) -> Option<()> {
        let mut rest = &mut self.ranks[..];
        while let Some(&byte) = runs.split_off_first() {
            let (rank, last) = match byte >> 6 {
                0 => (0, usize::from(byte)),
                1 => (0, usize::from(byte & 63) << 8 | usize::from(*runs.split_off_first()?)),
                _ => ((byte >> 2 & 31) + 1, usize::from(byte & 3)),
            };
            rest.split_off_mut(..=last)?.iter_mut().for_each(|own| *own = rank.max(*own));
        }
        rest.is_empty().then_some(())
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let runs = if self.is_dense { None } else { self.runs() };
        let mut value = [&b"HYLL"[..], &[u8::from(runs.is_some())], &[0; 10], &[STALE]].concat();
        match runs {
            Some(runs) => value.extend(runs),
            None => value.extend(self.ranks.as_chunks().0.iter().flat_map(|ranks| pack(*ranks))),
        }
        value
    }

    /// `None`: it has outgrown the sparse encoding.
    fn runs(&self) -> Option<Vec<u8>> {
        let mut runs = Vec::<u8>::new();
        for run in self.ranks.chunk_by(|one, next| one == next) {
            match (run[0], run.len() as u16 - 1) {
                (0, last @ ..64) => runs.push(last as u8),
                (0, last) => runs.extend((0x4000 | last).to_be_bytes()),
                (rank @ 1..=MAX_SPARSE_RANK, _) => {
                    runs.extend(run.chunks(4).map(|part| 0x80 | (rank - 1) << 2 | (part.len() as u8 - 1)));
                }
                _ => return None,
            }
        }
        (HEADER_BYTES + runs.len() <= MAX_SPARSE_BYTES).then_some(runs)
    }

    /// Ertl's improved estimator.
    pub(super) fn estimate(&self) -> i64 {
        let (mut counts, registers) = ([0_u32; 64], REGISTERS as f64);
        self.ranks.iter().for_each(|rank| counts[usize::from(*rank)] += 1);
        let counts = counts.map(f64::from);
        let saturated = registers * tau(1.0 - counts[RANK_BITS + 1] / registers);
        let sum = counts[1..=RANK_BITS].iter().rev().fold(saturated, |sum, count| (sum + count) / 2.0);
        let sum = sum + registers * sigma(counts[0] / registers);
        (std::f64::consts::LOG2_E / 2.0 * registers * registers / sum).round() as i64
    }
}

/// The terms of each series. Later ones are below the precision of a double.
const TERMS: i32 = 40;

/// The correction for the share of empty registers.
fn sigma(mut share: f64) -> f64 {
    let first = if share == 1.0 { f64::INFINITY } else { share };
    (0..TERMS).fold(first, |sum, term| {
        share *= share;
        sum + share * 2_f64.powi(term)
    })
}

/// The correction for the share of registers that are not saturated.
fn tau(mut share: f64) -> f64 {
    let sum = (1..=TERMS).fold(1.0 - share, |sum, term| {
        share = share.sqrt();
        sum - (1.0 - share).powi(2) * 0.5_f64.powi(term)
    });
    sum / 3.0
}
