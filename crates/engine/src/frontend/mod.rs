//! The transports of sessions: client connections, and tunnels over a gateway's forward link.
//!
//! The frontend decodes requests, encodes what sessions send, and applies backpressure: it stops reading a connection,
//! or queues a tunnel's frames, while the session admits no request.

mod connections;
mod egress;
mod rejections;
mod tunnels;

use lockgate_wire::{Error, ErrorKind, Frame, FrameKind, MonoTime, Op};

use self::connections::Connections;
use self::tunnels::Tunnels;
use crate::api::metrics::ShardMetrics;
use crate::api::{Incoming, SessionKey, native};
use crate::runtime::{Env, Outbox};
use crate::session::{Outgoing, Phase, Sessions};

/// See the module.
#[derive(Default)]
pub(crate) struct Frontend {
    pub(crate) connections: Connections,
    pub(crate) tunnels: Tunnels,
}

impl Frontend {
    /// Encodes and sends everything in the sessions' outbox.
    pub(crate) fn flush(&mut self, env: &Env, outbox: &mut Outbox, sessions: &mut Sessions) {
        while let Some((key, message)) = sessions.next_outgoing() {
            let frame = match message {
                Outgoing::Response { op, request_id, outcome } => native::encode_response(op, request_id, outcome),
                Outgoing::Push(push) => native::encode_push(push),
                Outgoing::Close { .. } if key.is_forwarded() => {
                    self.tunnels.close(outbox, key);
                    continue;
                }
                Outgoing::Close { flush_ms } => {
                    self.connections.close(outbox, key.connection(), flush_ms);
                    continue;
                }
            };
            let Some(session) = sessions.get_mut(key) else { continue };
            if key.is_forwarded() {
                self.tunnels.send(outbox, key, session, frame);
            } else {
                self.connections.send(env, outbox, key.connection(), session, frame);
            }
        }
    }

    pub(crate) fn deadline(&self, env: &Env, sessions: &Sessions) -> Option<MonoTime> {
        self.tunnels.has_work(env, sessions).then_some(env.now.mono).or(self.connections.deadline())
    }

    pub(crate) fn gauge(&self, metrics: &mut ShardMetrics) {
        self.connections.gauge(metrics);
        self.tunnels.gauge(metrics);
    }
}

/// Decodes a session's next frame. A frame that violates the protocol closes the transport.
pub(crate) fn accept(outbox: &mut Outbox, sessions: &mut Sessions, key: SessionKey, frame: Frame) -> Option<Incoming> {
    let is_first = match sessions.get(key)?.phase {
        Phase::Handshake => true,
        Phase::Open => false,
        Phase::Resuming | Phase::Closing(_) | Phase::Closed => return None,
    };
    let violation = if frame.kind != FrameKind::Request {
        Error::new(ErrorKind::BadFrame, "clients may send only requests, but the frame has another kind")
    } else if is_first != (frame.op() == Some(Op::Hello)) {
        let message = if is_first {
            "the first frame of a connection must be Hello"
        } else {
            "Hello may be sent only once, as the first frame"
        };
        Error::new(ErrorKind::HelloRequired, message)
    } else {
        return Some(native::decode_request(frame));
    };
    sessions.abort(outbox, key, &violation);
    None
}
