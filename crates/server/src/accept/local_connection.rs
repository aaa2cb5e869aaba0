//! The caller's end of an in-process session.

use std::sync::{Arc, Weak};

use lockgate_wire::typed::{Outcome, Request};
use lockgate_wire::{Error, ErrorKind};
use tokio::runtime::Handle;
use tokio::sync::oneshot::Sender;

use crate::inbox::{InboxSender, LocalEvent, Message};
use crate::local_route::{LocalRoute, RequestTicket};

/// Dropping it closes the session.
pub(crate) struct LocalConnection {
    pub(super) route: Arc<LocalRoute>,
    pub(super) inboxes: Arc<[InboxSender]>,
    pub(super) liveness: Weak<()>,
}

impl LocalConnection {
    fn inbox(&self) -> &InboxSender {
        &self.inboxes[usize::from(self.route.shard().0)]
    }
}

impl lockgate_http::LocalConnection for LocalConnection {
    fn send(&self, request: Request, caller: Sender<Outcome>) -> Result<(), Error> {
        let ticket = RequestTicket::issue(&self.route, (request, caller));
        match self.inbox().try_send(Message::Local(self.route.clone(), LocalEvent::Request(ticket))) {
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
        if let Some(message) = self.inbox().try_send(Message::Local(self.route.clone(), LocalEvent::Dropped))
            && let Ok(runtime) = Handle::try_current()
        {
            let inbox = self.inbox().clone();
            runtime.spawn_blocking(move || inbox.send(message));
        }
    }
}
