//! One connection. Its transport (TLS, WebSocket, both or neither) is detected before the first frame.

use std::sync::Arc;

use lockgate_amqp::codec::is_amqp;
use lockgate_kafka::framing::is_kafka;
use lockgate_resp::is_resp;
use lockgate_wire::frame::FrameError;
use lockgate_wire::{ConnectionId, MonoTime, OutFrame};

use super::ready_queue::ReadyQueue;
use crate::config::Protocol;
use crate::driver::handshake::{Preface, Refusal, Refused, TransportKind};
use crate::driver::http::{self, Request};
use crate::driver::incoming::{Incoming, Received};
use crate::driver::outgoing::Outgoing;
use crate::driver::socket::Socket;
use crate::driver::tls::{self, Remote, Tls};
use crate::driver::transport::Transport;
use crate::driver::websocket::{self, WebSocket};
use crate::net::Listener;

pub(super) struct Connection<S> {
    pub(super) transport: Transport<S>,
    pub(super) listener: Arc<Listener>,
    /// The transport and protocol are still being detected.
    pub(super) is_detecting: bool,
    /// No frames may be queued, because the client was sent a final response in another protocol, or does not speak the
    /// native one.
    pub(super) suppresses_frames: bool,
    pub(super) incoming: Incoming,
    pub(super) outgoing: Outgoing,
    pub(super) state: State,
    /// The socket may have bytes or an EOF to read.
    pub(super) is_readable: bool,
    /// The kernel has reported that the remote side has shut down writing.
    pub(super) peer_ended: bool,
    /// The socket accepts more bytes.
    pub(super) is_writable: bool,
    pub(super) in_read_queue: bool,
    pub(super) in_write_queue: bool,
    /// The handler has paused reading, so a stalled frame is not the remote side's fault.
    pub(super) paused: bool,
    /// When the current partial frame last made progress.
    pub(super) last_progress: MonoTime,
    /// The time of its pending stall check.
    pub(super) stall_check_at: Option<MonoTime>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    Open,
    /// The remote side has shut down writing. Responses are still sent.
    Ended,
    /// The input was invalid, and is no longer read.
    Bad,
    /// Sends the queued data. Nothing is read.
    Flushing(MonoTime),
    /// Everything is sent and the write side is shut down. Further input is discarded, because closing a socket with
    /// unread bytes resets it, and a reset can destroy the last frames before the remote side reads them.
    Lingering(MonoTime),
}

impl<S: Socket> Connection<S> {
    /// Fails if the TLS session cannot be created.
    pub(super) fn new(socket: S, listener: Arc<Listener>) -> Result<Self, rustls::Error> {
        let mut transport = Transport::new(socket);
        if let Some((certificate, name)) = listener.tls.as_ref().zip(listener.dialled.clone()) {
            transport.start_tls(Tls::dial(certificate, name)?);
        }
        Ok(Self {
            // Peer connections use either TLS or plain TCP.
            is_detecting: !listener.is_peer || listener.tls.is_some() && !transport.is_tls(),
            transport,
            listener,
            suppresses_frames: false,
            incoming: Incoming::default(),
            outgoing: Outgoing::default(),
            state: State::Open,
            is_readable: false,
            peer_ended: false,
            is_writable: true,
            in_read_queue: false,
            in_write_queue: false,
            paused: false,
            last_progress: MonoTime::default(),
            stall_check_at: None,
        })
    }

    /// Whether a TLS client has sent nothing beyond its handshake, and so may speak any protocol.
    pub(super) fn is_unused(&self) -> bool {
        self.is_detecting
            && !self.listener.is_peer
            && self.listener.tls.is_some()
            && self.transport.web.is_none()
            && self.incoming.first_bytes().is_empty()
    }

    /// Why a TLS client that is gone has aborted its handshake. OpenSSL's clients and HAProxy's checks reset the
    /// connection right after their alert, so the kernel often reports the reset first.
    pub(super) fn unread_refusal(&mut self) -> Option<Refused> {
        if self.state != State::Open || !self.is_unused() || !self.transport.is_tls() {
            return None;
        }
        self.transport.read(&mut Vec::with_capacity(1)).err()?.downcast().ok()
    }

