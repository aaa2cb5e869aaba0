//! The caller's end of an in-process session.

use std::sync::Weak;

use lockgate_wire::typed::{Outcome, Request};
use lockgate_wire::{ConnectionId, Error, ErrorKind};
use tokio::runtime::Handle;
use tokio::sync::oneshot::Sender;

use crate::inbox::{InboxSender, LocalEvent, Message};

/// Dropping it closes the session.
pub(crate) struct LocalConnection {
    pub(super) id: ConnectionId,
    pub(super) inbox: InboxSender,
    pub(super) liveness: Weak<()>,
}

impl lockgate_http::LocalConnection for LocalConnection {
    fn send(&self, request: Request, caller: Sender<Outcome>) -> Result<(), Error> {
        match self.inbox.try_send(Message::Local(self.id, LocalEvent::Request(request.into(), caller))) {
            None => Ok(()),
            Some(_) => Err(Error::new(ErrorKind::Overloaded, "the shard's inbox is full (mesh.inbox_capacity); retry")),
        }
    }

    fn is_open(&self) -> bool {
        self.liveness.strong_count() > 0
    }
}

impl Drop for LocalConnection {
    fn drop(&mut self) {
        // Without a runtime, the node is shutting down.
        if let Some(message) = self.inbox.try_send(Message::Local(self.id, LocalEvent::Dropped))
            && let Ok(runtime) = Handle::try_current()
        {
            let inbox = self.inbox.clone();
            runtime.spawn_blocking(move || inbox.send(message));
        }
    }
}
