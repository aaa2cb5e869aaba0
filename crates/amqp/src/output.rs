//! The frames that wait for the socket.

use bytes::{Bytes, BytesMut};

use crate::codec::{FRAME_MAX, Method, put_content, put_method};

pub(crate) struct Output {
    /// Frames that the shard has not taken yet.
    pub(crate) buffer: BytesMut,
    /// Bytes that the shard has taken, and the kernel has not accepted yet.
    unsent_bytes: usize,
    pub(crate) frame_max: usize,
}

impl Default for Output {
    fn default() -> Self {
        Self { buffer: BytesMut::new(), unsent_bytes: 0, frame_max: FRAME_MAX }
    }
}

impl Output {
    pub(crate) fn method(&mut self, channel: u16, method: impl Into<Method>) {
        put_method(&mut self.buffer, channel, method);
    }

    /// Sends the reply to a method, unless that had `no_wait`.
    pub(crate) fn reply(&mut self, channel: u16, reply: Option<Method>) {
        if let Some(method) = reply {
            self.method(channel, method);
        }
    }

    pub(crate) fn content(&mut self, channel: u16, properties: &[u8], body: &[u8]) {
        put_content(&mut self.buffer, channel, self.frame_max, properties, body);
    }

    pub(crate) fn backlog_bytes(&self) -> usize {
        self.buffer.len() + self.unsent_bytes
    }

    pub(crate) fn take(&mut self) -> Option<Bytes> {
        self.unsent_bytes += self.buffer.len();
        Some(std::mem::take(&mut self.buffer).freeze()).filter(|bytes| !bytes.is_empty())
    }

    pub(crate) fn written(&mut self, bytes: usize) {
        self.unsent_bytes = self.unsent_bytes.saturating_sub(bytes);
    }
}

/// The reply to a method that may have `no_wait`.
pub(crate) fn unless(no_wait: bool, reply: impl Into<Method>) -> Option<Method> {
    (!no_wait).then(|| reply.into())
}
