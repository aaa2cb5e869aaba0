//! Pages through a node's connections.

use crate::proto::{InspectNode, InspectNodeOk};

/// The most that one response lists.
const PAGE: u32 = 1_000;

impl InspectNode {
    /// Requests the first page of a node's connections.
    pub fn connections_of(node_id: u32) -> Self {
        Self { node_id, max_connections: PAGE, first_connection_id: Some(1), ..Self::default() }
    }

    /// The request for the page after this response, if there is one. An older broker has only the first.
    pub fn next_page(self, response: &InspectNodeOk) -> Option<Self> {
        let last = response.connections.last().filter(|_| response.has_more_connections)?;
        Some(Self { first_connection_id: Some(last.connection_id.checked_add(1)?), ..self })
    }
}
