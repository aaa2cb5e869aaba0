//! AMQP 0-9-1's frames, methods, properties and tables, in both directions.
//!
//! Decoded strings and tables are slices of the input. Tables stay encoded, and are read without allocating. Short
//! strings may hold any bytes, as in RabbitMQ.

pub mod client;
mod field;
mod frame;
mod method;
mod properties;
mod table;

use std::fmt;

pub use self::field::ShortStr;
pub use self::frame::{FRAME_MAX, FRAME_MIN, Frame, PROTOCOL_HEADER, is_amqp, put_content, put_heartbeat, put_method};
pub use self::method::*;
pub use self::properties::Properties;
pub use self::table::{MAX_TABLE_DEPTH, Table, TableBuilder, Value};

/// Why bytes are not valid AMQP.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DecodeError {
    /// A frame's payload exceeds the limit.
    FrameTooLarge {
        /// The declared size.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// A frame ends with this byte instead of 206.
    FrameEnd(u8),
    /// A frame has this type.
    FrameType(u8),
    /// A method has these class and method ids.
    UnknownMethod(u16, u16),
    /// A content header has this class id.
    ContentClass(u16),
    /// A content header has these property flags.
    PropertyFlags(u16),
    /// A field extends past its frame or table.
    Truncated,
    /// This many bytes follow the last field.
    TrailingBytes(usize),
    /// A table's value has this type tag.
    ValueType(u8),
    /// Tables and arrays are nested deeper than [`MAX_TABLE_DEPTH`].
    TooDeep,
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FrameTooLarge { bytes, limit } => {
                write!(f, "a frame of {bytes} bytes exceeds the limit of {limit}; observe the negotiated frame_max")
            }
            Self::FrameEnd(byte) => write!(f, "a frame ends with byte {byte}; expected 206"),
            Self::FrameType(kind) => write!(f, "unknown frame type {kind}"),
            Self::UnknownMethod(class, method) => write!(f, "unknown method {method} of class {class}"),
            Self::ContentClass(class) => write!(f, "a content header has class {class}; expected 60"),
            Self::PropertyFlags(flags) => write!(f, "unknown property flags in {flags:#06x}"),
            Self::Truncated => f.write_str("a field extends past the end of its frame or table"),
            Self::TrailingBytes(count) => write!(f, "{count} bytes follow a frame's last field"),
            Self::ValueType(tag) => write!(f, "unknown field type '{}' in a table", tag.escape_ascii()),
            Self::TooDeep => write!(f, "tables and arrays are nested deeper than the limit of {MAX_TABLE_DEPTH}"),
        }
    }
}

impl std::error::Error for DecodeError {}

#[cfg(test)]
mod tests;
