//! The part of a call that does not depend on its types, and is therefore compiled once.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lockgate_wire::op::Body;
use lockgate_wire::typed::Response;
use lockgate_wire::{Frame, Now};
use tokio::sync::oneshot;

use super::local::Local;
use super::shared::{Shared, State};
use crate::core::{CallId, Outgoing, Resend};
use crate::error::ClientError;

/// A request, and how to retry it.
pub(super) struct Call<'a> {
    pub(super) message: &'a dyn Outgoing,
    pub(super) payload: Option<Bytes>,
    pub(super) timeout: Duration,
    pub(super) resend: Resend,
}

/// A response, before it has the type that the caller expects.
pub(super) enum Reply {
    /// From a connection.
    Frame(Frame),
    /// From a broker in this process.
    Typed(Response),
}

/// Sends a call to the broker in this process, if there is one. The box keeps it out of every caller's state machine.
pub(super) fn dispatch<'a>(
    shared: &'a Arc<Shared>,
    local: Option<&'a Local>,
    Call { message, payload, timeout, resend }: Call<'a>,
) -> Pin<Box<dyn Future<Output = Result<Reply, ClientError>> + Send + Sync + 'a>> {
    match local {
        Some(local) => Box::pin(async move { local.call(message, payload, timeout, resend).await.map(Reply::Typed) }),
        None => Box::pin(async move {
            let start = |state: &mut State, now| state.core.start_call(now, message, payload, timeout, resend);
            await_response(shared, start).await.map(Reply::Frame)
        }),
    }
}

/// Starts a call in the core, and waits for its response.
pub(super) async fn await_response(
    shared: &Arc<Shared>,
    start: impl FnOnce(&mut State, Now) -> Result<CallId, ClientError>,
) -> Result<Frame, ClientError> {
    let (sender, response) = oneshot::channel();
    let call = shared.with(|state, now| {
        let call = start(state, now)?;
        state.calls.insert(call, sender);
        Ok::<_, ClientError>(call)
    })?;
    let waiting = Waiting { shared, call };
    let response = response.await;
    std::mem::forget(waiting);
    response.map_err(|_| ClientError::Closed)?
}

/// Abandons a call if it is dropped before the response arrives.
struct Waiting<'a> {
    shared: &'a Arc<Shared>,
    call: CallId,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.shared.with(|state, now| state.core.abandon_call(now, self.call));
    }
}

impl Reply {
    /// The body and the payload.
    pub(super) fn into_body<B: Body>(self) -> Result<(B, Bytes), ClientError> {
        let decoded = match self {
            Self::Frame(frame) => frame.decode_body().map(|body| (body, frame.payload)),
            Self::Typed(response) => response.into_body().map(|(body, pieces)| (body, concatenate(pieces))),
        };
        decoded.map_err(|error| ClientError::Protocol(error.message))
    }
}

fn concatenate(mut pieces: Vec<Bytes>) -> Bytes {
    if pieces.len() > 1 { pieces.concat().into() } else { pieces.pop().unwrap_or_default() }
}
