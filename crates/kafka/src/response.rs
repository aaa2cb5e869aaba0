//! Encodes responses.

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::{Encodable, StrBytes};

use crate::errors::{Fatal, Outcome, Result, code, message};

/// A response's body in pieces. No piece: the request gets no response.
pub(crate) type Body = Vec<Bytes>;

pub(crate) fn encode(message: &impl Encodable, version: i16) -> Result<Body> {
    let mut body = BytesMut::new();
    message.encode(&mut body, version).map_err(|error| Fatal(format!("its response cannot be encoded: {error}")))?;
    Ok(vec![body.freeze()])
}

pub(crate) fn text(text: impl Into<String>) -> StrBytes {
    StrBytes::from_string(text.into())
}

pub(crate) fn topic_name(name: impl Into<String>) -> TopicName {
    TopicName(text(name))
}

/// Writes a body by hand, so that record batches become pieces of it without being copied, or in a version that
/// `kafka_protocol` lacks.
pub(crate) struct Writer {
    pub(crate) bytes: BytesMut,
    pieces: Body,
    is_flexible: bool,
}

impl Writer {
    pub(crate) fn new(is_flexible: bool) -> Self {
        Self { bytes: BytesMut::new(), pieces: Vec::new(), is_flexible }
    }

    /// Starts with a throttle time of 0.
    pub(crate) fn unthrottled(is_flexible: bool) -> Self {
        Self { bytes: BytesMut::zeroed(4), ..Self::new(is_flexible) }
    }

    /// An array of structures.
    pub(crate) fn structs<T>(
        &mut self,
        items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        write: impl Fn(&mut Self, T),
    ) {
        let items = items.into_iter();
        self.length(items.len());
        for item in items {
            write(self, item);
            self.end_struct();
        }
    }

    /// The length of an array or of bytes.
    pub(crate) fn length(&mut self, length: usize) {
        if !self.is_flexible {
            return self.bytes.put_u32(length as u32);
        }
        let mut rest = length + 1;
        while rest >= 0x80 {
            self.bytes.put_u8(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.bytes.put_u8(rest as u8);
    }

    pub(crate) fn string(&mut self, text: &str) {
        if self.is_flexible {
            self.length(text.len())
        } else {
            self.bytes.put_u16(text.len() as u16)
        }
        self.bytes.put_slice(text.as_bytes());
    }

    /// An error code and a nullable message, in a flexible version.
    pub(crate) fn error<T>(&mut self, outcome: &Outcome<T>) {
        assert!(self.is_flexible);
        self.bytes.put_i16(code(outcome));
        if let Some(text) = message(outcome) { self.string(&text) } else { self.bytes.put_u8(0) }
    }

    /// Ends a structure, which has no tagged fields.
    pub(crate) fn end_struct(&mut self) {
        if self.is_flexible {
            self.bytes.put_u8(0);
        }
    }

    pub(crate) fn piece(&mut self, piece: Bytes) {
        // Below this size, a further slice in the vectored write costs more than a copy.
        const COPY_BELOW_BYTES: usize = 1_024;
        if piece.len() < COPY_BELOW_BYTES {
            return self.bytes.put_slice(&piece);
        }
        self.pieces.extend([self.bytes.split().freeze(), piece]);
    }

    pub(crate) fn finish(mut self) -> Body {
        self.pieces.push(self.bytes.freeze());
        self.pieces
    }
}
