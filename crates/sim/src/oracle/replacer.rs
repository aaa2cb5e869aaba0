//! Requests the replacement of a node's lost disk, as `lockgate node replace` does, until the cluster accepts it.

use lockgate_wire::{Error, ErrorKind, Frame, NodeId, proto};

use super::Role;
use super::client::Io;
use super::topic_creator::is_transient;
use crate::time::{SECOND, Time};

/// The retry interval.
const RETRY_INTERVAL: Time = SECOND;

/// The oracle that requests the replacement.
pub(super) struct Replacer {
    node: NodeId,
    is_in_flight: bool,
    is_done: bool,
}

impl Replacer {
    pub(super) fn new(node: NodeId) -> Self {
        Self { node, is_in_flight: false, is_done: false }
    }
}

impl Role for Replacer {
    fn act(&mut self, io: &mut Io<'_>) {
        if !self.is_in_flight && !self.is_done {
            self.is_in_flight = true;
            io.request(&proto::ReplaceNode { node_id: self.node.0 });
        }
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        self.is_in_flight = false;
        match response {
            Ok(_) => self.is_done = true,
            // The node is not yet considered down, or it has returned after an earlier attempt whose response was lost.
            Err(error) if is_transient(&error) || error.kind == ErrorKind::InvalidRequest => io.act_in(RETRY_INTERVAL),
            Err(error) => io.unexpected(format!("node {} cannot be replaced: {error}", self.node)),
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.is_in_flight = false;
    }

    fn pending_work(&self) -> Option<String> {
        (!self.is_done).then(|| format!("node {} to be replaced", self.node))
    }
}
