//! Confluent's wire format, in which a key or value names its schema in a prefix or in a record header.
//!
//! A prefix is the byte 0 and a big-endian id of four bytes. A header has the same, or the byte 1 and a GUID of 16 bytes.
//! For Protobuf, the indexes of the message type follow the id, wherever that is.

use std::fmt;

use apache_avro::Uuid;
use bytes::Bytes;
use lockgate_wire::batch::RecordHeader;

/// The part of a record that is decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part {
    /// The key.
    Key,
    /// The value.
    Value,
}

impl Part {
    /// `key` or `value`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Value => "value",
        }
    }

    const fn header(self) -> &'static str {
        match self {
            Self::Key => "__key_schema_id",
            Self::Value => "__value_schema_id",
        }
    }
}

/// Identifies a schema in the registry.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum SchemaId {
    /// A positive number.
    Number(u32),
    /// A GUID.
    Guid([u8; 16]),
}

impl SchemaId {
    /// Also returns the bytes after the id.
    fn split(bytes: &Bytes) -> Option<(Self, Bytes)> {
        let (id, rest) = match bytes.split_first()? {
            (0, rest) => {
                let (number, rest) = rest.split_first_chunk()?;
                // Ids start at 1, so a small big-endian number of eight bytes is not mistaken for a prefix.
                (Self::Number(u32::try_from(i32::from_be_bytes(*number)).ok().filter(|id| *id > 0)?), rest)
            }
            (1, rest) => rest.split_first_chunk().map(|(guid, rest)| (Self::Guid(*guid), rest))?,
            _ => return None,
        };
        Some((id, bytes.slice(bytes.len() - rest.len()..)))
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => write!(f, "{number}"),
            Self::Guid(guid) => write!(f, "{}", Uuid::from_bytes(*guid)),
        }
    }
}

/// A key or value that names its schema.
#[derive(Clone, Debug)]
pub struct Framed {
    /// Its schema.
    pub id: SchemaId,
    pub(crate) part: Part,
    /// The rest of the header, if the id was there.
    pub(crate) header: Option<Bytes>,
    /// The key or value, without its prefix.
    pub(crate) body: Bytes,
}

impl Framed {
    /// Recognizes the wire format in a record's key or value. A header takes precedence over a prefix.
    pub fn find(part: Part, bytes: Option<&Bytes>, headers: &[RecordHeader]) -> Option<Self> {
        let bytes = bytes?;
        let header = headers.iter().rfind(|header| header.name == part.header());
        if let Some((id, rest)) = header.and_then(|header| SchemaId::split(header.value.as_ref()?)) {
            return Some(Self { id, part, header: Some(rest), body: bytes.clone() });
        }
        // No serializer writes a GUID as a prefix, and other binary data often starts with the byte 1.
        let (id, body) = SchemaId::split(bytes).filter(|(id, _)| matches!(id, SchemaId::Number(_)))?;
        Some(Self { id, part, header: None, body })
    }

    /// Copies the bytes, so that it does not keep the record's whole batch in memory.
    pub fn detached(self) -> Self {
        let header = self.header.as_deref().map(Bytes::copy_from_slice);
        Self { header, body: Bytes::copy_from_slice(&self.body), ..self }
    }

    /// The bytes that it holds.
    pub fn size(&self) -> usize {
        self.body.len() + self.header.as_ref().map_or(0, Bytes::len)
    }
}
