//! The client side of one connection: the handshake with session resumption, request ids, heartbeats and closing. It is
//! independent of the workload.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use lockgate_wire::frame::HARD_MAX_FRAME_BYTES;
use lockgate_wire::op::Body;
use lockgate_wire::proto::HelloOutcome;
use lockgate_wire::proto::auth::Credential;
use lockgate_wire::{Error, Frame, FrameKind, OutFrame, proto};

use crate::history::Incarnation;
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

/// The connection is abandoned if a response takes longer than this.
const RESPONSE_TIMEOUT: Time = 45 * SECOND;
/// The number of missed heartbeats after which the broker counts as dead.
const HEARTBEATS_MISSED: u64 = 3;

/// The state of a client's connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    /// No connection. The next attempt is due at `retry_at`.
    Disconnected { retry_at: Time },
    /// A connection attempt is in flight.
    Connecting,
    /// Hello was sent.
    Handshake,
    /// Auth was sent.
    Authenticating,
    /// Requests may be sent.
    Open,
}

/// The result of decoding received bytes.
#[derive(Debug)]
pub(super) enum Incoming {
    /// The session is ready for requests.
    Opened,
    /// A response.
    Response { request: u64, response: Result<Frame, Error> },
    /// A push.
    Push(Frame),
    /// The credential was rejected.
    AuthFailed(Error),
    /// The broker closes the connection, for this reason.
    Closing(Error),
    /// A protocol violation.
    Unexpected(String),
}

/// A session's resume identity, and the process that issued it.
#[derive(Clone, Debug)]
pub(super) struct KnownSession {
    identity: proto::ResumeIdentity,
    process: u32,
}

impl KnownSession {
    /// A unique key for the session: the issuing process, and the session's id there.
    pub(super) fn name(&self) -> (u32, u64) {
        (self.process, self.identity.session_id)
    }

    pub(super) fn session_id(&self) -> u64 {
        self.identity.session_id
    }
}

/// The resume token that a Hello presented.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Presented {
    Nothing,
    /// A session of this node and process.
    OfProcess(u32, u32),
    /// A token that was never issued.
    Forged,
}

pub(super) struct Session {
    /// The last session that this client had.
    pub(super) own: Option<KnownSession>,
    presented: Presented,
    /// Another client's session that the Hello tried to resume.
    pub(super) stolen: Option<u64>,
    pub(super) stage: Stage,
    pub(super) incarnation: Incarnation,
    /// The connection's number, unique in the run.
    pub(super) connection: u64,
    pub(super) outgoing: Vec<Bytes>,
    incoming: BytesMut,
    next_request: u64,
    in_flight: BTreeMap<u64, (u16, Time)>,
    /// The send time of the request that most recently got its response.
    pub(super) last_response_sent_at: Time,
    credential: Option<Credential>,
    heartbeat: Time,
    last_received_at: Time,
    last_sent_at: Time,
}

impl Session {
    pub(super) fn new(first_attempt: Time) -> Self {
        Self {
            own: None,
            presented: Presented::Nothing,
            stolen: None,
            stage: Stage::Disconnected { retry_at: first_attempt },
            incarnation: Incarnation::default(),
            connection: 0,
            outgoing: Vec::new(),
            incoming: BytesMut::new(),
            next_request: 1,
            in_flight: BTreeMap::new(),
            last_response_sent_at: 0,
            credential: None,
            heartbeat: 5 * SECOND,
            last_received_at: 0,
            last_sent_at: 0,
        }
    }

