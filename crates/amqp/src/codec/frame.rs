//! Frames: a type, a channel, a payload with its length, and an end marker.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::field::{Field, Reader};
use super::{DecodeError, Method};

/// The first bytes that a client sends.
pub const PROTOCOL_HEADER: &[u8; 8] = b"AMQP\0\0\x09\x01";
/// The largest `frame_max`, which is RabbitMQ's default.
pub const FRAME_MAX: usize = 128 << 10;
/// The smallest `frame_max`.
pub const FRAME_MIN: usize = 4096;

const METHOD: u8 = 1;
const HEADER: u8 = 2;
const BODY: u8 = 3;
const HEARTBEAT: u8 = 8;
const END: u8 = 206;
const PREFIX_BYTES: usize = 7;
const OVERHEAD_BYTES: usize = PREFIX_BYTES + 1;
const BASIC_CLASS: u16 = 60;

/// Whether a connection that starts with these bytes speaks some version of AMQP.
pub fn is_amqp(bytes: &[u8]) -> bool {
    bytes.starts_with(b"AMQP")
}

/// A frame without its channel.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Frame {
    /// A method.
    Method(Method),
    /// The start of a message.
    Header {
        /// The size of its body.
        body_bytes: u64,
        /// The input of [`Properties::decode`](super::Properties::decode), not validated yet.
        properties: Bytes,
    },
    /// A part of a message's body.
    Body(Bytes),
    /// A heartbeat.
    Heartbeat,
}

impl Frame {
    /// Takes the first frame and its channel from `buffer`, if it is complete. `limit` bounds its payload.
    ///
    /// # Errors
    /// The frame is malformed. The buffer cannot be decoded further.
    pub fn decode(buffer: &mut BytesMut, limit: usize) -> Result<Option<(u16, Self)>, DecodeError> {
        let Some(&[kind, high, low, a, b, c, d]) = buffer.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        if !matches!(kind, METHOD | HEADER | BODY | HEARTBEAT) {
            return Err(DecodeError::FrameType(kind));
        }
        let bytes = u32::from_be_bytes([a, b, c, d]) as usize;
        if bytes > limit {
            return Err(DecodeError::FrameTooLarge { bytes, limit });
        }
        match buffer.get(PREFIX_BYTES + bytes) {
            None => return Ok(None),
            Some(&END) => {}
            Some(&other) => return Err(DecodeError::FrameEnd(other)),
        }
        buffer.advance(PREFIX_BYTES);
        let payload = buffer.split_to(bytes).freeze();
        buffer.advance(1);
        let frame = match kind {
            METHOD => Self::Method(Method::decode(payload)?),
            HEADER => Self::decode_header(payload)?,
            BODY => Self::Body(payload),
            _ => Self::Heartbeat,
        };
        Ok(Some((u16::from_be_bytes([high, low]), frame)))
    }

    fn decode_header(payload: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let (class, _weight, body_bytes) = (u16::read(&mut reader)?, u16::read(&mut reader)?, u64::read(&mut reader)?);
        if class != BASIC_CLASS {
            return Err(DecodeError::ContentClass(class));
        }
        Ok(Self::Header { body_bytes, properties: reader.into_rest() })
    }
}

fn put_frame(out: &mut BytesMut, kind: u8, channel: u16, put_payload: impl FnOnce(&mut BytesMut)) {
    let [high, low] = channel.to_be_bytes();
    out.put_slice(&[kind, high, low, 0, 0, 0, 0]);
    let start = out.len();
    put_payload(out);
    let length = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&length.to_be_bytes());
    out.put_u8(END);
}

/// Appends a method frame.
pub fn put_method(out: &mut BytesMut, channel: u16, method: impl Into<Method>) {
    let method: Method = method.into();
    put_frame(out, METHOD, channel, |out| method.encode(out));
}

/// Appends the header frame and the body frames of a message with these encoded properties.
///
/// # Panics
/// If `frame_max` is below [`FRAME_MIN`].
pub fn put_content(out: &mut BytesMut, channel: u16, frame_max: usize, properties: &[u8], body: &[u8]) {
    assert!(frame_max >= FRAME_MIN, "frame_max {frame_max} is too small");
    put_frame(out, HEADER, channel, |out| {
        out.put_u16(BASIC_CLASS);
        out.put_u16(0);
        out.put_u64(body.len() as u64);
        out.put_slice(properties);
    });
    let parts = body.chunks(frame_max - OVERHEAD_BYTES);
    out.reserve(body.len() + parts.len() * OVERHEAD_BYTES);
    for part in parts {
        put_frame(out, BODY, channel, |out| out.put_slice(part));
    }
}

/// Appends a heartbeat frame.
pub fn put_heartbeat(out: &mut BytesMut) {
    put_frame(out, HEARTBEAT, 0, |_| {});
}
