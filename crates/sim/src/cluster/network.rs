//! Connections between a client and a node, or between two nodes. Each is a pair of byte streams, where side 0 dials
//! and side 1 accepts.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use lockgate_engine::limits::DIAL_MS;
use lockgate_engine::{Input, PeerLink};

use lockgate_wire::ConnectionId;

use super::{Cluster, ShardRef, SimEvent};
use crate::frontends::Protocol;
use crate::oracle::{ClientInput, ConnectionHandle};
use crate::rng::Rng;
use crate::time::{MS, Time};
use crate::world::link::{Arrival, LinkSpeed, Stream};

/// Identifies a connection within the run.
pub(super) type LinkNo = u64;

/// The longest time that a machine takes to refuse a connection.
const REFUSAL_MAX: Time = 20 * MS;

/// The owner of one side of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Endpoint {
    /// A client's index, and its handle for the connection.
    Client(usize, ConnectionHandle),
    Shard(ShardRef),
}

/// One side of a connection.
pub(super) struct Side {
    /// `None` on the accepting side until the attempt has arrived.
    pub(super) endpoint: Option<Endpoint>,
    /// Bytes in flight towards this side.
    stream: Stream,
    /// Bytes that have arrived, but that the shard has not read.
    pub(super) unread: BytesMut,
    /// How many of the unread bytes still occupy the pipe.
    in_pipe: usize,
    /// Outgoing bytes that the pipe has accepted, not yet reported to the shard.
    pub(super) written: usize,
    /// The other side has closed its stream.
    pub(super) ended: bool,
    /// The shard has paused reading.
    pub(super) paused: bool,
    /// Bytes have arrived since the shard last tried to decode a frame.
    pub(super) has_moved: bool,
    /// The stream contained an invalid frame, and is no longer read.
    pub(super) unreadable: bool,
    closing: bool,
    pub(super) is_gone: bool,
}

impl Side {
    fn new(endpoint: Option<Endpoint>, speed: LinkSpeed) -> Self {
        Self {
            endpoint,
            stream: Stream::new(speed),
            unread: BytesMut::new(),
            in_pipe: 0,
            written: 0,
            ended: false,
            paused: false,
            has_moved: false,
            unreadable: false,
            closing: false,
            is_gone: false,
        }
    }

    /// The node of this side, if it belongs to a shard.
    pub(super) fn node(&self) -> Option<usize> {
        match self.endpoint {
            Some(Endpoint::Shard(shard_ref)) => Some(shard_ref.node),
            _ => None,
        }
    }
}

/// A connection. Side 0 dialled, and side 1 accepted.
pub(super) struct Link {
    pub(super) sides: [Side; 2],
    /// `None`: the native protocol.
    pub(super) protocol: Option<Protocol>,
    /// The target node.
    node: usize,
    /// The target shard.
    shard: usize,
    /// The peer link that a shard has dialled it for.
    dialled: PeerLink,
    /// The dialer has learned the result of its attempt.
    is_notified: bool,
}

impl Link {
    /// The (from, to) nodes of traffic towards side `to`, if both sides are nodes.
    fn path(&self, to: usize) -> Option<(usize, usize)> {
        let from = self.sides[1 - to].node()?;
        let to = self.sides[to].node().or((to == 1).then_some(self.node))?;
        Some((from, to))
    }
}

/// The connection id that a shard uses for its side.
pub(super) fn connection_of(link: LinkNo, side: usize) -> ConnectionId {
    ConnectionId(2 * link + side as u64)
}

/// The inverse of `connection_of`.
pub(super) fn side_of(connection: ConnectionId) -> (LinkNo, usize) {
    (connection.0 / 2, (connection.0 % 2) as usize)
}

impl Cluster {
    /// Starts a connection attempt to a node.
    pub(super) fn attempt(&mut self, by: Endpoint, node: usize, (shard, dialled): (usize, PeerLink)) -> LinkNo {
        let link = self.next_link;
        self.next_link += 1;
        let speed = self.plan.link.unwrap_or_else(|| LinkSpeed::draw(&mut self.rng));
        let at = self.now + speed.delay(&mut self.rng);
        let protocol = match by {
            Endpoint::Client(client, handle) => self.clients[client].actor.protocol(handle),
            Endpoint::Shard(_) => None,
        };
        self.links.insert(
            link,
            Link {
                sides: [Side::new(Some(by), speed), Side::new(None, speed)],
                protocol,
                node,
                shard,
                dialled,
                is_notified: false,
            },
        );
        self.queue.push(at, SimEvent::ConnectArrives { link });
        link
    }

