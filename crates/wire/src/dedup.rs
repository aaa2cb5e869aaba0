//! Where the records of a batch are, when some of them were repeats.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};

/// The payload of a publish response.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Repeats(Vec<(u32, u64)>);

impl Repeats {
    /// Encodes the first copies' offsets, given by index in the batch.
    pub fn encode(repeats: &BTreeMap<u32, u64>) -> Vec<Bytes> {
        let bytes =
            repeats.iter().flat_map(|(index, offset)| index.to_le_bytes().into_iter().chain(offset.to_le_bytes()));
        if repeats.is_empty() { Vec::new() } else { vec![bytes.collect()] }
    }

    /// Decodes a payload.
    pub fn decode(mut payload: &[u8]) -> Self {
        Self(std::iter::from_fn(|| payload.try_get_u32_le().ok().zip(payload.try_get_u64_le().ok())).collect())
    }

    /// The offset of the record with this index in the batch, and whether that is an earlier copy's.
    pub fn locate(&self, base_offset: u64, index: u32) -> (u64, bool) {
        match self.0.binary_search_by_key(&index, |(index, _)| *index) {
            Ok(at) => (self.0[at].1, true),
            Err(before) => (base_offset.saturating_add(u64::from(index).saturating_sub(before as u64)), false),
        }
    }
}