    /// Sends Hello, usually to resume the previous session. `other` may be another client's session.
    pub(super) fn connected(
        &mut self,
        (connection, incarnation): (u64, Incarnation),
        credential: Credential,
        other: Option<&KnownSession>,
        now: Time,
        rng: &mut Rng,
    ) {
        let heartbeat_ms = *rng.pick(&[0, 200, 500, 1000, 3000]);
        let own = self.own.take();
        let (known, stolen) = match rng.below(20) {
            0 => (None, None),
            1 => (other, other.map(KnownSession::session_id)),
            _ => (own.as_ref(), None),
        };
        let mut resume = known.map(|known| known.identity.clone());
        let mut presented =
            known.map_or(Presented::Nothing, |known| Presented::OfProcess(known.identity.node_id, known.process));
        if let Some(identity) = resume.as_mut().filter(|_| rng.per_mille(30)) {
            let (mut token, at) = (identity.token.to_vec(), rng.below(identity.token.len() as u64) as usize);
            token[at] ^= 1 << rng.below(8);
            identity.token = token.into();
            presented = Presented::Forged;
        }
        let (stage, credential) = (Stage::Handshake, Some(credential));
        *self = Self {
            own,
            presented,
            stolen,
            stage,
            connection,
            incarnation,
            credential,
            last_received_at: now,
            ..Self::new(now)
        };
        let hello = proto::Hello {
            client_id: format!("oracle-{connection}"),
            client_name: "lockgate-sim".into(),
            features: 0,
            max_frame_bytes: 0,
            heartbeat_ms,
            resume,
            source_port: None,
            zone: super::zone(connection),
        };
        self.request(&hello, Vec::new(), now);
    }

    /// Resets the connection state, and schedules the next attempt.
    pub(super) fn on_disconnect(&mut self, retry_at: Time) {
        *self = Self { own: self.own.take(), ..Self::new(retry_at) };
    }

    pub(super) fn request<B: Body>(&mut self, body: &B, payload: Vec<Bytes>, now: Time) -> u64 {
        let request = self.next_request;
        self.next_request += 1;
        self.in_flight.insert(request, (B::OP.number(), now));
        self.send(request, body, payload, now);
        request
    }

    pub(super) fn send_one_way<B: Body>(&mut self, body: &B, payload: Vec<Bytes>, now: Time) {
        self.send(0, body, payload, now);
    }

    fn send<B: Body>(&mut self, request: u64, body: &B, payload: Vec<Bytes>, now: Time) {
        self.last_sent_at = now;
        self.outgoing.push(OutFrame::new(FrameKind::Request, request, body, payload).to_bytes());
    }

    pub(super) fn receive(&mut self, bytes: &[u8], now: Time) {
        self.last_received_at = now;
        self.incoming.extend_from_slice(bytes);
    }

    /// Decodes the next received frame.
    pub(super) fn next_incoming(&mut self) -> Option<Incoming> {
        loop {
            let frame = match Frame::decode(&mut self.incoming, HARD_MAX_FRAME_BYTES) {
                Ok(frame) => frame?,
                Err(error) => return Some(Incoming::Unexpected(error.to_string())),
            };
            if let Some(incoming) = self.classify(frame) {
                return Some(incoming);
            }
        }
    }

    fn classify(&mut self, frame: Frame) -> Option<Incoming> {
        match frame.kind {
            FrameKind::Request => Some(Incoming::Unexpected(format!("a request from the broker: {:?}", frame.op()))),
            FrameKind::Push => Some(Incoming::Push(frame)),
            FrameKind::Error if frame.request_id == 0 => Some(match frame.message::<proto::Error>() {
                Ok(error) => Incoming::Closing(Error::from_proto(error)),
                Err(error) => Incoming::Unexpected(error.to_string()),
            }),
            FrameKind::Response | FrameKind::Error => self.on_response(frame),
        }
    }

