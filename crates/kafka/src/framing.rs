//! Recognizing a Kafka connection, and cutting its bytes into requests.

use bytes::{Buf, Bytes, BytesMut};
use lockgate_wire::frame::{FrameError, MAX_FRAME_BYTES_BEFORE_HELLO};

const LENGTH_BYTES: usize = 4;
/// Kafka's default for `socket.request.max.bytes`, up to which some clients fill their requests.
pub(crate) const MAX_PRODUCE_BYTES: u32 = 100 << 20;

/// The largest request, with its length, on a connection with this frame limit. The low limit before a login stays.
pub fn request_limit(frame_limit: u32) -> u32 {
    if frame_limit > MAX_FRAME_BYTES_BEFORE_HELLO { MAX_PRODUCE_BYTES + LENGTH_BYTES as u32 } else { frame_limit }
}

/// Whether a connection that starts with these bytes speaks Kafka. `None`: there are too few to tell.
///
/// A first request is below 64 KiB, so its big-endian length starts with two zero bytes. A native frame's little-endian
/// length never does. The API key and the version that follow are small.
pub fn is_kafka(bytes: &[u8]) -> Option<bool> {
    match *bytes {
        [0, 0, 0, 0, ..] => Some(false),
        [0, 0, _, _, key_high, _, version_high, _, ..] => Some(key_high == 0 && version_high == 0),
        [] | [0] | [0, 0, ..] => None,
        _ => Some(false),
    }
}

/// How many bytes the first request in `buffer` lacks. `limit` includes the length field.
///
/// # Errors
/// The request exceeds the limit.
pub fn missing(buffer: &[u8], limit: u32) -> Result<usize, FrameError> {
    let Some(length) = buffer.first_chunk() else { return Ok(LENGTH_BYTES - buffer.len()) };
    match u64::from(u32::from_be_bytes(*length)) + LENGTH_BYTES as u64 {
        bytes if bytes > limit.into() => Err(FrameError::TooLarge { bytes, limit }),
        bytes => Ok((bytes as usize).saturating_sub(buffer.len())),
    }
}

/// Takes the first request from `buffer`, without its length, if it is complete.
///
/// # Errors
/// As [`missing`].
pub fn next_request(buffer: &mut BytesMut, limit: u32) -> Result<Option<Bytes>, FrameError> {
    if missing(buffer, limit)? > 0 {
        return Ok(None);
    }
    let length = buffer.get_u32() as usize;
    Ok(Some(buffer.split_to(length).freeze()))
}
