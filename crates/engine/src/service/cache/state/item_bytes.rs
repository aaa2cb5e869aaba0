//! The shared bytes of one item.
//!
//! The process's allocator rounds sizes up by as much as a quarter, which no budget accounts for. Larger items therefore
//! come from the system allocator, at the cost of a second, small allocation.

use std::alloc::System;
use std::ops::Range;
use std::sync::Arc;

use allocator_api2::boxed::Box;
use allocator_api2::vec::Vec;

/// Below these sizes, the second allocation costs more than the rounding. Above them, the system allocator would map each
/// item separately.
const EXACT_BYTES: Range<usize> = 512..120 << 10;

#[derive(Clone)]
pub(super) enum ItemBytes {
    Rounded(Arc<[u8]>),
    Exact(Arc<Box<[u8], System>>),
}

const _: () = assert!(size_of::<ItemBytes>() == size_of::<Arc<[u8]>>());

impl ItemBytes {
    pub(super) fn concat(key: &[u8], value: &[u8]) -> Self {
        let len = key.len() + value.len();
        let fill = |bytes: &mut [u8]| {
            let (head, tail) = bytes.split_at_mut(key.len());
            head.copy_from_slice(key);
            tail.copy_from_slice(value);
        };
        if EXACT_BYTES.contains(&len) {
            let mut bytes = Vec::with_capacity_in(len, System);
            bytes.resize(len, 0);
            fill(&mut bytes);
            return Self::Exact(Arc::new(bytes.into_boxed_slice()));
        }
        let mut bytes: Arc<[u8]> = std::iter::repeat_n(0, len).collect();
        fill(Arc::get_mut(&mut bytes).expect("it is not shared yet"));
        Self::Rounded(bytes)
    }
}

impl AsRef<[u8]> for ItemBytes {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Rounded(bytes) => bytes,
            Self::Exact(bytes) => bytes,
        }
    }
}