    /// The end of the network partition that blocks traffic towards side `to`, if there is one.
    fn cut_until(&self, link: &Link, to: usize) -> Option<Time> {
        let until = match link.sides[0].endpoint {
            Some(Endpoint::Client(client, _)) => self.client_blocks.get(&(client, link.node)),
            _ => self.cuts.get(&link.path(to)?),
        };
        until.copied().filter(|until| *until > self.now)
    }

    /// The bytes per second towards side `to`, if the path is throttled.
    fn bandwidth(&self, link: &Link, to: usize) -> Option<u64> {
        let (until, bytes_per_second) = *self.slow_paths.get(&link.path(to)?)?;
        (until > self.now).then_some(bytes_per_second)
    }

    /// An attempt reaches the node, unless the connection broke first. In that case the dialer is notified separately.
    pub(super) fn on_connect_arrives(&mut self, number: LinkNo) {
        let Some(link) = self.links.get(&number).filter(|link| !link.sides[1].is_gone) else { return };
        let (node, shard, by) = (link.node, link.shard, link.sides[0].endpoint);
        let is_cut = match by {
            Some(Endpoint::Shard(shard_ref)) => [(shard_ref.node, node), (node, shard_ref.node)]
                .iter()
                .any(|path| self.cuts.get(path).is_some_and(|until| *until > self.now)),
            Some(Endpoint::Client(id, _)) => self.client_blocks.get(&(id, node)).is_some_and(|until| *until > self.now),
            None => false,
        };
        let machine = &self.machines[node];
        let is_peer = matches!(by, Some(Endpoint::Shard(_)));
        let accepts = !is_cut && if is_peer { machine.runs() } else { machine.is_ready() };
        if !accepts {
            // A reachable machine refuses quickly. With an unreachable one, the dial times out.
            let pause = if is_cut { DIAL_MS * MS } else { self.rng.below(REFUSAL_MAX) };
            return self.queue.push(self.now + pause, SimEvent::ConnectCompletes { link: number });
        }
        let shards = machine.shards.len();
        let shard = if is_peer { shard % shards } else { self.rng.below(shards as u64) as usize };
        let shard_ref = ShardRef { node, process: machine.process, shard };
        let connection = connection_of(number, 1);
        let input = match by {
            Some(Endpoint::Client(client, _)) => Input::ConnectionOpened {
                connection,
                peer: format!("client-{client}:{number}").into(),
                endpoints: Arc::default(),
                listener: "".into(),
            },
            _ => Input::PeerOpened { connection, peer: format!("node:{number}").into(), dialled: None },
        };
        self.deliver(shard_ref, input);
        let Some(link) = self.links.get_mut(&number) else { return };
        link.sides[1].endpoint = Some(Endpoint::Shard(shard_ref));
        let at = self.now + link.sides[0].stream.delay(&mut self.rng);
        self.queue.push(at, SimEvent::ConnectCompletes { link: number });
    }

    /// The dialer learns the result of its attempt.
    pub(super) fn on_connect_completes(&mut self, number: LinkNo) {
        let Some(link) = self.links.get_mut(&number).filter(|link| !link.sides[0].is_gone) else { return };
        link.is_notified = true;
        let dialled = link.dialled;
        let (node, other, by) = (link.node, link.sides[1].endpoint, link.sides[0].endpoint);
        match (by, other) {
            (Some(Endpoint::Client(client, handle)), Some(Endpoint::Shard(shard_ref))) => {
                self.client_is_connected((client, handle), number, shard_ref);
            }
            (Some(Endpoint::Client(..)), _) => self.drop_side(number, 0),
            (Some(Endpoint::Shard(shard_ref)), Some(_)) => {
                let (connection, dialled) = (connection_of(number, 0), Some(dialled));
                self.deliver(
                    shard_ref,
                    Input::PeerOpened { connection, peer: format!("n{}", node + 1).into(), dialled },
                );
            }
            (Some(Endpoint::Shard(shard_ref)), None) => {
                self.links.remove(&number);
                let why = "nobody is there".to_owned();
                self.deliver(shard_ref, Input::DialFailed { link: dialled, why });
            }
            (None, _) => {}
        }
    }

    /// One side sends bytes.
    pub(super) fn send(&mut self, number: LinkNo, from: usize, bytes: Bytes) {
        let Some(link) = self.links.get_mut(&number).filter(|link| !link.sides[from].is_gone) else { return };
        if !link.sides[from].closing {
            link.sides[1 - from].stream.send(bytes);
            self.pump(number, 1 - from);
        }
    }

