//! The limits of Redis Pub/Sub.

use crate::proto::ChannelMessage;
use crate::{Error, ErrorKind};

/// The partition of a cache that relays its messages.
pub const HUB_PARTITION: u32 = 0;
/// The longest channel or pattern.
pub const MAX_NAME_BYTES: usize = 4 << 10;
/// The largest payload.
pub const MAX_PAYLOAD_BYTES: usize = 16 << 20;
/// The most messages, changes or names in a request.
pub const MAX_PER_REQUEST: usize = 1024;
/// The most prefixes that one client tracks.
pub const MAX_TRACKED_PREFIXES: usize = 256;

/// Checks the length of a channel or pattern.
pub fn check_name(name: &[u8]) -> Result<(), Error> {
    within("a channel name", name.len(), MAX_NAME_BYTES)
}

fn within(what: &str, bytes: usize, max: usize) -> Result<(), Error> {
    if bytes <= max {
        return Ok(());
    }
    let message = format!("{what} of {bytes} bytes exceeds the limit of {max}; use a shorter one");
    Err(Error::new(ErrorKind::RequestTooLarge, message).with_limit(max as u64))
}

impl ChannelMessage {
    /// Checks its size.
    pub fn check(&self) -> Result<(), Error> {
        check_name(&self.channel)?;
        within("a message", self.payload.len(), MAX_PAYLOAD_BYTES)
    }

    /// The size of its channel and payload.
    pub fn bytes(&self) -> usize {
        self.channel.len() + self.payload.len()
    }
}
