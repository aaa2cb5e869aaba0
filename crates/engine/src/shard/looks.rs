//! What a client asks for may have been made on another node a moment ago. Before it is told that there is no such thing, or that it may not
//! use it, this node asks the catalog's leader for the newest (`semantics.md` §8, 404). So it does for those who fail to
//! sign in, whose refusals wait in `access`.

use lockgate_wire::{Error, ErrorKind, Frame, FrameKind, MonoTime, Op, OutFrame, proto};

use super::Shard;
use crate::leaders::IF_NOBODY_LEADS;
use crate::limits::LOOK_AGAIN_MS;
use crate::mesh::Origin;
use crate::request::ControllerRequest;
use crate::session::Phase;

impl Shard {
    /// Whether this refusal may be wrong by now, and this request was not taken again already.
    pub(super) fn has_to_look(&self, error: &Error) -> bool {
        self.core.node.shares_catalog() && depends_on_view(error) && self.looked.is_none() && !self.is_in_doubt()
    }

    /// Whether nobody can say what is newest, or could a moment ago: many requests do not wait for that one after another.
    pub(super) fn is_in_doubt(&self) -> bool {
        let is_recent = |at: MonoTime| self.core.now.mono < at.plus_ms(LOOK_AGAIN_MS);
        self.looked.map_or_else(|| self.looked_in_vain.is_some_and(is_recent), |has_newest| !has_newest)
    }

    /// Takes this request again when the catalog's leader has answered. Until then its connection is not read.
    pub(super) fn look(&mut self, origin: Origin, frame: &Frame) {
        match self.sessions.get_mut(origin.connection) {
            Some(connection) if connection.looking.is_none() => connection.looking = Some(frame.clone()),
            Some(_) => {
                let error =
                    Error::new(ErrorKind::Recovering, "this connection waits for the newest already; try again");
                return self.core.refuse(origin, &error);
            }
            None => return self.core.done(origin),
        }
        let origin = Origin { is_look: true, request_id: 1, timed: None, subscription: None, ..origin };
        self.ask_controller(origin, ControllerRequest::Newest);
    }

    /// The catalog's leader answered, and this node has all that it had, or nobody can say.
    pub(super) fn looked(&mut self, origin: Origin, answer: Option<&OutFrame>) {
        let has_newest = answer.is_some_and(|frame| frame.kind() == FrameKind::Response);
        self.looked_in_vain = Some(self.core.now.mono).filter(|_| !has_newest);
        if origin.op == Op::Auth.number() {
            if has_newest {
                self.looked_for_sign_ins(origin.request_id);
            }
            return;
        }
        let connection = self.sessions.get_mut(origin.connection);
        let waiting = connection.and_then(|connection| Some((connection.looking.take()?, connection.phase)));
        match waiting {
            Some((frame, Phase::Open)) => {
                self.looked = Some(has_newest);
                self.frame(origin.connection, frame);
                self.looked = None;
            }
            // It closes, and waits for its answers.
            Some((frame, _)) => {
                let error = Error::new(ErrorKind::Recovering, "the connection closes; ask again on another one");
                let frame = OutFrame::error(frame.op, frame.request_id, &error);
                self.sessions.send(&mut self.core, origin.connection, frame);
            }
            None => {}
        }
        self.sessions.answered(&mut self.core, origin, None);
    }

    /// What is said of topics that are not there goes by the newest too. An error: that has to be asked for, or nothing else was asked.
    pub(super) fn look_for_topics(&self, body: &mut proto::TopologyOk) -> Result<(), Error> {
        body.topics.iter_mut().filter_map(|topic| topic.error.as_mut()).try_for_each(|told| self.look_for(told))?;
        let doubtful = |topic: &proto::TopicTopology| {
            topic.error.clone().map(Error::from_proto).filter(|error| error.kind == ErrorKind::Recovering)
        };
        match &body.topics[..] {
            [topic] => doubtful(topic).map_or(Ok(()), Err),
            _ => Ok(()),
        }
    }

    /// The same of a single refusal in an answer.
    pub(super) fn look_for(&self, told: &mut proto::Error) -> Result<(), Error> {
        let error = Error::from_proto(std::mem::take(told));
        if self.has_to_look(&error) {
            return Err(error);
        }
        *told = self.as_far_as_known(error).to_proto();
        Ok(())
    }

    /// The refusal as it may be told: where nobody could say whether the view has the newest, it is none for good.
    pub(super) fn as_far_as_known(&self, error: Error) -> Error {
        if !self.is_in_doubt() || !depends_on_view(&error) {
            return error;
        }
        in_doubt(&error)
    }
}

/// The refusal of a broker that may not know the newest.
pub(super) fn in_doubt(error: &Error) -> Error {
    let message = format!(
        "{}; this broker may not know the newest, as no leader of the catalog answered; {IF_NOBODY_LEADS}",
        error.message
    );
    Error::new(ErrorKind::Recovering, message)
}

fn depends_on_view(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::TopicNotFound | ErrorKind::PartitionNotFound | ErrorKind::Forbidden)
}
