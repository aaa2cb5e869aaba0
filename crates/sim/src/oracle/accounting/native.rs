//! A program's connection in the native protocol. It connects on demand, and follows redirects.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use lockgate_wire::batch::{self, MAX_DECOMPRESSED_BYTES, Record};
use lockgate_wire::frame::HARD_MAX_FRAME_BYTES;
use lockgate_wire::op::Body;
use lockgate_wire::proto::auth::Credential;
use lockgate_wire::{Error, ErrorKind, Frame, FrameKind, NodeId, OutFrame, proto};

use super::queue::message_in;
use super::{PAUSE, TIMEOUT};
use crate::history::Observation;
use crate::oracle::program::{Host, Socket};
use crate::oracle::topic_creator::is_transient;
use crate::oracle::{admin_key, node_at};

/// The errors of full or deleted queues, repeated requests, and clusters that lack brokers or features.
const REFUSALS: [ErrorKind; 6] = [
    ErrorKind::LimitReached,
    ErrorKind::BatchTooLarge,
    ErrorKind::TopicNotFound,
    ErrorKind::PartitionNotFound,
    ErrorKind::TopicExists,
    ErrorKind::NotSupported,
];

/// A message of a Lease response.
pub(super) struct Leased {
    pub(super) message: u64,
    pub(super) tag: u64,
    pub(super) offset: u64,
    pub(super) record: Record,
}

pub(super) struct Native {
    host: Host,
    socket: Option<Socket>,
    /// The target of the last redirect.
    leader: Option<NodeId>,
    last_request: u64,
    responses: BTreeMap<u64, Frame>,
}

impl Native {
    pub(super) fn new(host: &Host) -> Self {
        Self { host: host.clone(), socket: None, leader: None, last_request: 0, responses: BTreeMap::new() }
    }

    /// Makes one attempt, apart from a redirect. `None`: it has failed, or its outcome is unknown.
    pub(super) async fn call<R: Body>(&mut self, body: &impl Body) -> Option<R> {
        self.call_with(body, Vec::new()).await
    }

    pub(super) async fn call_with<R: Body>(&mut self, body: &impl Body, payload: Vec<Bytes>) -> Option<R> {
        let request = self.send(body, payload.clone()).await;
        let mut response = self.success(request).await;
        if self.leader.is_some() {
            let request = self.send(body, payload).await;
            response = self.success(request).await;
        }
        response.as_ref().map(body_of)
    }

    /// Returns the request's id. Without a connection, the request has no response.
    pub(super) async fn send(&mut self, body: &impl Body, payload: Vec<Bytes>) -> u64 {
        if self.socket.is_none() && self.connect().await.is_none() {
            self.socket = None;
        }
        self.write(body, payload)
    }

    async fn connect(&mut self) -> Option<Frame> {
        self.socket = Some(self.host.connect_native(self.leader.take(), TIMEOUT).await?);
        let hello = proto::Hello { client_name: "lockgate-sim".into(), ..Default::default() };
        let request = self.write(&hello, Vec::new());
        self.response(request).await?.ok()?;
        let auth = proto::Auth { credential: Some(Credential::ApiKey(admin_key().reveal().into())) };
        let request = self.write(&auth, Vec::new());
        self.response(request).await?.ok()
    }

    fn write(&mut self, body: &impl Body, payload: Vec<Bytes>) -> u64 {
        self.last_request += 1;
        if let Some(socket) = &self.socket {
            socket.send(OutFrame::new(FrameKind::Request, self.last_request, body, payload).to_bytes());
        }
        self.last_request
    }

    /// Waits for a response. `None`: the connection has failed.
    pub(super) async fn response(&mut self, request: u64) -> Option<Result<Frame, Error>> {
        let deadline = self.host.now() + TIMEOUT;
        let decode = |bytes: &mut BytesMut| Frame::decode(bytes, HARD_MAX_FRAME_BYTES).expect("frames are valid");
        while !self.responses.contains_key(&request) {
            let socket = self.socket.take()?;
            let frame = socket.receive(deadline, decode).await?;
            self.socket = Some(socket);
            if frame.kind != FrameKind::Push {
                self.responses.insert(frame.request_id, frame);
            }
        }
        let frame = self.responses.remove(&request)?;
        if frame.kind != FrameKind::Error {
            return Some(Ok(frame));
        }
        let error = Error::from_proto(frame.message().expect("errors are valid"));
        self.host.set_status(format!("{:?}: {error}", frame.op()));
        if matches!(error.kind, ErrorKind::NotLeader | ErrorKind::LeaderUnknown | ErrorKind::ShuttingDown) {
            let leader = error.details.leader_address.as_deref().filter(|_| error.kind == ErrorKind::NotLeader);
            (self.socket, self.leader) = (None, leader.and_then(node_at));
        }
        Some(Err(error))
    }

    /// Waits for a response. After a failure it pauses, so that callers can retry in a plain loop.
    pub(super) async fn success(&mut self, request: u64) -> Option<Frame> {
        match self.response(request).await {
            Some(Ok(frame)) => return Some(frame),
            Some(Err(error)) if !is_transient(&error) && !REFUSALS.contains(&error.kind) => {
                self.host.record(Observation::Unexpected(format!("an accounting client got the error {error}")));
            }
            _ => {}
        }
        self.host.sleep(if self.leader.is_some() { PAUSE / 10 } else { PAUSE }).await;
        None
    }

    /// Waits for the response to a Lease.
    pub(super) async fn leased(&mut self, request: u64) -> Vec<Leased> {
        let Some(frame) = self.success(request).await else { return Vec::new() };
        let leases = body_of::<proto::LeaseOk>(&frame).leases.unwrap_or_default();
        if leases.offsets.is_empty() {
            return Vec::new();
        }
        let batch = batch::decode(frame.payload, MAX_DECOMPRESSED_BYTES).expect("batches are valid");
        let mut leased = Vec::new();
        for ((tag, offset), (_, record)) in (leases.first_tag..).zip(leases.offsets).zip(batch.records) {
            let message = message_in(record.value.as_deref().unwrap_or_default());
            leased.push(Leased { message, tag, offset, record });
        }
        leased
    }
}

pub(super) fn body_of<R: Body>(frame: &Frame) -> R {
    frame.message().expect("responses are valid")
}
