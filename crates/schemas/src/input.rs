//! Reads varints and slices from untrusted bytes. It never allocates, so a declared length costs nothing.

use crate::error::{DecodeError, Result};

/// The unread bytes.
pub(crate) struct Input<'a>(pub(crate) &'a [u8]);

impl<'a> Input<'a> {
    pub(crate) fn take(&mut self, length: u64) -> Result<&'a [u8]> {
        let split = usize::try_from(length).ok().and_then(|length| self.0.split_at_checked(length));
        let (taken, rest) = split.ok_or_else(truncated)?;
        self.0 = rest;
        Ok(taken)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk().ok_or_else(truncated)?;
        self.0 = rest;
        Ok(*taken)
    }

    pub(crate) fn varint(&mut self) -> Result<u64> {
        if self.0.is_empty() {
            return Err(truncated());
        }
        prost::encoding::decode_varint(&mut self.0).map_err(|_| DecodeError::mismatch("a number is malformed"))
    }

    pub(crate) fn zigzag(&mut self) -> Result<i64> {
        self.varint().map(|bits| (bits >> 1) as i64 ^ -((bits & 1) as i64))
    }
}

fn truncated() -> DecodeError {
    DecodeError::mismatch("they end too early")
}
