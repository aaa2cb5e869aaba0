//! Lists and closes the connections of a cluster's clients.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use lockgate_wire::name::shown;
use lockgate_wire::proto::{CloseConnection, CloseConnectionOk, ConnectionSummary, InspectNode, InspectNodeOk};
use tokio::task::JoinSet;

use super::client::Client;
use crate::core::Resend;
use crate::error::ClientError;

/// How long a node may take for one page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node may take to close a connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Identifies a connection in the cluster. Its text is `NODE-INCARNATION-NUMBER`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ClientConnectionId(CloseConnection);

impl ClientConnectionId {
    /// The node that has the connection.
    pub fn node(&self) -> u32 {
        self.0.node_id
    }
}

impl fmt::Display for ClientConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.0.node_id, self.0.incarnation, self.0.connection_id)
    }
}

impl FromStr for ClientConnectionId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let (node, rest) = text.split_once('-')?;
            let (incarnation, number) = rest.split_once('-')?;
            Some(CloseConnection {
                node_id: node.parse().ok()?,
                incarnation: incarnation.parse().ok()?,
                connection_id: number.parse().ok()?,
            })
        };
        parse().map(Self).ok_or_else(|| format!("'{}' is not a connection id, such as 1-4-27", shown(text)))
    }
}

/// The connections of all protocols except HTTP.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ConnectionList {
    /// By node, and then oldest first. A broker up to 0.5.0 lists at most 1,000.
    pub items: Vec<(ClientConnectionId, ConnectionSummary)>,
    /// The nodes that are not known to have stopped, and did not respond or could not list all of their connections.
    pub unavailable_nodes: Vec<u32>,
}

/// Manages the connections of other clients. Created cheaply by [`ClusterAdmin::connections`](crate::ClusterAdmin::connections).
#[derive(Clone)]
pub struct ConnectionAdmin {
    pub(super) client: Client,
}

impl ConnectionAdmin {
    /// Lists every node's connections. It needs the right to view the cluster.
    pub async fn list(&self) -> Result<ConnectionList, ClientError> {
        use lockgate_wire::proto::NodeState::{Dead, Left};
        let mut nodes = self.client.admin().nodes().await?.nodes;
        nodes.retain(|node| node.is_reached || !matches!(node.state(), Dead | Left));
        let listings = JoinSet::from_iter(nodes.iter().map(|node| self.clone().of_node(node.node_id)));
        let mut all = ConnectionList::default();
        for part in listings.join_all().await {
            all.items.extend(part.items);
            all.unavailable_nodes.extend(part.unavailable_nodes);
        }
        all.items.sort_by_key(|(id, _)| (id.node(), id.0.connection_id));
        all.unavailable_nodes.sort_unstable();
        Ok(all)
    }

    async fn of_node(self, node_id: u32) -> ConnectionList {
        let mut list = ConnectionList::default();
        let mut request = InspectNode::connections_of(node_id);
        while let Ok((report, _)) = self.client.request::<_, InspectNodeOk>(&request, PAGE_TIMEOUT, Resend::Safe).await
        {
            let id = CloseConnection { node_id, incarnation: report.incarnation, connection_id: 0 };
            let next = request.next_page(&report);
            // A broker up to 0.5.0 has no further pages, and no count of AMQP connections.
            let is_cut = report.amqp_connections.is_none() && report.connection_count > request.max_connections;
            list.unavailable_nodes.extend(is_cut.then_some(node_id));
            let page = report.connections.into_iter().filter(|one| one.connection_id != 0);
            list.items.extend(
                page.map(|one| (ClientConnectionId(CloseConnection { connection_id: one.connection_id, ..id }), one)),
            );
            let Some(next) = next else { return list };
            request = next;
        }
        ConnectionList { unavailable_nodes: vec![node_id], ..list }
    }

    /// Closes a connection, and returns whether it was open. It needs the right to manage the cluster.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] or [`ClientError::OutcomeUnknown`] if its node does not respond within 5 s.
    pub async fn close(&self, id: ClientConnectionId) -> Result<bool, ClientError> {
        let silent = |last| format!("node {} did not respond within {} s: {last}", id.node(), CLOSE_TIMEOUT.as_secs());
        match self.client.request(&id.0, CLOSE_TIMEOUT, Resend::Never).await {
            Ok((CloseConnectionOk { existed }, _)) => Ok(existed),
            Err(ClientError::OutcomeUnknown { last }) => Err(ClientError::OutcomeUnknown { last: silent(last) }),
            Err(ClientError::Unavailable { after, last }) => {
                Err(ClientError::Unavailable { after, last: silent(last) })
            }
            Err(error) => Err(error),
        }
    }
}
