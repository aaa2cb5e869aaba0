//! One connection. Before its first frame it is found out what it speaks frames over: TLS, a WebSocket, both or neither.

use std::sync::Arc;

use lockgate_kafka::framing::is_kafka;
use lockgate_resp::is_resp;
use lockgate_wire::frame::FrameError;
use lockgate_wire::{ConnectionId, MonoTime, OutFrame};

use super::turns::Turns;
use crate::config::Protocol;
use crate::driver::http::{self, Request};
use crate::driver::incoming::{Incoming, Received};
use crate::driver::outgoing::Outgoing;
use crate::driver::socket::Socket;
use crate::driver::tls::{self, Other, Tls};
use crate::driver::transport::Transport;
use crate::driver::way_in::{Beginning, Refusal, Refused, Way};
use crate::driver::websocket::{self, WebSocket};
use crate::listen::Listener;

pub(super) struct Connection<S> {
    pub(super) transport: Transport<S>,
    pub(super) listener: Arc<Listener>,
    /// Its first bytes are to tell how it talks.
    pub(super) is_new: bool,
    /// What it was answered is no frame, and the last thing.
    pub(super) takes_no_frames: bool,
    pub(super) incoming: Incoming,
    pub(super) outgoing: Outgoing,
    pub(super) state: State,
    /// The socket has or may have bytes, or an end.
    pub(super) has_bytes: bool,
    /// The kernel has told that the peer sends no more.
    pub(super) peer_ended: bool,
    /// The kernel takes bytes.
    pub(super) takes_bytes: bool,
    pub(super) listed: bool,
    pub(super) queued: bool,
    /// The handler takes no frames of it: what stands still is not the peer's fault.
    pub(super) paused: bool,
    /// When bytes came last, as far as a begun frame is concerned.
    pub(super) moved: MonoTime,
    /// Its entry among those whose frame had begun.
    pub(super) watched: Option<MonoTime>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    Open,
    /// The other side sends no more. Answers still leave.
    Ended,
    /// What came was no frame: not read any more.
    Bad,
    /// Sends what is queued. Nothing is read.
    Flushing(MonoTime),
    /// All is sent, and that side of the connection shut. What still comes is thrown away, because closing a socket with
    /// unread bytes resets it, and a reset can take the last frames from the peer.
    Lingering(MonoTime),
}

impl<S: Socket> Connection<S> {
    /// An error is why TLS cannot begin.
    pub(super) fn new(socket: S, listener: Arc<Listener>) -> Result<Self, rustls::Error> {
        let mut transport = Transport::new(socket);
        if let Some((certificate, name)) = listener.tls.as_ref().zip(listener.dialled.clone()) {
            transport.start_tls(Tls::dial(certificate, name)?);
        }
        Ok(Self {
            // Around what nodes say there is TLS or nothing.
            is_new: !listener.is_for_nodes || listener.tls.is_some() && !transport.is_tls(),
            transport,
            listener,
            takes_no_frames: false,
            incoming: Incoming::default(),
            outgoing: Outgoing::default(),
            state: State::Open,
            has_bytes: false,
            peer_ended: false,
            takes_bytes: true,
            listed: false,
            queued: false,
            paused: false,
            moved: MonoTime::default(),
            watched: None,
        })
    }

    /// Finds out how the connection talks; from then on, gives its first frame when that is there.
    pub(super) fn begin(&mut self, limit: u32) -> Result<Option<Received>, Refused> {
        let beginning = Beginning::of(self.incoming.first_bytes());
        let other = if self.listener.is_for_nodes { Other::Node } else { Other::Client };
        match (beginning, &self.listener.tls) {
            (Beginning::Unknown, _) => return Ok(None),
            (Beginning::Tls, Some(certificate)) if !self.transport.is_tls() => {
                let tls = Tls::accept(certificate, self.incoming.take_first_bytes().freeze(), other);
                self.transport.start_tls(tls.map_err(|error| tls::refused(error, other))?);
                // What came is in there now, and is read from there.
                self.has_bytes = true;
                self.is_new = other == Other::Client;
                return Ok(None);
            }
            (_, Some(_)) if !self.transport.is_tls() && other == Other::Node => {
                return Err(Refused::of_a_node(tls::missing_on_the_other_node()));
            }
            (Beginning::Http, _) if self.transport.web.is_none() && !self.listener.over_quic => {
                return self.begin_web().map(|()| None);
            }
            (_, Some(_)) if !self.transport.is_tls() => {
                return Err(self.explain(Refused::new(Refusal::PlainText, FrameError::TlsRequired)));
            }
            _ => {}
        }
        if self.transport.web.is_none() && other == Other::Client {
            let Some(is_kafka) = is_kafka(self.incoming.first_bytes()) else { return Ok(None) };
            let foreign =
                is_kafka.then_some(Protocol::Kafka).or(is_resp(self.incoming.first_bytes()).then_some(Protocol::Resp));
            self.incoming.foreign = foreign.filter(|_| !self.listener.over_quic);
            self.takes_no_frames = self.incoming.foreign.is_some();
            self.check_protocol(self.incoming.foreign.unwrap_or(Protocol::Native)).map_err(|why| self.explain(why))?;
        }
        let refusal = if beginning == Beginning::Tls { Refusal::NotServed } else { Refusal::Protocol };
        let first = self.incoming.next(limit).map_err(|error| Refused::new(refusal, error))?;
        // Until its first request is complete, the engine takes a Kafka connection for a native one.
        self.is_new = self.incoming.foreign.is_some() && first.is_none();
        self.takes_no_frames = self.is_new;
        Ok(first)
    }

