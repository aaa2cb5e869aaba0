//! Why a key or value was not decoded.

use std::fmt::{self, Display};

use crate::limits::{MAX_DEPTH, MAX_MISSES, MAX_PROTOBUF_VALUES, MAX_RECORD_BYTES, MAX_REFERENCES, MAX_SCHEMA_BYTES};

/// The longest quotation of a parser's message, which may repeat any amount of its input.
const MAX_CAUSE_CHARS: usize = 200;

/// Why a key or value was not decoded. Any reader of the record may see the message, so it contains neither the
/// registry's URL, nor credentials, nor the body of an error response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DecodeError {
    /// The registry did not respond, or cannot serve any schema; the cause.
    Unavailable(String),
    /// The registry has no schema with this id.
    UnknownSchema,
    /// The registry lacks a schema that this one refers to; the name of the reference.
    UnknownReference(String),
    /// The registry rejected the request for this schema; the HTTP status.
    Rejected(u16),
    /// The registry was not asked, because of [`MAX_MISSES`].
    TooManyMisses,
    /// The schema exceeds [`MAX_SCHEMA_BYTES`].
    SchemaTooLarge,
    /// The schema exceeds [`MAX_REFERENCES`].
    TooManyReferences,
    /// The schema cannot be parsed; the cause.
    InvalidSchema(String),
    /// The bytes were not written with this schema; the cause.
    Mismatch(String),
    /// The bytes or their JSON exceed [`MAX_RECORD_BYTES`].
    TooLarge,
    /// The value exceeds [`MAX_DEPTH`].
    TooDeep,
    /// The value exceeds [`MAX_PROTOBUF_VALUES`].
    TooManyValues,
}

impl DecodeError {
    pub(crate) fn invalid_schema(cause: impl Display) -> Self {
        Self::InvalidSchema(one_line(cause))
    }

    pub(crate) fn mismatch(cause: impl Display) -> Self {
        Self::Mismatch(one_line(cause))
    }
}

/// Cuts a text from outside, and removes what a terminal would interpret.
pub(crate) fn one_line(text: impl Display) -> String {
    let text = text.to_string();
    let mut characters = text.chars().map(|character| if character.is_control() { ' ' } else { character });
    let mut line: String = characters.by_ref().take(MAX_CAUSE_CHARS).collect();
    line.extend(characters.next().map(|_| '…'));
    line
}

impl Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unavailable(cause) => write!(f, "the schema registry is unavailable: {cause}"),
            Self::UnknownSchema => f.write_str("the schema registry does not have this schema"),
            Self::UnknownReference(name) => write!(f, "the schema registry does not have the referenced schema {name}"),
            Self::Rejected(403) => f.write_str("the schema registry denies access to this schema (status 403)"),
            Self::Rejected(status) => write!(f, "the schema registry responded with status {status}"),
            Self::TooManyMisses => {
                write!(f, "the schema was not looked up, because {MAX_MISSES} other ids have just failed")
            }
            Self::SchemaTooLarge => {
                write!(f, "the schema and its references exceed the limit of {MAX_SCHEMA_BYTES} bytes")
            }
            Self::TooManyReferences => write!(f, "the schema exceeds the limit of {MAX_REFERENCES} references"),
            Self::InvalidSchema(cause) => write!(f, "the schema cannot be used: {cause}"),
            Self::Mismatch(cause) => write!(f, "the bytes do not match the schema: {cause}"),
            Self::TooLarge => write!(f, "the bytes or their JSON exceed the limit of {MAX_RECORD_BYTES} bytes"),
            Self::TooDeep => write!(f, "the data exceeds the limit of {MAX_DEPTH} levels of nesting"),
            Self::TooManyValues => write!(f, "the message exceeds the limit of {MAX_PROTOBUF_VALUES} values"),
        }
    }
}

impl std::error::Error for DecodeError {}

pub(crate) type Result<T> = std::result::Result<T, DecodeError>;
