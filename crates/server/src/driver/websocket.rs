//! The WebSocket transport (RFC 6455), for clients such as browsers that cannot use TCP.
//!
//! The concatenated payloads of binary messages form the stream of Lockgate frames. Message boundaries are ignored and
//! messages are never reassembled, so the frame limit is the only limit needed. Each outgoing frame is one message.

#[cfg(test)]
mod tests;

use bytes::Bytes;
use lockgate_wire::frame::FrameError;

/// The longest header: two bytes, a 64-bit length and a mask.
const MAX_HEADER_BYTES: usize = 14;
/// The maximum payload of a control frame.
const MAX_CONTROL_BYTES: u64 = 125;

// Close codes (RFC 6455, section 7.4.1).
const NORMAL_CLOSURE: u16 = 1000;
const PROTOCOL_ERROR: u16 = 1002;
const UNSUPPORTED_DATA: u16 = 1003;
const INVALID_PAYLOAD: u16 = 1007;
const MESSAGE_TOO_BIG: u16 = 1009;

const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

/// The decoder for a client's WebSocket frames.
#[derive(Default, Debug)]
pub(super) struct WebSocket {
    /// An incomplete header.
    header: Vec<u8>,
    /// The WebSocket frame whose payload is being received.
    fragment: Option<Fragment>,
    /// A fragmented message is in progress.
    in_message: bool,
    /// Payload of the ping or close frame being received.
    control: Vec<u8>,
    /// The response to the latest ping. Earlier pings need none.
    pong: Option<Bytes>,
    has_ended: bool,
    /// Close code of the first error, or the client's own code to echo.
    close_code: Option<u16>,
}

#[derive(Clone, Copy, Debug)]
struct Fragment {
    opcode: u8,
    left: u64,
    /// Rotated so that its first byte applies to the next payload byte.
    mask: [u8; 4],
}

impl WebSocket {
    /// Decodes `bytes[begin..]` in place, leaving only the payloads of binary messages.
    pub(super) fn decode(&mut self, bytes: &mut Vec<u8>, begin: usize) -> Result<(), FrameError> {
        let (mut from, mut to) = (begin, begin);
        while from < bytes.len() && !self.has_ended {
            let Some(fragment) = &mut self.fragment else {
                self.header.push(bytes[from]);
                from += 1;
                self.parse_header()?;
                continue;
            };
            let count = usize::try_from(fragment.left).map_or(bytes.len() - from, |left| left.min(bytes.len() - from));
            let payload = &mut bytes[from..from + count];
            for four in payload.chunks_mut(4) {
                four.iter_mut().zip(fragment.mask).for_each(|(byte, key)| *byte ^= key);
            }
            fragment.mask.rotate_left(count % 4);
            fragment.left -= count as u64;
            match fragment.opcode {
                CONTINUATION | BINARY => {
                    bytes.copy_within(from..from + count, to);
                    to += count;
                }
                PING | CLOSE => self.control.extend_from_slice(payload),
                _ => {}
            }
            from += count;
            self.finish_fragment()?;
        }
        bytes.truncate(to);
        Ok(())
    }

