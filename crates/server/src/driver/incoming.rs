//! A connection's receiving side: turns socket bytes into frames, and holds no buffer while idle.
//!
//! Small frames are read into a buffer that all connections of the driver share, and then copied together into one
//! allocation of their exact size, so a small frame pins only its neighbors. A large frame is read directly into its
//! own allocation. That grows with the bytes received, so a declared length costs little more memory than the connection's
//! previous large frame did.

use std::io;

use bytes::{Bytes, BytesMut};
use lockgate_engine::{MemoryPools, RequestReservation};
use lockgate_kafka::framing;
use lockgate_wire::Frame;
use lockgate_wire::frame::FrameError;

use super::socket::{Read, Socket};
use super::transport::Transport;
use crate::config::Protocol;

/// The size of the shared read buffer, and thus of one read of small frames.
pub(super) const SHARED_BUFFER_BYTES: usize = 64 * 1024;
/// A frame with more than this many bytes missing is read into its own allocation.
const OWN_ALLOCATION_BYTES: usize = 32 * 1024;
/// The size of the read after a large frame. The next is probably large too, and its start is copied twice.
const START_BYTES: usize = 4 * 1024;

/// The initial size of a large frame's allocation, which then doubles up to the frame's size.
const FIRST_ALLOCATION_BYTES: usize = 64 * 1024;

#[derive(Default)]
pub(super) struct Incoming {
    /// Frames to decode; the last may be incomplete.
    bytes: BytesMut,
    /// The received part of one large frame. While it is in use, `bytes` is empty.
    large: Vec<u8>,
    /// The full length of the large frame.
    large_bytes: usize,
    /// The length of the last complete one.
    previous_bytes: usize,
    /// Nothing was read since that one.
    follows_large: bool,
    /// Set if the bytes are not frames.
    pub(super) foreign: Option<Protocol>,
    /// For a client's large frame. It lasts until the handler takes the next frame, since it may hold this one so long.
    reservation: Option<RequestReservation>,
}

/// A unit of input from a connection.
pub(super) enum Received {
    Frame(Frame),
    Foreign(Protocol, Bytes),
}

impl Incoming {
    /// The next complete frame, if any.
    pub(super) fn next(&mut self, limit: u32) -> Result<Option<Received>, FrameError> {
        if self.bytes.is_empty() {
            return Ok(None);
        }
        let frame = match self.foreign {
            None => Frame::decode(&mut self.bytes, limit)?.map(Received::Frame),
            // The receiver finds the requests, and applies its limits.
            Some(protocol @ (Protocol::Resp | Protocol::Amqp | Protocol::Http)) => {
                Some(Received::Foreign(protocol, std::mem::take(&mut self.bytes).freeze()))
            }
            Some(kafka) => {
                framing::next_request(&mut self.bytes, limit)?.map(|request| Received::Foreign(kafka, request))
            }
        };
        if self.bytes.is_empty() {
            // The frames keep the allocation alive as long as they need it; the connection does not.
            self.bytes = BytesMut::new();
        }
        Ok(frame)
    }

    /// Reads once. Call it only after [`Incoming::next`] has returned `None`.
    pub(super) fn read<S: Socket>(
        &mut self,
        transport: &mut Transport<S>,
        shared: &mut Vec<u8>,
        limit: u32,
    ) -> io::Result<Read> {
        self.prepare(limit);
        if self.large_bytes > 0 {
            self.grow();
            let read = transport.read(&mut self.large)?;
            if self.large.len() >= self.large_bytes {
                self.bytes = BytesMut::from(Bytes::from(std::mem::take(&mut self.large)));
                self.previous_bytes = std::mem::take(&mut self.large_bytes);
                self.follows_large = true;
            }
            return Ok(read);
        }
        if self.bytes.is_empty()
            && let Some(received) = transport.take_received()
        {
            self.bytes = received;
            return Ok(Read::Bytes { count: self.bytes.len(), last: true });
        }
        let mut start = Vec::with_capacity(if self.follows_large { START_BYTES } else { 0 });
        let shared = if self.follows_large { &mut start } else { shared };
        shared.clear();
        let read = transport.read(shared)?;
        self.follows_large &= shared.is_empty();
        if self.bytes.is_empty() {
            self.bytes = BytesMut::from(&shared[..])
        } else {
            self.bytes.extend_from_slice(shared)
        }
        Ok(read)
    }

    /// The size of an incomplete Kafka request that has no allocation of its own yet.
    pub(super) fn announced(&self, limit: u32) -> Option<usize> {
        if self.foreign != Some(Protocol::Kafka) || self.bytes.is_empty() {
            return None;
        }
        Some(self.bytes.len() + framing::missing(&self.bytes, limit).ok()?)
    }

    /// Returns whether there is memory to read further.
    pub(super) fn reserve(&mut self, pools: &MemoryPools, limit: u32) -> bool {
        self.large_frame(limit).is_none_or(|(size, received)| {
            self.reservation.get_or_insert_with(|| RequestReservation::new(pools)).admits(size, received)
        })
    }

    /// Releases the reservation of a frame that the handler has passed on.
    pub(super) fn release(&mut self) {
        if self.reservation.is_some() && !self.has_partial_frame() {
            self.reservation = None;
        }
    }

    /// The size and the received bytes of a partial frame that has, or is about to get, its own allocation.
    fn large_frame(&self, limit: u32) -> Option<(usize, usize)> {
        if self.large_bytes > 0 {
            return Some((self.large_bytes, self.large.len()));
        }
        if self.bytes.is_empty() {
            return None;
        }
        // `next` has already rejected invalid input.
        let missing = if self.foreign.is_some() { framing::missing } else { Frame::missing };
        let missing = missing(&self.bytes, limit).unwrap_or(0);
        (missing > OWN_ALLOCATION_BYTES).then_some((self.bytes.len() + missing, self.bytes.len()))
    }

    /// The bytes received before the first frame was decoded.
    pub(super) fn first_bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn take_first_bytes(&mut self) -> BytesMut {
        std::mem::take(&mut self.bytes)
    }

    pub(super) fn put_first_bytes(&mut self, bytes: &[u8]) {
        self.bytes = bytes.into();
    }

    /// Moves the current partial frame to its own allocation if it is large.
    fn prepare(&mut self, limit: u32) {
        if self.large_bytes == 0
            && let Some((size, _)) = self.large_frame(limit)
        {
            self.large_bytes = size;
            self.large = Vec::with_capacity(self.allocation_for(self.bytes.len()));
            self.large.extend_from_slice(&self.bytes);
            self.bytes = BytesMut::new();
        }
    }

    /// Grows a large frame's allocation if it is full.
    fn grow(&mut self) {
        let have = self.large.len();
        if have == self.large.capacity() {
            self.large.reserve_exact(self.allocation_for(have) - have);
        }
    }

    fn allocation_for(&self, received: usize) -> usize {
        (2 * received).max(FIRST_ALLOCATION_BYTES).max(self.previous_bytes / 4 * 5).min(self.large_bytes)
    }

    /// Whether part of a frame is buffered.
    pub(super) fn has_partial_frame(&self) -> bool {
        !self.bytes.is_empty() || self.large_bytes > 0
    }

    /// The capacity of the buffers.
    #[cfg(test)]
    pub(super) fn held(&self) -> usize {
        self.bytes.capacity() + self.large.capacity()
    }
}
