//! This node as the HTTP API sees it.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use lockgate_http::{History, LocalConnection, Node};
use tokio::sync::watch;

use crate::accept::Admission;
use crate::status::NodeStatus;

pub(super) struct ApiNode {
    status: Arc<NodeStatus>,
    /// Set once the node accepts clients.
    pub(super) admission: OnceLock<Arc<Admission>>,
}

impl ApiNode {
    pub(super) fn new(status: Arc<NodeStatus>) -> Self {
        Self { status, admission: OnceLock::new() }
    }
}

impl Node for ApiNode {
    fn open_session(
        &self,
        client: SocketAddr,
        certificate: Option<Arc<[String]>>,
    ) -> io::Result<Box<dyn LocalConnection>> {
        let admission = self.admission.get().ok_or_else(|| io::Error::other("the node is starting"))?;
        Ok(Box::new(admission.admit_local(client, certificate)?))
    }

    fn history(&self) -> &History {
        &self.status.history
    }

    fn draining(&self) -> watch::Receiver<bool> {
        self.status.is_draining.subscribe()
    }
}
