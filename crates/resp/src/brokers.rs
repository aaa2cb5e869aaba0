//! The brokers that a Sentinel or Cluster client can fail over to.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;

use lockgate_wire::{HostPort, MonoTime, proto};

use crate::io::{Io, Shared};
use crate::reply::Failure;

/// Where sentinels announce a failover. Jedis relies on that alone while it can reach them.
const SWITCH_CHANNEL: &[u8] = b"+switch-master";
const CHECK_EVERY_MS: u64 = 500;
const MAX_SERVICE_BYTES: usize = 1_024;

/// One advertised address. Brokers behind one load balancer count as one.
#[derive(Clone)]
pub(crate) struct Broker {
    /// The same in the replies of all brokers.
    pub(crate) id: String,
    pub(crate) host: String,
    pub(crate) port: u16,
    nodes: Vec<u32>,
}

/// Exists once a client has used Sentinel or Cluster commands.
#[derive(Default)]
pub(crate) struct Discovery {
    /// Kept current by the shard.
    pub(crate) running: BTreeSet<u32>,
    /// As of the last announcement.
    announced: BTreeSet<u32>,
    /// This broker is the first.
    brokers: Vec<Broker>,
    /// The one whose primary the client has requested.
    pub(crate) service: Option<Vec<u8>>,
    /// A command waits for the topology.
    pub(crate) is_pending: bool,
    next_check: MonoTime,
}

impl Broker {
    fn is_among(&self, running: &BTreeSet<u32>) -> bool {
        self.nodes.iter().any(|node| running.contains(node))
    }
}

/// This broker, and then the other running ones that have another address for this listener.
pub(crate) async fn find(io: &Shared, hello: &proto::HelloOk) -> Result<Vec<Broker>, Failure> {
    io.with(|io| io.discovery.get_or_insert_default().is_pending = true);
    let topology: proto::TopologyOk = io.call(proto::Topology::default()).await?;
    let advertised = |broker: &proto::Broker| Some((broker.node_id, HostPort::parse(broker.endpoints.first()?).ok()?));
    let (own, others): (Vec<_>, Vec<_>) =
        topology.brokers.iter().filter_map(advertised).partition(|(node, _)| *node == hello.node_id);
    let reached = io.with(|io| io.addresses[1].parse::<SocketAddr>().ok());
    let reached = reached
        .map(|local| (hello.node_id, HostPort { host: local.ip().to_canonical().to_string(), port: local.port() }));
    let own = own.into_iter().next().or(reached).ok_or("this broker's address is unknown; set broker.advertise")?;
    let mut brokers = Vec::<Broker>::new();
    for (node, HostPort { host, port }) in [own].into_iter().chain(others) {
        match brokers.iter_mut().find(|known| known.host == host && known.port == port) {
            Some(known) => known.nodes.push(node),
            None => brokers.push(Broker { id: String::new(), host, port, nodes: vec![node] }),
        }
    }
    let cluster = hello.cluster_id.iter().fold(0_u128, |id, byte| id << 8 | u128::from(*byte));
    let are_several = brokers.len() > 1;
    for broker in &mut brokers {
        let node = broker.nodes.iter().min().filter(|_| are_several).unwrap_or(&0);
        broker.id = format!("{node:08x}{cluster:032x}");
    }
    Ok(io.with(|io| {
        io.tally.counters.iter().for_each(|counters| _ = counters.has_failover.fetch_or(are_several, Relaxed));
        let discovery = io.discovery.get_or_insert_default();
        discovery.is_pending = false;
        discovery.announced.clone_from(&discovery.running);
        discovery.brokers.clone_from(&brokers);
        brokers.retain(|one| one.nodes[0] == hello.node_id || one.is_among(&discovery.running));
        brokers
    }))
}

/// Closes a connection whose command an isolated broker cannot run, if its cache has clients that can fail over. Some
/// look for another broker only then. Their connections cannot be told from those of standalone clients.
/// A connection stays while a pop may be applied, because only this broker can obtain the result.
pub(crate) fn shed(io: &mut Io) {
    let has_failover = io.tally.counters.as_ref().is_some_and(|counters| counters.has_failover.load(Relaxed));
    if has_failover && io.is_retrying.get() && io.removals.get() == 0 {
        io.failure = Some("this broker is isolated, and the client may know another one".into());
    }
}

/// Remembers the service that later announcements name.
pub(crate) fn follow(io: &mut Io, service: &[u8]) {
    io.discovery.get_or_insert_default().service = (service.len() <= MAX_SERVICE_BYTES).then(|| service.to_vec());
}

/// Tells a subscribed Sentinel client that this broker replaces each one that has stopped.
pub(crate) fn announce(io: &mut Io) {
    let Some(Discovery { running, announced, brokers, service: Some(service), next_check, .. }) =
        io.discovery.as_deref_mut()
    else {
        return;
    };
    let [own, others @ ..] = &brokers[..] else { return };
    let is_subscribed = io.subscriber.as_ref().is_some_and(|subscriber| subscriber.has_channel(SWITCH_CHANNEL));
    if others.is_empty() || !is_subscribed || io.is_within_reply || !io.clock.has_reached(*next_check) {
        return;
    }
    for old in others.iter().filter(|one| one.is_among(announced) && !one.is_among(running)) {
        let addresses = format!(" {} {} {} {}", old.host, old.port, own.host, own.port);
        io.replies.push(3);
        [b"message", SWITCH_CHANNEL, &[service, addresses.as_bytes()].concat()]
            .iter()
            .for_each(|part| io.replies.bulk(part));
    }
    announced.clone_from(running);
    *next_check = io.now.mono.plus_ms(CHECK_EVERY_MS);
    io.clock.has_reached(*next_check);
}
