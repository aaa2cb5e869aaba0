//! Checks the depth of an encoded message and counts its values, before the decoder allocates anything for them.

use prost::encoding::{WireType, decode_key};
use prost_reflect::{Kind, MessageDescriptor};

use crate::error::{DecodeError, Result};
use crate::input::Input;
use crate::limits::{MAX_DEPTH, MAX_PROTOBUF_VALUES};

/// The values of one key or value so far, including those inside `Any` messages.
#[derive(Default)]
pub(super) struct Census(usize);

impl Census {
    /// Reads to the end of the input or of a group. An unknown group has no descriptor.
    pub(super) fn add(
        &mut self,
        message: Option<&MessageDescriptor>,
        input: &mut Input<'_>,
        depth: usize,
    ) -> Result<()> {
        if depth >= MAX_DEPTH {
            return Err(DecodeError::TooDeep);
        }
        while !input.0.is_empty() {
            self.count(1)?;
            let (number, wire_type) = decode_key(&mut input.0).map_err(DecodeError::mismatch)?;
            let kind = || kind_of(message?, number);
            match wire_type {
                WireType::Varint => drop(input.varint()?),
                WireType::SixtyFourBit => drop(input.take(8)?),
                WireType::ThirtyTwoBit => drop(input.take(4)?),
                WireType::StartGroup => self.add(kind().as_ref().and_then(Kind::as_message), input, depth + 1)?,
                WireType::EndGroup => break,
                WireType::LengthDelimited => {
                    let length = input.varint()?;
                    let content = input.take(length)?;
                    match kind() {
                        Some(Kind::Message(inner)) => self.add(Some(&inner), &mut Input(content), depth + 1)?,
                        Some(kind) => self.count(packed_elements(&kind, content))?,
                        None => {}
                    }
                }
            }
        }
        Ok(())
    }

    fn count(&mut self, values: usize) -> Result<()> {
        self.0 += values;
        if self.0 > MAX_PROTOBUF_VALUES { Err(DecodeError::TooManyValues) } else { Ok(()) }
    }
}

fn kind_of(message: &MessageDescriptor, number: u32) -> Option<Kind> {
    let field = message.get_field(number).map(|field| field.kind());
    field.or_else(|| message.get_extension(number).map(|extension| extension.kind()))
}

fn packed_elements(kind: &Kind, content: &[u8]) -> usize {
    match kind.wire_type() {
        WireType::Varint => content.iter().filter(|byte| **byte < 0x80).count(),
        WireType::ThirtyTwoBit => content.len() / 4,
        WireType::SixtyFourBit => content.len() / 8,
        WireType::LengthDelimited | WireType::StartGroup | WireType::EndGroup => 0,
    }
}
