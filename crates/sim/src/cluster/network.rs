//! Connections: between a client and a node, and between two nodes. Both are streams of bytes, with a side that asked for the
//! connection and one that was asked.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use lockgate_engine::limits::DIAL_MS;
use lockgate_engine::{Input, PeerLink};

use lockgate_wire::ConnectionId;

use super::{Cluster, Happening, Place};
use crate::oracle::{ClientInput, Line};
use crate::rng::Rng;
use crate::time::{MS, Time};
use crate::world::link::{Arrival, LinkSpeed, Stream};

/// A connection of the run.
pub(super) type LinkNo = u64;

/// How long a machine takes to refuse a connection at most.
const REFUSAL_MAX: Time = 20 * MS;

/// Who is at one side of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Party {
    /// Which one, and which of its connections it is.
    Client(usize, Line),
    Shard(Place),
}

/// One side of a connection.
pub(super) struct Side {
    /// Nobody until an attempt has reached the other side.
    pub(super) party: Option<Party>,
    /// Bytes on their way here.
    stream: Stream,
    /// Arrived and not read by the shard.
    pub(super) unread: BytesMut,
    /// Of these, how many still take room in the pipe.
    in_pipe: usize,
    /// Taken by the pipe away from here and not told to the shard.
    pub(super) written: usize,
    /// The other side sends no more.
    pub(super) ended: bool,
    /// The shard does not want to read it for now.
    pub(super) paused: bool,
    /// Bytes came since the shard looked for a frame.
    pub(super) has_moved: bool,
    /// What came is no frame: it is read no further.
    pub(super) unreadable: bool,
    closing: bool,
    pub(super) is_gone: bool,
}

