//! Calls in the native protocol's typed form, which every frontend translates to.

use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use lockgate_wire::Error;
use lockgate_wire::op::Body;
use lockgate_wire::typed::{Outcome, Request, Response};

use crate::{Call, Weight};

/// The assumed size of a request without its payload.
const REQUEST_BYTES: usize = 256;

impl Weight for Request {
    fn weight_bytes(&self) -> usize {
        match self {
            Self::Publish(_, payload) | Self::AmqpReply(_, payload) => REQUEST_BYTES + payload.len(),
            _ => REQUEST_BYTES,
        }
    }
}

/// Only a fetch completes ahead of its client's demand.
impl Weight for Outcome {
    fn weight_bytes(&self) -> usize {
        match self {
            Ok(Response::Fetch(_, payload)) => payload.iter().map(|batches| batches.len()).sum(),
            _ => 0,
        }
    }
}

/// The message of a response, without its payload.
pub fn body<A: Body>(outcome: Outcome) -> Result<A, Error> {
    Ok(outcome?.into_body()?.0)
}

/// A [`Call`] that resolves to the [`body`] of its response.
pub struct TypedCall<A>(Call<Outcome>, PhantomData<fn() -> A>);

impl<A> From<Call<Outcome>> for TypedCall<A> {
    fn from(call: Call<Outcome>) -> Self {
        Self(call, PhantomData)
    }
}

impl<A: Body> TypedCall<A> {
    /// Whether [`Self::take`] has the response.
    pub fn is_done(&self) -> bool {
        self.0.is_done()
    }

    /// The response, once, if it has arrived.
    pub fn take(&self) -> Option<Result<A, Error>> {
        self.0.take().map(body)
    }
}

impl<A: Body> Future for TypedCall<A> {
    type Output = Result<A, Error>;

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Self::Output> {
        self.take().map_or(Poll::Pending, Poll::Ready)
    }
}