    /// Tells a Redis client why it is rejected, in its own protocol.
    fn explain(&mut self, refused: Refused) -> Refused {
        if is_resp(self.incoming.first_bytes()) {
            self.outgoing.push_between(format!("-ERR {refused}\r\n").into());
            self.takes_no_frames = true;
        }
        refused
    }

    fn check_protocol(&self, protocol: Protocol) -> Result<(), Refused> {
        if !self.listener.excluded.contains(&protocol) {
            return Ok(());
        }
        let (listener, protocol) = (&self.listener.name, protocol.name());
        let why =
            format!("listener {listener} does not serve the protocol {protocol}; see listener.{listener}.protocols");
        Err(Refused::new(Refusal::Protocol, FrameError::Handshake(why)))
    }

    /// The next frame of a connection that has begun, if it is there.
    pub(super) fn next(&mut self, limit: u32) -> Result<Option<Received>, FrameError> {
        let next = self.incoming.next(limit);
        let is_plain_node = self.listener.is_for_nodes && !self.transport.is_tls();
        match next {
            Err(FrameError::OtherProtocol(_))
                if is_plain_node && Beginning::of(self.incoming.first_bytes()) == Beginning::Tls =>
            {
                Err(tls::missing_on_this_node())
            }
            next => next,
        }
    }

    /// Opens a WebSocket if the request, once it is whole, is one for that; all others get an answer, and no frame after it.
    fn begin_web(&mut self) -> Result<(), Refused> {
        let request = match self.listener.tls.is_some() && !self.transport.is_tls() {
            _ if self.check_protocol(Protocol::WebSocket).is_err() => {
                http::refused("400 Bad Request", "", "this port does not serve WebSockets")
            }
            false => Request::read(self.incoming.first_bytes(), &self.listener.origins),
            true => http::refused("400 Bad Request", "", "this port requires TLS: use https, or wss for a WebSocket"),
        };
        match request {
            Request::Unfinished => Ok(()),
            Request::WebSocket { bytes, answer } => {
                self.outgoing.push_between(answer);
                let mut web = Box::<WebSocket>::default();
                let mut rest = self.incoming.take_first_bytes().split_off(bytes).to_vec();
                let unwrapped = web.unwrap(&mut rest, 0);
                self.incoming.put_first_bytes(&rest);
                self.has_bytes = true;
                // Before anything is refused: what is said about it goes over the WebSocket.
                self.transport.web = Some(web);
                unwrapped.map_err(|error| Refused::new(Refusal::Protocol, error))
            }
            Request::Refused { answer, why } => {
                self.outgoing.push_between(answer);
                self.takes_no_frames = true;
                Err(Refused::new(Refusal::Http, FrameError::Handshake(why)))
            }
        }
    }

    pub(super) fn way(&self) -> Way {
        if self.listener.over_quic {
            return Way::Quic;
        }
        match (self.transport.is_tls(), self.transport.web.is_some()) {
            (false, false) => Way::Tcp,
            (true, false) => Way::Tls,
            (false, true) => Way::WebSocket,
            (true, true) => Way::WebSocketOverTls,
        }
    }

    /// Queues a frame, as a message of its own on a WebSocket.
    pub(super) fn push(&mut self, frame: OutFrame) {
        if self.transport.web.is_some() {
            self.push_pong();
            self.outgoing.push_between(websocket::header(frame.size()));
        }
        self.outgoing.push(frame);
    }

    /// Queues the answer that a ping is owed. Called once a round at most and with each frame, so that pings cannot make a queue.
    pub(super) fn push_pong(&mut self) {
        if let Some(pong) = self.transport.web.as_mut().and_then(|web| web.take_pong()) {
            self.outgoing.push_between(pong);
        }
    }

    pub(super) fn has_to_send(&self) -> bool {
        !self.outgoing.is_empty() || self.transport.holds_bytes()
    }

    /// Lists the connection among those with something to do when the kernel takes bytes, if it does.
    pub(super) fn list_writable(&mut self, id: ConnectionId, writable: &mut Turns) {
        let has_to_write = self.has_to_send() || matches!(self.state, State::Flushing(_));
        if self.takes_bytes && has_to_write && !std::mem::replace(&mut self.queued, true) {
            writable.push(id, self.listener.is_for_nodes);
        }
    }
}