    /// Moves as many bytes as fit into the pipe towards a side.
    fn pump(&mut self, number: LinkNo, to: usize) {
        let path = self.links.get(&number).map(|link| (self.cut_until(link, to), self.bandwidth(link, to)));
        let (Some((cut, bandwidth)), Some(link)) = (path, self.links.get_mut(&number)) else { return };
        let stream = &mut link.sides[to].stream;
        stream.set_bandwidth(bandwidth);
        cut.into_iter().for_each(|until| stream.stall_until(until));
        let (taken, arrivals) = stream.pump(self.now, &mut self.rng);
        let is_flushed = stream.waiting_bytes() == 0;
        for at in arrivals {
            self.queue.push(at, SimEvent::Arrives { link: number, side: to });
        }
        let from = &mut link.sides[1 - to];
        if from.is_gone {
            return;
        }
        let is_closing = from.closing;
        if let Some(Endpoint::Shard(shard_ref)) = from.endpoint.filter(|_| taken > 0) {
            from.written += taken;
            self.wrote(shard_ref, connection_of(number, 1 - to));
        }
        if is_closing && is_flushed {
            self.close_side(number, 1 - to);
        }
    }

    /// Handles bytes or an end of stream that may have arrived at a side.
    pub(super) fn arrives(&mut self, number: LinkNo, side: usize) {
        match self
            .links
            .get(&number)
            .map(|link| &link.sides[side])
            .filter(|side| !side.is_gone)
            .map(|side| side.endpoint)
        {
            Some(Some(Endpoint::Client(client, handle))) => self.arrives_at_client(number, (client, handle)),
            Some(Some(Endpoint::Shard(shard_ref))) => self.arrives_at_shard(number, side, shard_ref),
            _ => {}
        }
    }

    fn arrives_at_client(&mut self, number: LinkNo, (client, handle): (usize, ConnectionHandle)) {
        while let Some(link) = self.links.get_mut(&number).filter(|link| !link.sides[0].is_gone) {
            match link.sides[0].stream.arrive(self.now) {
                None => return,
                Some(Arrival::End) => return self.drop_side(number, 0),
                Some(Arrival::Bytes(bytes)) => {
                    link.sides[0].stream.free(bytes.len());
                    self.pump(number, 0);
                    self.notify_client(client, ClientInput::Received { handle, bytes });
                }
            }
        }
    }

    fn arrives_at_shard(&mut self, number: LinkNo, at: usize, shard_ref: ShardRef) {
        let Some(link) = self.links.get_mut(&number) else { return };
        let side = &mut link.sides[at];
        while let Some(arrival) = side.stream.arrive(self.now) {
            match arrival {
                Arrival::Bytes(bytes) => {
                    side.has_moved = true;
                    side.in_pipe += bytes.len();
                    side.unread.extend_from_slice(&bytes);
                }
                Arrival::End => side.ended = true,
            }
        }
        if !side.paused {
            self.may_read(shard_ref, connection_of(number, at));
        }
        self.drain_pipe(number, at);
    }

    /// Moves the pipe's bytes into the node's buffer. A paused connection keeps its pipe full, as backpressure.
    pub(super) fn drain_pipe(&mut self, number: LinkNo, at: usize) {
        let Some(link) = self.links.get_mut(&number) else { return };
        let side = &mut link.sides[at];
        if !side.paused && side.in_pipe > 0 {
            side.stream.free(std::mem::take(&mut side.in_pipe));
            self.pump(number, at);
        }
    }

    /// Notifies a side that its connection is gone.
    pub(super) fn drop_side(&mut self, number: LinkNo, at: usize) {
        let Some(link) = self.links.get_mut(&number) else { return };
        let side = &mut link.sides[at];
        if std::mem::replace(&mut side.is_gone, true) {
            return;
        }
        side.stream.die();
        let endpoint = side.endpoint;
        let failed_dial = (at == 0 && !link.is_notified).then_some(link.dialled);
        self.forget_if_gone(number);
        match endpoint {
            Some(Endpoint::Client(client, handle)) => {
                self.clients[client].links.remove(&handle);
                self.notify_client(client, ClientInput::Lost { handle });
            }
            // Its new shard finds it closed.
            Some(Endpoint::Shard(shard_ref))
                if self.slot(shard_ref).is_some_and(|slot| slot.moves.is_expected(connection_of(number, at))) => {}
            Some(Endpoint::Shard(shard_ref)) => {
                let input = match failed_dial {
                    Some(link) => Input::DialFailed { link, why: "the connection broke at once".into() },
                    None => Input::ConnectionClosed { connection: connection_of(number, at) },
                };
                self.deliver(shard_ref, input);
            }
            None => {}
        }
    }

