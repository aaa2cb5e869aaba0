//! This node as the HTTP API sees it.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use lockgate_engine::HTTP_LISTENER;
use lockgate_http::{History, Node, Transport};
use tokio::sync::watch;

use crate::accept::Admission;
use crate::net::Listener;
use crate::status::NodeStatus;

pub(super) struct ApiNode {
    status: Arc<NodeStatus>,
    listener: Arc<Listener>,
    /// Set once the node accepts clients.
    pub(super) admission: OnceLock<Arc<Admission>>,
}

impl ApiNode {
    pub(super) fn new(status: Arc<NodeStatus>) -> Self {
        let listener = Arc::new(Listener { name: HTTP_LISTENER.into(), ..Listener::default() });
        Self { status, listener, admission: OnceLock::new() }
    }
}

impl Node for ApiNode {
    fn connect(&self, client: SocketAddr) -> io::Result<Box<dyn Transport>> {
        let admission = self.admission.get().ok_or_else(|| io::Error::other("the node is starting"))?;
        Ok(Box::new(admission.admit_pair(client, &self.listener)?))
    }

    fn history(&self) -> &History {
        &self.status.history
    }

    fn draining(&self) -> watch::Receiver<bool> {
        self.status.is_draining.subscribe()
    }
}
