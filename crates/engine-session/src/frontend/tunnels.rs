//! The owner's end of forwarded sessions. Many tunnels share one forward link from a gateway.
//!
//! The link is always read. While a tunnel's session admits no request, its frames wait in its own queue, which the
//! gateway's send window bounds. So a blocked session never delays another.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use lockgate_catalog::view::ClusterView;
use lockgate_engine_base::api::metrics::ForwardMetrics;
use lockgate_engine_base::api::output::Level;
use lockgate_engine_base::api::{Departure, Origin, ReplyTo, SessionKey, body_parts, native, shared_payloads};
use lockgate_engine_base::config::limits::{FORWARD_SEND_WINDOW_BYTES, FORWARD_UNWRITTEN_BYTES, TUNNELS_MAX};
use lockgate_engine_base::runtime::{Env, Outbox};
use lockgate_wire::frame::{HARD_MAX_FRAME_BYTES, HEADER_BYTES};
use lockgate_wire::name::shown;
use lockgate_wire::proto::{self, ForwardEnd};
use lockgate_wire::{ConnectionId, Error, ErrorKind, Frame, FrameKind, MonoTime, NodeId, Op, OutFrame};
use prost::Message;

use super::egress::{Address, Egress, Envelope, Messages};
use crate::session::{Listener, Session, Sessions, VIA_NODE};

/// A full send window, the frame that may exceed it, and as much again for credit and reconcile frames. A gateway that
/// queues more is violating the protocol.
const QUEUE_BYTES_MAX: usize = 2 * FORWARD_SEND_WINDOW_BYTES + HARD_MAX_FRAME_BYTES as usize;

/// The tunnels that gateways have opened to this shard, with their queued frames.
#[derive(Default)]
pub struct Tunnels {
    open: BTreeMap<SessionKey, Tunnel>,
    by_address: BTreeMap<Address, SessionKey>,
    /// Tunnels with queued frames.
    backlog: BTreeSet<SessionKey>,
    /// Tunnels that have ended, until their sessions are detached.
    ended: Vec<SessionKey>,
    created: u64,
    /// When a new session may next be logged at the info level, and `created` at the last such line.
    next_log: MonoTime,
    logged: u64,
    egress: Egress,
}

struct Tunnel {
    address: Address,
    release_on_close: bool,
    queue: VecDeque<Frame>,
    queued_bytes: usize,
}

impl Tunnels {
    /// Handles an envelope from a gateway. Returns the session, and its frame if that can be accepted right away.
    pub fn receive(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        (sessions, view): (&mut Sessions, &ClusterView),
        (gateway, link): (NodeId, ConnectionId),
        (header, frame): (proto::Forward, Option<Frame>),
    ) -> Option<(SessionKey, Option<Frame>)> {
        let address = (link, header.session);
        let Some(&key) = self.by_address.get(&address) else {
            // Any other frame crossed with the end of its session.
            let frame = frame.filter(|frame| frame.op() == Some(Op::ForwardedSession))?;
            self.create(env, outbox, (sessions, view), gateway, address, &frame);
            return None;
        };
        let tunnel = self.open.get_mut(&key)?;
        if header.end() != ForwardEnd::None {
            if header.end() == ForwardEnd::Closed && tunnel.release_on_close {
                sessions.terminate(env, outbox, key);
            }
            if let Some(session) = sessions.get_mut(key).filter(|one| one.departure != Departure::Closed) {
                session.departure = Departure::Broken;
            }
            self.remove(key);
            self.egress.discard_session(address);
            return None;
        }
        let Some(frame) = frame else { return Some((key, None)) };
        if tunnel.queue.is_empty() && sessions.admits(env, key) {
            return Some((key, Some(frame)));
        }
        tunnel.queued_bytes += frame.size();
        tunnel.queue.push_back(frame);
        self.backlog.insert(key);
        if tunnel.queued_bytes > QUEUE_BYTES_MAX {
            let message = format!("the gateway queued more than {QUEUE_BYTES_MAX} bytes for one session");
            sessions.abort(outbox, key, &Error::new(ErrorKind::BadFrame, message));
        }
        Some((key, None))
    }

    fn create(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        (sessions, view): (&mut Sessions, &ClusterView),
        gateway: NodeId,
        address: Address,
        frame: &Frame,
    ) {
        let request = frame.message::<proto::ForwardedSession>().and_then(|request| {
            let message = format!("the partition's leader already has {TUNNELS_MAX} forwarded sessions on this shard");
            let full = || Error::new(ErrorKind::Overloaded, message).with_limit(TUNNELS_MAX as u64);
            (self.open.len() < TUNNELS_MAX).then_some(request).ok_or_else(full)
        });
        let request = match request {
            Ok(request) => request,
            Err(error) => {
                let rejection = OutFrame::error(frame.op, frame.request_id, &error);
                self.transmit(outbox, address, ForwardEnd::Closed, Some(rejection));
                return;
            }
        };
        self.created += 1;
        let key = SessionKey::forwarded(self.created);
        let tunnel =
            Tunnel { address, release_on_close: request.release_on_close, queue: VecDeque::new(), queued_bytes: 0 };
        self.open.insert(key, tunnel);
        self.by_address.insert(address, key);
        let client = format!("{}{VIA_NODE}{gateway}", shown(&request.remote_address));
        let principal = request.principal.as_ref().map_or("anonymous".into(), |principal| shown(&principal.name));
        self.log_opened(env, outbox, format!("forwarded session of {client} opened for {principal}"));
        let mut session = Session::new(env, client.into(), Listener::default());
        // Unless the gateway reports that the client is gone.
        session.departure = Departure::Interrupted;
        session.client.gateway = (!request.is_detour).then_some(gateway);
        sessions.attach(env, key, session);
        let origin = Origin::new(env.shard, ReplyTo::Session(key), frame.request_id, frame.op);
        sessions.open_forwarded(env, outbox, view, origin, &request);
    }

