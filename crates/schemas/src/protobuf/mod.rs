//! Protobuf. `protox` compiles the schema, and `prost-reflect` decodes the messages.

mod built_in;
mod census;
mod files;
mod json;

use prost::Message;
use prost_reflect::{FileDescriptor, MessageDescriptor};

use crate::error::{DecodeError, Result};
use crate::framing::Framed;
use crate::input::Input;
use crate::schema::{Decoded, Format, Source};

pub(crate) struct Schema(FileDescriptor);

impl Schema {
    pub(crate) fn compile(source: &Source) -> Result<Self> {
        files::compile(source).map(Self)
    }

    pub(crate) fn built_in_bytes(&self) -> usize {
        let built_in = self.0.parent_pool().file_descriptor_protos().filter(|file| file.name().starts_with("google/"));
        built_in.map(Message::encoded_len).sum()
    }

    pub(crate) fn decode(&self, framed: &Framed) -> Result<Decoded> {
        let mut body = Input(&framed.body);
        let message = match &framed.header {
            Some(header) => self.message(&mut Input(header))?,
            None => self.message(&mut body)?,
        };
        let json = json::to_json(&message, framed.body.slice(framed.body.len() - body.0.len()..))?;
        Ok(Decoded { format: Format::Protobuf, type_name: Some(message.full_name().into()), json })
    }

    /// Reads the path to the message type: a count, and an index for each level. The count 0 means the first message.
    fn message(&self, indexes: &mut Input<'_>) -> Result<MessageDescriptor> {
        let count = indexes.zigzag()?;
        if count < 0 {
            return Err(DecodeError::mismatch("the number of message indexes is negative"));
        }
        let first = if count == 0 { 0 } else { indexes.zigzag()? };
        let mut message = nth(|| self.0.messages(), first)?;
        for _ in 1..count {
            message = nth(|| message.child_messages(), indexes.zigzag()?)?;
        }
        Ok(message)
    }
}

/// A map field implies a nested message, which a serializer counts only if it works from a compiled descriptor. That
/// message is never a record's type, so an index that selects it was counted without them.
fn nth<I: Iterator<Item = MessageDescriptor>>(messages: impl Fn() -> I, index: i64) -> Result<MessageDescriptor> {
    let is_declared = |message: &MessageDescriptor| !message.is_map_entry();
    let find = |at| messages().nth(at).filter(is_declared).or_else(|| messages().filter(is_declared).nth(at));
    let message = usize::try_from(index).ok().and_then(find);
    message.ok_or_else(|| DecodeError::mismatch(format!("it has no message at index {index}")))
}