    /// Parses the header if it is complete.
    fn parse_header(&mut self) -> Result<(), FrameError> {
        let [first, second, ref rest @ ..] = self.header[..] else { return Ok(()) };
        // Checked first, because a short unmasked frame never completes a masked header.
        if second & 0x80 == 0 {
            return self.fail(PROTOCOL_ERROR, "an unmasked WebSocket frame from a client");
        }
        let length_bytes = match second & 0x7f {
            126 => 2,
            127 => 8,
            _ => 0,
        };
        if rest.len() < length_bytes + 4 {
            return Ok(());
        }
        let (length, mask) = rest.split_at(length_bytes);
        let long = length.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let left = if length_bytes == 0 { u64::from(second & 0x7f) } else { long };
        let (is_last, opcode) = (first & 0x80 != 0, first & 0x0f);
        let problem = match opcode {
            _ if first & 0x70 != 0 => Some("a WebSocket extension that was not negotiated"),
            _ if left >> 63 != 0 => Some("a WebSocket frame length with its highest bit set"),
            CONTINUATION if !self.in_message => Some("a WebSocket continuation frame without a first frame"),
            BINARY if self.in_message => Some("a WebSocket message that starts inside another"),
            CLOSE | PING | PONG if !is_last || left > MAX_CONTROL_BYTES => Some("a fragmented WebSocket control frame"),
            CONTINUATION | BINARY | CLOSE | PING | PONG => None,
            TEXT => return self.fail(UNSUPPORTED_DATA, "a WebSocket text message; send frames in binary messages"),
            _ => Some("a WebSocket frame with an unknown opcode"),
        };
        if let Some(problem) = problem {
            return self.fail(PROTOCOL_ERROR, problem);
        }
        if opcode < CLOSE {
            self.in_message = !is_last;
        }
        let mask = mask.try_into().expect("four bytes follow the length");
        self.fragment = Some(Fragment { opcode, left, mask });
        self.header.clear();
        self.finish_fragment()
    }

    /// Finishes the WebSocket frame if its payload is complete.
    fn finish_fragment(&mut self) -> Result<(), FrameError> {
        let Some(fragment) = self.fragment.take_if(|fragment| fragment.left == 0) else { return Ok(()) };
        let payload = std::mem::take(&mut self.control);
        match fragment.opcode {
            PING => self.pong = Some([&[0x80 | PONG, payload.len() as u8], &payload[..]].concat().into()),
            CLOSE => self.receive_close(&payload)?,
            _ => {}
        }
        Ok(())
    }

    /// Validates a close frame's payload: empty, or a code and a UTF-8 reason.
    fn receive_close(&mut self, payload: &[u8]) -> Result<(), FrameError> {
        match payload.split_first_chunk().map(|(code, reason)| (u16::from_be_bytes(*code), reason)) {
            None if payload.is_empty() => {}
            Some((code @ (1000..=1003 | 1007..=1014 | 3000..=4999), reason)) => {
                if std::str::from_utf8(reason).is_err() {
                    return self.fail(INVALID_PAYLOAD, "a WebSocket close reason that is not UTF-8");
                }
                self.close_code = Some(code);
            }
            _ => return self.fail(PROTOCOL_ERROR, "a WebSocket close frame with an invalid code"),
        }
        self.has_ended = true;
        Ok(())
    }

    fn fail(&mut self, code: u16, problem: &'static str) -> Result<(), FrameError> {
        self.close_code = Some(code);
        Err(FrameError::Malformed(problem))
    }

    /// Records that the messages held an invalid Lockgate frame.
    pub(super) fn reject_frame(&mut self, error: &FrameError) {
        let is_too_large = matches!(error, FrameError::TooLarge { .. });
        self.close_code.get_or_insert(if is_too_large { MESSAGE_TOO_BIG } else { PROTOCOL_ERROR });
    }

    /// The close frame that ends this connection.
    pub(super) fn close_frame(&self) -> Bytes {
        let [high, low] = self.close_code.unwrap_or(NORMAL_CLOSURE).to_be_bytes();
        Bytes::copy_from_slice(&[0x80 | CLOSE, 2, high, low])
    }

    /// Whether the client has sent a close frame.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Takes the pending pong, which must be sent between two frames.
    pub(super) fn take_pong(&mut self) -> Option<Bytes> {
        self.pong.take()
    }
}

/// The header of a binary message that holds one frame of this size.
pub(super) fn header(size: usize) -> Bytes {
    let mut header = Vec::with_capacity(MAX_HEADER_BYTES);
    header.push(0x80 | BINARY);
    match (u8::try_from(size), u16::try_from(size)) {
        (Ok(size @ ..126), _) => header.push(size),
        (_, Ok(size)) => {
            header.push(126);
            header.extend(size.to_be_bytes());
        }
        _ => {
            header.push(127);
            header.extend((size as u64).to_be_bytes());
        }
    }
    header.into()
}