    fn log_opened(&mut self, env: &Env, outbox: &mut Outbox, line: String) {
        const LOG_EVERY_MS: u64 = 10_000;
        if env.now.mono < self.next_log {
            return outbox.log(Level::Debug, line);
        }
        self.next_log = env.now.mono.plus_ms(LOG_EVERY_MS);
        match self.created - 1 - std::mem::replace(&mut self.logged, self.created) {
            0 => outbox.log(Level::Info, line),
            others => outbox.log(Level::Info, format!("{line} ({others} more since the previous line)")),
        }
    }

    /// The tunnels with queued frames.
    #[inline]
    pub fn backlog(&self) -> Vec<SessionKey> {
        self.backlog.iter().copied().collect()
    }

    /// A tunnel's next queued frame, if its session admits it.
    pub fn next_frame(&mut self, env: &Env, sessions: &Sessions, key: SessionKey) -> Option<Frame> {
        let tunnel = self.open.get_mut(&key).filter(|_| sessions.admits(env, key))?;
        let frame = tunnel.queue.pop_front()?;
        tunnel.queued_bytes -= frame.size();
        if tunnel.queue.is_empty() {
            tunnel.queue = VecDeque::new();
            self.backlog.remove(&key);
        }
        Some(frame)
    }

    pub(super) fn has_work(&self, env: &Env, sessions: &Sessions) -> bool {
        self.egress.has_work() || self.backlog.iter().any(|key| sessions.admits(env, *key))
    }

    /// A connection between nodes has written bytes.
    pub fn written(&mut self, link: ConnectionId, bytes: usize) {
        self.egress.written(link, bytes);
    }

    /// Sends queued frames as far as their links have capacity.
    pub fn fill_links(&mut self, outbox: &mut Outbox) {
        self.egress.fill(outbox, FORWARD_UNWRITTEN_BYTES);
    }

    /// Sends all queued frames, before the links are closed.
    pub fn flush_links(&mut self, outbox: &mut Outbox) {
        self.egress.fill(outbox, usize::MAX);
    }

    fn transmit(&mut self, outbox: &mut Outbox, address: Address, end: ForwardEnd, frame: Option<OutFrame>) -> bool {
        let header = proto::Forward { session: address.1, end: end as i32, ..Default::default() };
        self.egress.send(outbox, address, Envelope::Encoded(native::envelope(&header, frame)))
    }

    pub(super) fn send(&mut self, outbox: &mut Outbox, key: SessionKey, session: &mut Session, frame: OutFrame) {
        if let Some(tunnel) = self.open.get(&key) {
            session.credit.queued(frame.size());
            session.credit.is_congested = self.transmit(outbox, tunnel.address, ForwardEnd::None, Some(frame));
        }
    }

    /// Sends a response that exceeds a frame.
    pub(super) fn send_parts(
        &mut self,
        outbox: &mut Outbox,
        key: SessionKey,
        session: &mut Session,
        request_id: u64,
        response: proto::CacheTransactionOk,
    ) {
        let Some(&Tunnel { address, .. }) = self.open.get(&key) else { return };
        let header = proto::Forward { session: address.1, is_body_part: true, ..Default::default() };
        let empty = proto::CacheTransactionOk::default();
        for body_part in body_parts::split(response) {
            session.credit.queued(body_part.len());
            session.transferred.sent_bytes += body_part.len() as u64;
            let frame = OutFrame::new(FrameKind::Response, request_id, &empty, vec![body_part]);
            self.egress.send(outbox, address, Envelope::Encoded(native::envelope(&header, Some(frame))));
        }
        self.send(outbox, key, session, OutFrame::response(request_id, &empty));
    }

    /// Sends Pub/Sub messages. Their shared payloads take no credit on either side.
    pub(super) fn send_messages(
        &mut self,
        outbox: &mut Outbox,
        key: SessionKey,
        session: &mut Session,
        request_id: u64,
        mut response: proto::ListenOk,
    ) {
        if let Some(&Tunnel { address, .. }) = self.open.get(&key) {
            session.transferred.sent_bytes += response.encoded_len() as u64;
            let payloads = shared_payloads::detach(&mut response);
            session.credit.queued(HEADER_BYTES + response.encoded_len());
            let messages = Box::new(Messages { session: address.1, request_id, response, payloads });
            session.credit.is_congested = self.egress.send(outbox, address, Envelope::Messages(messages));
        }
    }

    /// Ends a tunnel from this side.
    pub(super) fn close(&mut self, outbox: &mut Outbox, key: SessionKey) {
        if let Some(tunnel) = self.open.get(&key) {
            self.transmit(outbox, tunnel.address, ForwardEnd::Closed, None);
            self.remove(key);
        }
    }

    /// A connection is gone. If it was a forward link, its sessions keep their reconnect grace.
    pub fn link_closed(&mut self, link: ConnectionId) {
        let keys = self.by_address.range((link, 0)..=(link, u64::MAX)).map(|(_, key)| *key);
        keys.collect::<Vec<_>>().into_iter().for_each(|key| self.remove(key));
        self.egress.discard_link(link);
    }

    fn remove(&mut self, key: SessionKey) {
        if let Some(tunnel) = self.open.remove(&key) {
            self.by_address.remove(&tunnel.address);
            self.backlog.remove(&key);
            self.ended.push(key);
        }
    }

    /// The next session that has lost its tunnel.
    pub fn next_ended(&mut self) -> Option<SessionKey> {
        self.ended.pop()
    }

    pub(super) fn gauge(&self, metrics: &mut ForwardMetrics) {
        metrics.owned_sessions = self.open.len() as u64;
    }
}
