//! A gateway's response to a publish agrees with what happened between it and the owner.
//!
//! A confirmation of a forwarded publish is the owner's, unchanged. An error other than "outcome unknown" is given only
//! if no owner can apply the publish, and such a publish is never forwarded afterwards. The check reads the frames that
//! brokers receive and send, so it fails even when the records happen to come out right.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::proto::{self, Ack, Advice};
use lockgate_wire::{ConnectionId, Error, Frame, FrameKind, Op};

use super::Verdict;
use crate::trace::fingerprint;

/// Its name.
pub const NAME: &str = "forwarding_is_faithful";

/// A forward link and a session on it.
pub type Tunnel = (u64, u64);
/// A client's connection and request id.
type RequestKey = (ConnectionId, u64);

#[derive(Clone, PartialEq, Debug)]
enum State {
    /// No owner has it: it was not forwarded, or was rejected.
    NotApplied,
    /// It was forwarded, and there is no definite response.
    MayBeApplied,
    Confirmed(proto::PublishOk),
    /// The client has the same batch in flight twice, so frames cannot be attributed.
    Ambiguous,
}

/// The publishes that have no response yet.
#[derive(Default)]
pub struct Observer {
    publishes: BTreeMap<RequestKey, (u64, State)>,
    ignored: BTreeSet<ConnectionId>,
    clients: BTreeMap<Tunnel, ConnectionId>,
    forwarded: BTreeMap<(Tunnel, u64), RequestKey>,
}

/// Identifies a publish that expects a response.
fn publish_digest(frame: &Frame) -> Option<u64> {
    let is_publish = frame.kind == FrameKind::Request && frame.op() == Some(Op::Publish);
    let body = is_publish.then(|| frame.message::<proto::Publish>().ok()).flatten()?;
    (body.ack() != Ack::None).then(|| fingerprint(&frame.payload) ^ u64::from(body.partition))
}

/// The state that a response implies.
fn implied(frame: &Frame) -> State {
    match frame.kind {
        FrameKind::Response => State::Confirmed(frame.message().unwrap_or_default()),
        _ if Error::from_proto(frame.message().unwrap_or_default()).advice() == Advice::Unknown => State::MayBeApplied,
        _ => State::NotApplied,
    }
}

impl Observer {
    fn matching(&mut self, client: ConnectionId, digest: u64) -> impl Iterator<Item = (RequestKey, &mut State)> {
        let of_client = self.publishes.range_mut((client, 0)..=(client, u64::MAX));
        of_client.filter(move |(_, (known, _))| *known == digest).map(|(key, (_, state))| (*key, state))
    }

    /// Leaves out a translated connection, which has no frames to compare with.
    pub fn ignore(&mut self, client: ConnectionId) {
        self.ignored.insert(client);
    }

    /// A broker has read a frame from a client.
    pub fn client_sent(&mut self, client: ConnectionId, frame: &Frame) {
        let Some(digest) = publish_digest(frame) else { return };
        let twins = self.matching(client, digest).map(|(_, state)| *state = State::Ambiguous).count();
        let state = if twins > 0 { State::Ambiguous } else { State::NotApplied };
        self.publishes.insert((client, frame.request_id), (digest, state));
    }

    /// A gateway has sent a nested frame.
    pub fn gateway_sent(&mut self, tunnel: Tunnel, frame: &Frame) -> Verdict {
        if frame.op() == Some(Op::ForwardedSession) {
            let open: proto::ForwardedSession = frame.message().map_err(|error| error.to_string())?;
            // The first hop's checks cover the second hop of a detour.
            match open.is_detour {
                true => self.clients.remove(&tunnel),
                false => self.clients.insert(tunnel, ConnectionId(open.connection_id)),
            };
        }
        let client = self.clients.get(&tunnel).filter(|client| !self.ignored.contains(client));
        let Some((digest, &client)) = publish_digest(frame).zip(client) else { return Ok(()) };
        let Some((key, state)) = self.matching(client, digest).next() else {
            return Err(format!("a publish of connection {client} is forwarded after its response, or was changed"));
        };
        match state {
            State::Ambiguous => return Ok(()),
            State::NotApplied => *state = State::MayBeApplied,
            _ => return Err(format!("request {} of connection {client} is forwarded again while {state:?}", key.1)),
        }
        self.forwarded.insert((tunnel, frame.request_id), key);
        Ok(())
    }