    /// Closes a side. The other side sees the end of the stream after all bytes in flight.
    pub(super) fn close_side(&mut self, number: LinkNo, at: usize) {
        let Some(cut) = self.links.get(&number).map(|link| self.cut_until(link, 1 - at)) else { return };
        let Some(link) = self.links.get_mut(&number).filter(|link| !link.sides[at].is_gone) else { return };
        let stream = &mut link.sides[1 - at].stream;
        cut.into_iter().for_each(|until| stream.stall_until(until));
        let ends_at = stream.end(self.now, &mut self.rng);
        self.queue.push(ends_at, SimEvent::Arrives { link: number, side: 1 - at });
        if let Some(Endpoint::Client(..)) = link.sides[at].endpoint {
            link.sides[at].is_gone = true;
            link.sides[at].stream.die();
            return self.forget_if_gone(number);
        }
        self.drop_side(number, at);
    }

    /// Closes a shard's connection once its output is flushed.
    pub(super) fn close_soon(&mut self, number: LinkNo, at: usize, flush_ms: u32) {
        let Some(link) = self.links.get_mut(&number) else { return };
        if link.sides[at].is_gone || std::mem::replace(&mut link.sides[at].closing, true) {
            return;
        }
        self.queue.push(self.now + Time::from(flush_ms) * MS, SimEvent::FlushEnds { link: number, side: at });
        self.pump(number, 1 - at);
    }

    pub(super) fn flush_ends(&mut self, number: LinkNo, at: usize) {
        self.close_side(number, at);
    }

    /// Drops the connections of a process that has ended. Its machine notifies the peers, unless it went down too.
    pub(super) fn lose_links_of(&mut self, node: usize, is_silent: bool) {
        let ours = |side: &Side| side.node() == Some(node) && !side.is_gone;
        let of = |(number, link): (&LinkNo, &Link)| Some((*number, link.sides.iter().position(ours)?));
        let links: Vec<_> = self.links.iter().filter_map(of).collect();
        for (number, at) in links {
            let Some(cut) = self.links.get(&number).map(|link| self.cut_until(link, 1 - at)) else { continue };
            let is_notified = !is_silent || self.rng.coin();
            let Some(link) = self.links.get_mut(&number) else { continue };
            link.sides[at].is_gone = true;
            link.sides[at].stream.die();
            let stream = &mut link.sides[1 - at].stream;
            if is_notified {
                cut.into_iter().for_each(|until| stream.stall_until(until));
                let ends_at = stream.end(self.now, &mut self.rng);
                self.queue.push(ends_at, SimEvent::Arrives { link: number, side: 1 - at });
            }
            self.forget_if_gone(number);
        }
    }

    fn forget_if_gone(&mut self, number: LinkNo) {
        let is_gone = |side: &Side| side.is_gone || side.endpoint.is_none();
        if self.links.get(&number).is_some_and(|link| link.sides.iter().all(is_gone)) {
            self.links.remove(&number);
        }
    }

    // ── faults ───────────────────────────────────────────────────────────────────────────────────────────────────

    /// Blocks traffic from one node to another for a while. It arrives late if the connection survives.
    pub(super) fn cut(&mut self, from: usize, to: usize, until: Time) {
        self.cuts.insert((from, to), until);
        for (number, link) in &mut self.links {
            for at in 0..2 {
                if link.sides[at].node() == Some(to) && link.sides[1 - at].node() == Some(from) {
                    link.sides[at].stream.stall_until(until);
                    self.queue.push(until, SimEvent::Arrives { link: *number, side: at });
                }
            }
        }
    }

    /// Blocks traffic between a client and a node, in both directions, for a while.
    pub(super) fn block_client(&mut self, client: usize, node: usize, until: Time) {
        self.client_blocks.insert((client, node), until);
        for (number, link) in &mut self.links {
            if link.node == node && matches!(link.sides[0].endpoint, Some(Endpoint::Client(id, _)) if id == client) {
                for (at, side) in link.sides.iter_mut().enumerate() {
                    side.stream.stall_until(until);
                    self.queue.push(until, SimEvent::Arrives { link: *number, side: at });
                }
            }
        }
    }

    /// Resets a connection, or leaves it open but dead in one or both directions.
    pub(super) fn break_link(&mut self, number: LinkNo, rng: &mut Rng) {
        let Some(link) = self.links.get_mut(&number) else { return };
        match rng.below(4) {
            0 => link.sides.iter_mut().for_each(|side| side.stream.die()),
            1 => link.sides[rng.below(2) as usize].stream.die(),
            _ => self.reset_link(number, rng),
        }
    }

    /// Both sides notice the reset within half a second.
    pub(super) fn reset_link(&mut self, number: LinkNo, rng: &mut Rng) {
        let Some(link) = self.links.get_mut(&number) else { return };
        link.sides.iter_mut().for_each(|side| side.stream.die());
        for side in 0..2 {
            let at = self.now + rng.magnitude(MS..=500 * MS);
            self.queue.push(at, SimEvent::DetectsLoss { link: number, side });
        }
    }
}
