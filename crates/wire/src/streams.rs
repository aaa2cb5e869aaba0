//! The ids, arguments and results of operations on Redis streams. `proto/streams.proto` lists the operations.

use std::fmt;

use bytes::Bytes;
use prost::Message;

use crate::elements::{Unpack, push};
use crate::proto::{CacheResult, ElementAction, StreamId, StreamOptions, StreamResult};

/// The longest name of a group or a consumer.
pub const MAX_NAME_BYTES: usize = 1024;

impl StreamId {
    /// The highest id.
    pub const MAX: Self = Self { ms: u64::MAX, sequence: u64::MAX };

    fn of_number(number: u128) -> Self {
        Self { ms: (number >> 64) as u64, sequence: number as u64 }
    }

    fn number(self) -> u128 {
        u128::from(self.ms) << 64 | u128::from(self.sequence)
    }

    /// The next id, if there is one.
    pub fn successor(self) -> Option<Self> {
        self.number().checked_add(1).map(Self::of_number)
    }

    /// The previous id, if there is one.
    pub fn predecessor(self) -> Option<Self> {
        self.number().checked_sub(1).map(Self::of_number)
    }

    /// Its form as a packed argument.
    pub fn to_bytes(self) -> [u8; 16] {
        self.number().to_be_bytes()
    }

    /// The inverse of [`Self::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self::of_number(u128::from_be_bytes(bytes.try_into().ok()?)))
    }

    /// Parses `MS-SEQUENCE`, or `MS` with this sequence.
    pub fn parse(text: &[u8], sequence: u64) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        Some(match text.split_once('-') {
            Some((ms, sequence)) => Self { ms: ms.parse().ok()?, sequence: sequence.parse().ok()? },
            None => Self { ms: text.parse().ok()?, sequence },
        })
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.sequence)
    }
}

impl StreamOptions {
    /// The packed arguments of an operation that has no others.
    pub fn pack(&self) -> Bytes {
        self.encode_length_delimited_to_vec().into()
    }

    /// The same with fields and values, or ids.
    pub fn pack_with<T: AsRef<[u8]>>(&self, rest: &[T]) -> Bytes {
        /// Enough for those of most additions.
        const OPTIONS_BYTES: usize = 16;
        let mut packed =
            Vec::with_capacity(OPTIONS_BYTES + rest.iter().map(|one| one.as_ref().len() + 4).sum::<usize>());
        self.encode_length_delimited(&mut packed).expect("a vector grows");
        rest.iter().for_each(|one| push(&mut packed, &[one.as_ref()]));
        packed.into()
    }

    /// Takes the first argument. `None`: it is malformed.
    pub fn take(arguments: &mut Unpack<'_>) -> Option<Self> {
        Self::decode(arguments.next()?).ok()
    }
}

impl StreamResult {
    /// Decodes an operation's result. That of a missing key is empty. `None`: it is malformed.
    pub fn of(result: &CacheResult) -> Option<Self> {
        Self::decode(result.value.clone()).ok()
    }

    /// Its form as a result's value.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }
}

impl ElementAction {
    /// Whether only streams have it.
    pub fn is_for_streams(self) -> bool {
        (Self::StreamRange..=Self::ConsumerDelete).contains(&self)
    }

    /// Whether it gives entries to a group's consumer.
    pub fn is_delivery(self) -> bool {
        matches!(self, Self::GroupRead | Self::GroupClaim | Self::GroupAutoClaim)
    }
}

/// Whether these arguments fit an action that is [for streams](ElementAction::is_for_streams).
pub(crate) fn is_valid(action: ElementAction, mut arguments: Unpack<'_>) -> bool {
    let Some(options) = StreamOptions::take(&mut arguments) else { return false };
    let count = arguments.count();
    options.group.len().max(options.consumer().len()) <= MAX_NAME_BYTES
        && options.count.max(options.deliveries).is_none_or(|number| i64::try_from(number).is_ok())
        && match action {
            ElementAction::StreamAdd => count > 0 && count.is_multiple_of(2),
            ElementAction::StreamDelete | ElementAction::GroupAck | ElementAction::GroupClaim => {
                arguments.all(|id| StreamId::from_bytes(id).is_some())
            }
            _ => count == 0,
        }
}
