//! The shared key and value of one item.
//!
//! The process's allocator rounds sizes up by as much as a quarter, which no budget accounts for. Larger items therefore
//! come from the system allocator, at the cost of a second, small allocation.

use std::alloc::System;
use std::ops::Range;
use std::sync::Arc;

use super::collection::Collection;
use super::paged::Paged;

/// Below these sizes, the second allocation costs more than the rounding. Above them, the system allocator would map each
/// item separately.
const EXACT_BYTES: Range<usize> = 512..120 << 10;

#[derive(Clone)]
pub(super) enum ItemBytes {
    Rounded(Arc<[u8]>),
    Indirect(Arc<Indirect>),
}

/// A third variant of [`ItemBytes`] would enlarge every item.
#[derive(Clone)]
pub(super) enum Indirect {
    Exact(Box<[u8], System>),
    /// With its key.
    Structured(Box<(Box<[u8]>, Structure)>),
}

/// A value that is not one run of bytes.
#[derive(Clone)]
pub(super) enum Structure {
    Collection(Collection),
    Paged(Paged),
}

const _: () = assert!(size_of::<ItemBytes>() == size_of::<Arc<[u8]>>());

impl ItemBytes {
    pub(super) fn concat<const N: usize>(parts: [&[u8]; N]) -> Self {
        let len = parts.iter().map(|part| part.len()).sum();
        let fill = |mut bytes: &mut [u8]| {
            for part in parts {
                bytes.split_off_mut(..part.len()).expect("the parts fit").copy_from_slice(part);
            }
        };
        if EXACT_BYTES.contains(&len) {
            let mut bytes = Vec::with_capacity_in(len, System);
            bytes.resize(len, 0);
            fill(&mut bytes);
            return Self::Indirect(Arc::new(Indirect::Exact(bytes.into_boxed_slice())));
        }
        let mut bytes: Arc<[u8]> = std::iter::repeat_n(0, len).collect();
        fill(Arc::get_mut(&mut bytes).expect("it is not shared yet"));
        Self::Rounded(bytes)
    }

    pub(super) fn structured(key: &[u8], structure: Structure) -> Self {
        Self::Indirect(Arc::new(Indirect::Structured(Box::new((key.into(), structure)))))
    }

    pub(super) fn structure(&self) -> Option<&Structure> {
        let Self::Indirect(indirect) = self else { return None };
        if let Indirect::Structured(keyed) = &**indirect { Some(&keyed.1) } else { None }
    }

    pub(super) fn structure_mut(&mut self) -> Option<&mut Structure> {
        self.structure()?;
        let Self::Indirect(indirect) = self else { return None };
        if let Indirect::Structured(keyed) = Arc::make_mut(indirect) { Some(&mut keyed.1) } else { None }
    }
}

impl AsRef<[u8]> for ItemBytes {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Rounded(bytes) => bytes,
            Self::Indirect(indirect) => match &**indirect {
                Indirect::Exact(bytes) => bytes,
                Indirect::Structured(keyed) => &keyed.0,
            },
        }
    }
}