    fn on_response(&mut self, frame: Frame) -> Option<Incoming> {
        let request = frame.request_id;
        match self.in_flight.remove(&request) {
            Some((op, sent_at)) if op == frame.op => self.last_response_sent_at = sent_at,
            pending => {
                return Some(Incoming::Unexpected(format!(
                    "response {request} has op {}, but the request was {pending:?}",
                    frame.op
                )));
            }
        }
        let response = match frame.kind {
            FrameKind::Error => match frame.message::<proto::Error>() {
                Ok(error) => Err(Error::from_proto(error)),
                Err(error) => return Some(Incoming::Unexpected(error.to_string())),
            },
            _ => Ok(frame),
        };
        match (self.stage, &response) {
            (Stage::Handshake, Ok(frame)) => Some(match frame.message::<proto::HelloOk>() {
                Ok(hello) => {
                    self.heartbeat = Time::from(hello.heartbeat_ms) * MS;
                    let outcome = hello.outcome();
                    let proto::HelloOk { node_id, session_id, resume_token: token, .. } = hello;
                    let identity = proto::ResumeIdentity { node_id, session_id, token };
                    self.own = Some(KnownSession { identity, process: self.incarnation.process });
                    if !self.is_valid_outcome(outcome, node_id) {
                        let text = format!("a Hello with {:?} got the outcome {outcome:?}", self.presented);
                        return Some(Incoming::Unexpected(text));
                    }
                    self.stage = Stage::Authenticating;
                    let auth = proto::Auth { credential: self.credential.take() };
                    self.request(&auth, Vec::new(), self.last_received_at);
                    return None;
                }
                Err(error) => Incoming::Unexpected(error.to_string()),
            }),
            (Stage::Authenticating, Ok(_)) => {
                self.stage = Stage::Open;
                Some(Incoming::Opened)
            }
            (Stage::Authenticating, Err(error)) => Some(Incoming::AuthFailed(error.clone())),
            (Stage::Handshake, Err(error)) => Some(Incoming::Closing(error.clone())),
            (_, Ok(frame)) if frame.op == proto::Ping::OP.number() => None,
            _ => Some(Incoming::Response { request, response }),
        }
    }

    /// Whether `outcome` from this node is valid for the presented token.
    fn is_valid_outcome(&self, outcome: HelloOutcome, node: u32) -> bool {
        match self.presented {
            Presented::Nothing => outcome == HelloOutcome::New,
            Presented::Forged => outcome == HelloOutcome::ResumeRejected,
            Presented::OfProcess(of, _) if of != node => outcome == HelloOutcome::ResumeRejected,
            Presented::OfProcess(_, process) if process == self.incarnation.process => {
                matches!(outcome, HelloOutcome::Resumed | HelloOutcome::ResumeNotFound)
            }
            Presented::OfProcess(..) => outcome == HelloOutcome::ResumedAfterRestart,
        }
    }

    /// When [`tick`](Self::tick) is due.
    pub(super) fn next_deadline(&self) -> Time {
        match self.stage {
            Stage::Disconnected { retry_at } => retry_at,
            Stage::Connecting => Time::MAX,
            Stage::Handshake | Stage::Authenticating | Stage::Open => {
                let ping = if self.stage == Stage::Open { self.last_sent_at + self.heartbeat } else { Time::MAX };
                let response =
                    self.in_flight.values().next().map_or(Time::MAX, |(_, sent_at)| sent_at + RESPONSE_TIMEOUT);
                ping.min(response).min(self.last_received_at + HEARTBEATS_MISSED * self.heartbeat)
            }
        }
    }

    /// Sends a heartbeat if one is due. Returns false if the connection has timed out.
    pub(super) fn tick(&mut self, now: Time) -> bool {
        if !matches!(self.stage, Stage::Handshake | Stage::Authenticating | Stage::Open) {
            return true;
        }
        if now >= self.last_received_at + HEARTBEATS_MISSED * self.heartbeat {
            return false;
        }
        if self.in_flight.values().next().is_some_and(|(_, sent_at)| now >= sent_at + RESPONSE_TIMEOUT) {
            return false;
        }
        if self.stage == Stage::Open && now >= self.last_sent_at + self.heartbeat {
            self.request(&proto::Ping {}, Vec::new(), now);
        }
        true
    }
}