    /// Detects the transport and protocol, and then returns the first frame once it is complete.
    pub(super) fn detect(&mut self, limit: u32) -> Result<Option<Received>, Refused> {
        let preface = Preface::of(self.incoming.first_bytes());
        let remote = if self.listener.is_peer { Remote::Node } else { Remote::Client };
        match (preface, &self.listener.tls) {
            (Preface::Unknown, _) => return Ok(None),
            (Preface::Proxy, _) if remote == Remote::Client => {
                let why = format!(
                    "it starts with a PROXY protocol header; add the load balancer's address to {}, or disable the protocol there",
                    self.listener.proxies_setting()
                );
                self.suppresses_frames = true;
                return Err(Refused::new(Refusal::Protocol, FrameError::Handshake(why)));
            }
            (Preface::Tls, Some(certificate)) if !self.transport.is_tls() => {
                let tls = Tls::accept(certificate, self.incoming.take_first_bytes().freeze(), remote);
                self.transport.start_tls(tls.map_err(|error| tls::refused(error, remote))?);
                // The TLS session now holds the bytes received so far, so read again.
                self.is_readable = true;
                self.is_detecting = remote == Remote::Client;
                return Ok(None);
            }
            (_, Some(_)) if !self.transport.is_tls() && remote == Remote::Node => {
                return Err(Refused::of_peer(tls::missing_on_peer()));
            }
            (Preface::Http, _) if self.transport.web.is_none() && !self.listener.over_quic => {
                return self.detect_http();
            }
            (_, Some(_)) if !self.transport.is_tls() => {
                return Err(self.explain(Refused::new(Refusal::PlainText, FrameError::TlsRequired)));
            }
            _ => {}
        }
        if self.transport.web.is_none() && remote == Remote::Client {
            let Some(is_kafka) = is_kafka(self.incoming.first_bytes()) else { return Ok(None) };
            let foreign = match self.incoming.first_bytes() {
                _ if is_kafka => Some(Protocol::Kafka),
                first if is_amqp(first) => Some(Protocol::Amqp),
                first => is_resp(first).then_some(Protocol::Resp),
            };
            self.incoming.foreign = foreign.filter(|_| !self.listener.over_quic);
            self.suppresses_frames = self.incoming.foreign.is_some();
            self.check_protocol(self.incoming.foreign.unwrap_or(Protocol::Native)).map_err(|why| self.explain(why))?;
        }
        let refusal = if preface == Preface::Tls { Refusal::NotServed } else { Refusal::Protocol };
        let first = self.incoming.next(limit).map_err(|error| Refused::new(refusal, error))?;
        // Until its first request is complete, the engine takes a Kafka connection for a native one.
        self.is_detecting = self.incoming.foreign.is_some() && first.is_none();
        self.suppresses_frames = self.is_detecting;
        Ok(first)
    }

