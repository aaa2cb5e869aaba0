//! This node as the HTTP API sees it.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use lockgate_engine::HTTP_LISTENER;
use lockgate_http::{History, LocalConnection, Node, Transport};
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

    fn admission(&self) -> io::Result<&Arc<Admission>> {
        self.admission.get().ok_or_else(|| io::Error::other("the node is starting"))
    }
}

impl Node for ApiNode {
    fn open_session(&self, client: SocketAddr) -> io::Result<Box<dyn LocalConnection>> {
        Ok(Box::new(self.admission()?.admit_local(client)?))
    }

    fn connect(&self, client: SocketAddr) -> io::Result<Box<dyn Transport>> {
        Ok(Box::new(self.admission()?.admit_pair(client, &self.listener)?))
    }

    fn history(&self) -> &History {
        &self.status.history
    }

    fn draining(&self) -> watch::Receiver<bool> {
        self.status.is_draining.subscribe()
    }
}