impl Side {
    fn new(party: Option<Party>, speed: LinkSpeed) -> Self {
        Self {
            party,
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

    /// The node that it is on.
    pub(super) fn node(&self) -> Option<usize> {
        match self.party {
            Some(Party::Shard(place)) => Some(place.node),
            _ => None,
        }
    }
}

/// A connection: who asked for it, and who was asked.
pub(super) struct Link {
    pub(super) sides: [Side; 2],
    /// Who is asked.
    node: usize,
    /// The shard that is wanted there.
    shard: usize,
    /// What a shard has dialled it for.
    dialled: PeerLink,
    /// Whoever asked has heard what came of it.
    is_told: bool,
}

impl Link {
    /// From which node to which one goes what is for this side, if both sides are nodes.
    fn way(&self, to: usize) -> Option<(usize, usize)> {
        let from = self.sides[1 - to].node()?;
        let to = self.sides[to].node().or((to == 1).then_some(self.node))?;
        Some((from, to))
    }
}

/// A shard's number of a connection: that of its side.
pub(super) fn connection_of(link: LinkNo, side: usize) -> ConnectionId {
    ConnectionId(2 * link + side as u64)
}

/// The side that a shard means.
pub(super) fn side_of(connection: ConnectionId) -> (LinkNo, usize) {
    (connection.0 / 2, (connection.0 % 2) as usize)
}

impl Cluster {
    /// Somebody wants to be connected to a node.
    pub(super) fn attempt(&mut self, by: Party, node: usize, (shard, dialled): (usize, PeerLink)) -> LinkNo {
        let link = self.next_link;
        self.next_link += 1;
        let speed = self.plan.link.unwrap_or_else(|| LinkSpeed::draw(&mut self.rng));
        let at = self.now + speed.delay(&mut self.rng);
        self.links.insert(
            link,
            Link { sides: [Side::new(Some(by), speed), Side::new(None, speed)], node, shard, dialled, is_told: false },
        );
        self.queue.push(at, Happening::Reaches { link });
        link
    }

    /// Until when nothing gets from one side of a connection to the other.
    fn cut_until(&self, link: &Link, to: usize) -> Option<Time> {
        let until = match link.sides[0].party {
            Some(Party::Client(client, _)) => self.shut_outs.get(&(client, link.node)),
            _ => self.cuts.get(&link.way(to)?),
        };
        until.copied().filter(|until| *until > self.now)
    }

    /// How many bytes a second get from one side of a connection to the other, if their way is slow.
    fn pace(&self, link: &Link, to: usize) -> Option<u64> {
        let (until, bytes_per_second) = *self.slow_ways.get(&link.way(to)?)?;
        (until > self.now).then_some(bytes_per_second)
    }

    /// An attempt reaches the node, unless its connection broke on the way: then whoever asked hears of that.
    pub(super) fn reaches(&mut self, number: LinkNo) {
        let Some(link) = self.links.get(&number).filter(|link| !link.sides[1].is_gone) else { return };
        let (node, shard, by) = (link.node, link.shard, link.sides[0].party);
        let is_cut = match by {
            Some(Party::Shard(place)) => [(place.node, node), (node, place.node)]
                .iter()
                .any(|way| self.cuts.get(way).is_some_and(|until| *until > self.now)),
            Some(Party::Client(who, _)) => self.shut_outs.get(&(who, node)).is_some_and(|until| *until > self.now),
            None => false,
        };
        let machine = &self.machines[node];
        let is_peer = matches!(by, Some(Party::Shard(_)));
        let accepts = !is_cut && if is_peer { machine.runs() } else { machine.is_ready() };
        if !accepts {
            // A machine refuses; nobody hears of one that cannot be reached.
            let pause = if is_cut { DIAL_MS * MS } else { self.rng.below(REFUSAL_MAX) };
            return self.queue.push(self.now + pause, Happening::Reached { link: number });
        }
        let shards = machine.shards.len();
        let shard = if is_peer { shard % shards } else { self.rng.below(shards as u64) as usize };
        let place = Place { node, process: machine.process, shard };
        let connection = connection_of(number, 1);
        let input = match by {
            Some(Party::Client(client, _)) => Input::ConnectionOpened {
                connection,
                peer: format!("client-{client}:{number}").into(),
                endpoints: Arc::default(),
                listener: "".into(),
            },
            _ => Input::PeerOpened { connection, peer: format!("node:{number}").into(), dialled: None },
        };
        self.give(place, input);
        let Some(link) = self.links.get_mut(&number) else { return };
        link.sides[1].party = Some(Party::Shard(place));
        let at = self.now + link.sides[0].stream.delay(&mut self.rng);
        self.queue.push(at, Happening::Reached { link: number });
    }

    /// Whoever asked for a connection learns what came of it.
    pub(super) fn reached(&mut self, number: LinkNo) {
        let Some(link) = self.links.get_mut(&number).filter(|link| !link.sides[0].is_gone) else { return };
        link.is_told = true;
        let dialled = link.dialled;
        let (node, other, by) = (link.node, link.sides[1].party, link.sides[0].party);
        match (by, other) {
            (Some(Party::Client(client, line)), Some(Party::Shard(place))) => {
                self.client_is_connected((client, line), number, place);
            }
            (Some(Party::Client(..)), _) => self.loses(number, 0),
            (Some(Party::Shard(place)), Some(_)) => {
                let (connection, dialled) = (connection_of(number, 0), Some(dialled));
                self.give(place, Input::PeerOpened { connection, peer: format!("n{}", node + 1).into(), dialled });
            }
            (Some(Party::Shard(place)), None) => {
                self.links.remove(&number);
                let why = "nobody is there".to_owned();
                self.give(place, Input::DialFailed { link: dialled, why });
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

    /// The pipe to a side takes what it has room for.
    fn pump(&mut self, number: LinkNo, to: usize) {
        let way = self.links.get(&number).map(|link| (self.cut_until(link, to), self.pace(link, to)));
        let (Some((cut, pace)), Some(link)) = (way, self.links.get_mut(&number)) else { return };
        let stream = &mut link.sides[to].stream;
        stream.set_pace(pace);
        cut.into_iter().for_each(|until| stream.stall_until(until));
        let (taken, arrivals) = stream.pump(self.now, &mut self.rng);
        let is_flushed = stream.waiting_bytes() == 0;
        for at in arrivals {
            self.queue.push(at, Happening::Arrives { link: number, side: to });
        }
        let from = &mut link.sides[1 - to];
        if from.is_gone {
            return;
        }
        let is_closing = from.closing;
        if let Some(Party::Shard(place)) = from.party.filter(|_| taken > 0) {
            from.written += taken;
            self.wrote(place, connection_of(number, 1 - to));
        }
        if is_closing && is_flushed {
            self.closes(number, 1 - to);
        }
    }

    /// Bytes, or the end, may have arrived at a side.
    pub(super) fn arrives(&mut self, number: LinkNo, side: usize) {
        match self.links.get(&number).map(|link| &link.sides[side]).filter(|side| !side.is_gone).map(|side| side.party)
        {
            Some(Some(Party::Client(client, line))) => self.arrives_at_client(number, (client, line)),
            Some(Some(Party::Shard(place))) => self.arrives_at_shard(number, side, place),
            _ => {}
        }
    }

    fn arrives_at_client(&mut self, number: LinkNo, (client, line): (usize, Line)) {
        while let Some(link) = self.links.get_mut(&number).filter(|link| !link.sides[0].is_gone) {
            match link.sides[0].stream.arrive(self.now) {
                None => return,
                Some(Arrival::End) => return self.loses(number, 0),
                Some(Arrival::Bytes(bytes)) => {
                    link.sides[0].stream.free(bytes.len());
                    self.pump(number, 0);
                    self.tell_client(client, ClientInput::Received { line, bytes });
                }
            }
        }
    }

    fn arrives_at_shard(&mut self, number: LinkNo, at: usize, place: Place) {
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
            self.may_read(place, connection_of(number, at));
        }
        self.drain_pipe(number, at);
    }

    /// A connection that is read is emptied into the node's own buffer; one that is not keeps its pipe full.
    pub(super) fn drain_pipe(&mut self, number: LinkNo, at: usize) {
        let Some(link) = self.links.get_mut(&number) else { return };
        let side = &mut link.sides[at];
        if !side.paused && side.in_pipe > 0 {
            side.stream.free(std::mem::take(&mut side.in_pipe));
            self.pump(number, at);
        }
    }

    /// A side is told that its connection is gone.
    pub(super) fn loses(&mut self, number: LinkNo, at: usize) {
        let Some(link) = self.links.get_mut(&number) else { return };
        let side = &mut link.sides[at];
        if std::mem::replace(&mut side.is_gone, true) {
            return;
        }
        side.stream.die();
        let party = side.party;
        let unheard = (at == 0 && !link.is_told).then_some(link.dialled);
        self.forget_if_gone(number);
        match party {
            Some(Party::Client(client, line)) => {
                self.clients[client].links.remove(&line);
                self.tell_client(client, ClientInput::Lost { line });
            }
            Some(Party::Shard(place)) => {
                let input = match unheard {
                    Some(link) => Input::DialFailed { link, why: "the connection broke at once".into() },
                    None => Input::ConnectionClosed { connection: connection_of(number, at) },
                };
                self.give(place, input);
            }
            None => {}
        }
    }

    /// A side closes: the other one sees the end behind everything that was sent.
    pub(super) fn closes(&mut self, number: LinkNo, at: usize) {
        let Some(cut) = self.links.get(&number).map(|link| self.cut_until(link, 1 - at)) else { return };
        let Some(link) = self.links.get_mut(&number).filter(|link| !link.sides[at].is_gone) else { return };
        let stream = &mut link.sides[1 - at].stream;
        cut.into_iter().for_each(|until| stream.stall_until(until));
        let ends_at = stream.end(self.now, &mut self.rng);
        self.queue.push(ends_at, Happening::Arrives { link: number, side: 1 - at });
        if let Some(Party::Client(..)) = link.sides[at].party {
            link.sides[at].is_gone = true;
            link.sides[at].stream.die();
            return self.forget_if_gone(number);
        }
        self.loses(number, at);
    }

    /// A shard wants its connection closed, once what it gave is flushed.
    pub(super) fn close_soon(&mut self, number: LinkNo, at: usize, flush_ms: u32) {
        let Some(link) = self.links.get_mut(&number) else { return };
        if link.sides[at].is_gone || std::mem::replace(&mut link.sides[at].closing, true) {
            return;
        }
        self.queue.push(self.now + Time::from(flush_ms) * MS, Happening::FlushEnds { link: number, side: at });
        self.pump(number, 1 - at);
    }

    pub(super) fn flush_ends(&mut self, number: LinkNo, at: usize) {
        self.closes(number, at);
    }

    /// A process has ended, and its connections with it. The other sides are told by its machine, if that still runs.
    pub(super) fn lose_links_of(&mut self, node: usize, in_silence: bool) {
        let ours = |side: &Side| side.node() == Some(node) && !side.is_gone;
        let of = |(number, link): (&LinkNo, &Link)| Some((*number, link.sides.iter().position(ours)?));
        let links: Vec<_> = self.links.iter().filter_map(of).collect();
        for (number, at) in links {
            let Some(cut) = self.links.get(&number).map(|link| self.cut_until(link, 1 - at)) else { continue };
            let is_told = !in_silence || self.rng.coin();
            let Some(link) = self.links.get_mut(&number) else { continue };
            link.sides[at].is_gone = true;
            link.sides[at].stream.die();
            let stream = &mut link.sides[1 - at].stream;
            if is_told {
                cut.into_iter().for_each(|until| stream.stall_until(until));
                let ends_at = stream.end(self.now, &mut self.rng);
                self.queue.push(ends_at, Happening::Arrives { link: number, side: 1 - at });
            }
            self.forget_if_gone(number);
        }
    }

    fn forget_if_gone(&mut self, number: LinkNo) {
        let is_gone = |side: &Side| side.is_gone || side.party.is_none();
        if self.links.get(&number).is_some_and(|link| link.sides.iter().all(is_gone)) {
            self.links.remove(&number);
        }
    }

    // ── faults ───────────────────────────────────────────────────────────────────────────────────────────────────

    /// Nothing gets from one node to another for a while. What was sent comes late, if the connection lives on.
    pub(super) fn cut(&mut self, from: usize, to: usize, until: Time) {
        self.cuts.insert((from, to), until);
        for (number, link) in &mut self.links {
            for at in 0..2 {
                if link.sides[at].node() == Some(to) && link.sides[1 - at].node() == Some(from) {
                    link.sides[at].stream.stall_until(until);
                    self.queue.push(until, Happening::Arrives { link: *number, side: at });
                }
            }
        }
    }

    /// Nothing gets from a client to a node or back for a while.
    pub(super) fn shut_out(&mut self, client: usize, node: usize, until: Time) {
        self.shut_outs.insert((client, node), until);
        for (number, link) in &mut self.links {
            if link.node == node && matches!(link.sides[0].party, Some(Party::Client(who, _)) if who == client) {
                for (at, side) in link.sides.iter_mut().enumerate() {
                    side.stream.stall_until(until);
                    self.queue.push(until, Happening::Arrives { link: *number, side: at });
                }
            }
        }
    }

    /// A connection breaks, or it stays open and is dead, one way or both.
    pub(super) fn hurt_link(&mut self, number: LinkNo, rng: &mut Rng) {
        let Some(link) = self.links.get_mut(&number) else { return };
        match rng.below(4) {
            0 => link.sides.iter_mut().for_each(|side| side.stream.die()),
            1 => link.sides[rng.below(2) as usize].stream.die(),
            _ => {
                link.sides.iter_mut().for_each(|side| side.stream.die());
                for side in 0..2 {
                    let at = self.now + rng.magnitude(MS..=500 * MS);
                    self.queue.push(at, Happening::Notices { link: number, side });
                }
            }
        }
    }
}
