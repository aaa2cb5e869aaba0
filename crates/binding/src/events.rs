//! A client's connection events, for the host's logging.

use std::sync::Arc;

use lockgate_client::ConnectionEvents;
use tokio::sync::{Mutex, oneshot};

use crate::value::{CallFuture, Object, Value, fields};

enum State {
    /// The client connects on first use.
    Unconnected(oneshot::Receiver<ConnectionEvents>),
    Connected(ConnectionEvents),
    Closed,
}

pub(crate) struct Events(Mutex<State>);

impl Events {
    pub(crate) fn new(connected: oneshot::Receiver<ConnectionEvents>) -> Self {
        Self(State::Unconnected(connected).into())
    }
}

impl Object for Events {
    fn call(self: Arc<Self>, _: String, _: Value) -> CallFuture {
        Box::pin(async move {
            let mut state = self.0.lock().await;
            if let State::Unconnected(connected) = &mut *state {
                *state = connected.await.map_or(State::Closed, State::Connected);
            }
            let State::Connected(events) = &mut *state else { return Ok(Value::Null) };
            Ok(events.next().await.map(|event| fields![event.is_connected, event.message]).into())
        })
    }
}