    /// Tells a Redis or AMQP client why it is rejected, in its own protocol.
    fn explain(&mut self, refused: Refused) -> Refused {
        if is_amqp(self.incoming.first_bytes()) {
            self.outgoing.push_raw(lockgate_amqp::refusal(&refused.to_string()));
            self.suppresses_frames = true;
        } else if is_resp(self.incoming.first_bytes()) {
            self.outgoing.push_raw(format!("-ERR {refused}\r\n").into());
            self.suppresses_frames = true;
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

    /// The next frame of an established connection, if it is complete.
    pub(super) fn next(&mut self, limit: u32) -> Result<Option<Received>, FrameError> {
        let next = self.incoming.next(limit);
        let is_plain_node = self.listener.is_peer && !self.transport.is_tls();
        match next {
            Err(FrameError::OtherProtocol(_))
                if is_plain_node && Preface::of(self.incoming.first_bytes()) == Preface::Tls =>
            {
                Err(tls::missing_on_this_node())
            }
            next => next,
        }
    }

    /// Passes on a request for the HTTP API once its head is complete, and responds to any other.
    fn detect_http(&mut self) -> Result<Option<Received>, Refused> {
        let request = match http::is_for_api(self.incoming.first_bytes()) {
            _ if self.listener.tls.is_some() && !self.transport.is_tls() => {
                http::refused("400 Bad Request", "", "this port requires TLS: use https, or wss for a WebSocket")
            }
            None => Request::Incomplete,
            Some(true) if self.listener.http.is_some() => {
                (self.incoming.foreign, self.is_detecting) = (Some(Protocol::Http), false);
                return Ok(Some(Received::Foreign(Protocol::Http, self.incoming.take_first_bytes().freeze())));
            }
            Some(false) if self.check_protocol(Protocol::WebSocket).is_err() => {
                http::refused("400 Bad Request", "", "this port does not serve WebSockets")
            }
            Some(false) => Request::read(self.incoming.first_bytes(), &self.listener.origins),
            Some(true) => {
                let why =
                    format!("this port does not serve the HTTP API; see listener.{}.protocols", self.listener.name);
                http::refused("400 Bad Request", "", &why)
            }
        };
        self.upgrade_to_websocket(request).map(|()| None)
    }

    /// Accepts a WebSocket upgrade. A rejected request gets an HTTP response and no frames.
    fn upgrade_to_websocket(&mut self, request: Request) -> Result<(), Refused> {
        match request {
            Request::Incomplete => Ok(()),
            Request::WebSocket { bytes, response } => {
                self.outgoing.push_raw(response);
                let mut web = Box::<WebSocket>::default();
                let mut rest = self.incoming.take_first_bytes().split_off(bytes).to_vec();
                let unwrapped = web.decode(&mut rest, 0);
                self.incoming.put_first_bytes(&rest);
                self.is_readable = true;
                // Set this before failing, so that the error is sent over the WebSocket.
                self.transport.web = Some(web);
                unwrapped.map_err(|error| Refused::new(Refusal::Protocol, error))
            }
            Request::Refused { response, why } => {
                self.outgoing.push_raw(response);
                self.suppresses_frames = true;
                Err(Refused::new(Refusal::Http, FrameError::Handshake(why)))
            }
        }
    }

    pub(super) fn transport_kind(&self) -> TransportKind {
        if self.listener.over_quic {
            return TransportKind::Quic;
        }
        match (self.transport.is_tls(), self.transport.web.is_some()) {
            (false, false) => TransportKind::Tcp,
            (true, false) => TransportKind::Tls,
            (false, true) => TransportKind::WebSocket,
            (true, true) => TransportKind::WebSocketOverTls,
        }
    }

    /// Queues a frame, as a message of its own on a WebSocket.
    pub(super) fn push(&mut self, frame: OutFrame) {
        if self.transport.web.is_some() {
            self.push_pong();
            self.outgoing.push_raw(websocket::header(frame.size()));
        }
        self.outgoing.push(frame);
    }

    /// Queues the pending pong. Called at most once per round and once per frame, so that pings cannot grow the queue.
    pub(super) fn push_pong(&mut self) {
        if let Some(pong) = self.transport.web.as_mut().and_then(|web| web.take_pong()) {
            self.outgoing.push_raw(pong);
        }
    }

    pub(super) fn has_output(&self) -> bool {
        !self.outgoing.is_empty() || self.transport.has_unsent_bytes()
    }

    pub(super) fn queue_read(&mut self, id: ConnectionId, readable: &mut ReadyQueue) {
        if !std::mem::replace(&mut self.in_read_queue, true) {
            readable.push(id, self.listener.is_peer);
        }
    }

    /// Adds the connection to the write queue if it has work to do and its socket is writable.
    pub(super) fn queue_write(&mut self, id: ConnectionId, writable: &mut ReadyQueue) {
        let has_to_write = self.has_output() || matches!(self.state, State::Flushing(_));
        if self.is_writable && has_to_write && !std::mem::replace(&mut self.in_write_queue, true) {
            writable.push(id, self.listener.is_peer);
        }
    }
}