    /// An owner has sent a nested frame.
    pub fn owner_sent(&mut self, tunnel: Tunnel, frame: &Frame) {
        let key = self.forwarded.remove(&(tunnel, frame.request_id));
        if let Some((_, state @ State::MayBeApplied)) = key.and_then(|key| self.publishes.get_mut(&key)) {
            *state = implied(frame);
        }
    }

    /// A broker has responded to a client's publish. If no owner has it, the broker has served it itself.
    pub fn broker_responded(&mut self, client: ConnectionId, frame: &Frame) -> Verdict {
        let Some((_, state)) = self.publishes.remove(&(client, frame.request_id)) else { return Ok(()) };
        match (implied(frame), state) {
            (State::MayBeApplied, _) | (_, State::NotApplied | State::Ambiguous) => Ok(()),
            (reported, state) if reported == state => Ok(()),
            (reported, state) => Err(format!(
                "request {} of connection {client} is answered as {reported:?}, but is {state:?}",
                frame.request_id
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use lockgate_wire::{ErrorKind, OutFrame};

    use super::*;

    const CLIENT: ConnectionId = ConnectionId(9);
    const TUNNEL: Tunnel = (1, 1);

    fn decoded(frame: OutFrame) -> Frame {
        Frame::nested(frame.to_bytes()).unwrap()
    }

    fn publish(id: u64) -> Frame {
        let body = proto::Publish { ack: Ack::Quorum as i32, ..Default::default() };
        decoded(OutFrame::new(FrameKind::Request, id, &body, vec!["batch".into()]))
    }

    fn confirm(id: u64, base_offset: u64) -> Frame {
        decoded(OutFrame::new(FrameKind::Response, id, &proto::PublishOk { base_offset, ..Default::default() }, vec![]))
    }

    fn error(id: u64, kind: ErrorKind) -> Frame {
        decoded(OutFrame::error(Op::Publish.number(), id, &Error::new(kind, "")))
    }

    /// The client's request 5 is forwarded as request 3.
    fn forwarded(owners_response: Option<Frame>) -> Observer {
        let mut observer = Observer::default();
        observer.client_sent(CLIENT, &publish(5));
        let open = proto::ForwardedSession { connection_id: CLIENT.0, ..Default::default() };
        observer.gateway_sent(TUNNEL, &decoded(OutFrame::request(1, &open))).unwrap();
        observer.gateway_sent(TUNNEL, &publish(3)).unwrap();
        owners_response.iter().for_each(|frame| observer.owner_sent(TUNNEL, frame));
        observer
    }

    #[test]
    fn a_confirmation_must_be_the_owners() {
        assert!(forwarded(Some(confirm(3, 7))).broker_responded(CLIENT, &confirm(5, 7)).is_ok());
        assert!(forwarded(Some(confirm(3, 7))).broker_responded(CLIENT, &confirm(5, 8)).is_err());
        assert!(forwarded(None).broker_responded(CLIENT, &confirm(5, 7)).is_err());
    }

    #[test]
    fn a_503_requires_the_owners_rejection() {
        let unavailable = error(5, ErrorKind::LeaderUnknown);
        assert!(forwarded(Some(error(3, ErrorKind::NotLeader))).broker_responded(CLIENT, &unavailable).is_ok());
        assert!(forwarded(Some(confirm(3, 7))).broker_responded(CLIENT, &unavailable).is_err());
        assert!(forwarded(None).broker_responded(CLIENT, &unavailable).is_err());
        assert!(forwarded(None).broker_responded(CLIENT, &error(5, ErrorKind::OutcomeUnknown)).is_ok());
    }

    #[test]
    fn a_publish_is_forwarded_again_only_after_a_rejection_and_before_its_response() {
        assert!(forwarded(None).gateway_sent(TUNNEL, &publish(4)).is_err());
        let rejected = || forwarded(Some(error(3, ErrorKind::NotLeader)));
        assert!(rejected().gateway_sent(TUNNEL, &publish(4)).is_ok());
        let mut responded = rejected();
        responded.broker_responded(CLIENT, &error(5, ErrorKind::LeaderUnknown)).unwrap();
        assert!(responded.gateway_sent(TUNNEL, &publish(4)).is_err());
    }
}
