//! CLIENT KILL. It closes the cache's connections on all brokers, and needs the right to manage the cluster.

use bytes::Bytes;
use lockgate_wire::proto::{
    CloseConnection, CloseConnectionOk, ConnectionSummary, InspectNode, InspectNodeOk, ListNodes, ListNodesOk,
    NodeState,
};

use crate::commands::{SYNTAX_ERROR, integer, is, wrong_arity};
use crate::directory::{self, Filter, field};
use crate::io::Shared;
use crate::reply::Failure;

/// A connection has to meet all conditions.
#[derive(Default)]
struct Selection<'a> {
    filters: Vec<Filter>,
    fields: Vec<(&'static str, &'a Bytes)>,
    user: Option<&'a Bytes>,
    min_age_seconds: i64,
    includes_caller: bool,
}

impl<'a> Selection<'a> {
    fn parse(arguments: &'a [Bytes]) -> Result<Self, Failure> {
        let pairs = match arguments.as_chunks() {
            ([], []) => return Err(wrong_arity("client|kill")),
            ([], [address]) => {
                return Ok(Self { fields: vec![("addr=", address)], includes_caller: true, ..Self::default() });
            }
            (pairs, []) => pairs,
            _ => return Err(SYNTAX_ERROR.into()),
        };
        let mut selection = Self::default();
        for pair @ [name, value] in pairs {
            let positive = integer(value).ok().filter(|number| *number > 0);
            match &name.to_ascii_lowercase()[..] {
                b"id" if positive.is_none() => return Err("client-id should be greater than 0".into()),
                b"id" | b"type" => selection.filters.push(Filter::parse(pair)?),
                b"addr" => selection.fields.push(("addr=", value)),
                b"laddr" => selection.fields.push(("laddr=", value)),
                b"user" => selection.user = Some(value),
                b"maxage" => selection.min_age_seconds = positive.ok_or("maxage should be greater than 0")?,
                b"skipme" if is(value, "yes") || is(value, "no") => selection.includes_caller = is(value, "no"),
                _ => return Err(SYNTAX_ERROR.into()),
            }
        }
        Ok(selection)
    }

    fn names_one(&self) -> bool {
        self.filters.iter().any(|filter| matches!(filter, Filter::Ids(_)))
            || self.fields.iter().any(|(name, _)| *name == "addr=")
    }

    fn matches_line(&self, line: &str) -> bool {
        self.filters.iter().all(|filter| filter.matches(line))
            && self.fields.iter().all(|(name, value)| field(line, name).as_bytes() == &value[..])
            && field(line, "age=").parse::<i64>().is_ok_and(|age| age >= self.min_age_seconds)
    }

    /// A connection without a user name is `default`, as it is in AUTH.
    fn matches_user(&self, connection: &ConnectionSummary) -> bool {
        let own = connection.principal.strip_prefix("user ").unwrap_or("default");
        self.user.is_none_or(|name| String::from_utf8_lossy(name).escape_debug().to_string() == own)
    }
}

pub(crate) async fn kill(io: &Shared, cache: &str, arguments: &[Bytes]) -> Result<(), Failure> {
    let selection = Selection::parse(arguments)?;
    let mut closed = 0;
    let mut silent = Vec::new();
    // The lines of other brokers show this one's local address.
    let is_local = selection.fields.iter().any(|(name, _)| *name == "laddr=");
    for (node_id, lines) in directory::gather(io, cache).await?.into_iter().filter(|(node, _)| *node == 0 || !is_local)
    {
        let Some(mut lines) = lines else {
            silent.push(node_id);
            continue;
        };
        lines.retain(|line| selection.matches_line(line));
        closed += close(io, node_id, &lines, &selection).await?;
    }
    if !silent.is_empty() && (closed == 0 || !selection.names_one()) {
        let ListNodesOk { nodes, .. } = io.call(ListNodes::default()).await?;
        let mut running = nodes.iter().filter(|node| matches!(node.state(), NodeState::Live | NodeState::Draining));
        if let Some(node) = running.find(|node| silent.contains(&node.node_id)) {
            let id = node.node_id;
            return Err(Failure(format!("TRYAGAIN closed {closed} connections, but node {id} did not respond; retry")));
        }
    }
    match arguments {
        [_] if closed == 0 => return Err("No such client".into()),
        [_] => io.reply(|replies| replies.status("OK")),
        _ => io.reply(|replies| replies.integer(closed)),
    }
    Ok(())
}

/// Closes a node's connections with these lines of CLIENT LIST, and counts them.
async fn close(io: &Shared, node_id: u32, lines: &[String], selection: &Selection<'_>) -> Result<i64, Failure> {
    let [ids, addresses] =
        ["id=", "addr="].map(|name| std::collections::BTreeSet::from_iter(lines.iter().map(|line| field(line, name))));
    let is_listed = |one: &&ConnectionSummary| match one.session_id {
        // A broker up to 0.5.0 does not report it.
        0 => one.protocol == "resp" && addresses.contains(&*one.address),
        id => ids.contains(&*id.to_string()),
    };
    let mut closed = 0;
    let mut next = (!lines.is_empty()).then(|| InspectNode::connections_of(node_id));
    while let Some(request) = next {
        let page: InspectNodeOk = io.call(request).await?;
        for one in page.connections.iter().filter(is_listed).filter(|one| selection.matches_user(one)) {
            if one.session_id == io.with(|io| io.client.id) {
                io.with(|io| io.client.is_killed |= selection.includes_caller);
                closed += i64::from(selection.includes_caller);
                continue;
            }
            let request = CloseConnection { node_id, incarnation: page.incarnation, connection_id: one.connection_id };
            closed += i64::from(io.call::<CloseConnectionOk>(request).await?.existed);
        }
        next = request.next_page(&page);
    }
    Ok(closed)
}
