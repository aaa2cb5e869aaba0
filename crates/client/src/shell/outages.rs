//! Reports lost and regained connections, and waits for a broker that is not up yet.

use std::time::Duration;

use lockgate_wire::HostPort;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::time::{Instant, sleep_until};

use crate::core::Core;
use crate::error::{ClientError, ConnectAttempt};

/// The reason for a reconnect that the application has requested.
pub(super) const REAUTHENTICATING: &str = "the credentials were replaced";
/// A code instead of a field, because the released [`ConnectAttempt`] can carry only text.
const TLS_MISMATCH: &str = "[tls_mismatch]";
/// Unread events. A slower receiver misses the oldest.
const MAX_EVENTS: usize = 16;
const CONNECT_PAUSE: Duration = Duration::from_millis(250);

/// A client has lost a connection, or has one again. If it has others, the second event follows at once.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ConnectionEvent {
    /// The new state.
    pub is_connected: bool,
    /// A line for a log.
    pub message: String,
}

/// The events of [`Client::connection_events`](crate::Client::connection_events). It does not keep the client open.
#[derive(Debug)]
pub struct ConnectionEvents(Option<broadcast::Receiver<ConnectionEvent>>);

impl ConnectionEvents {
    /// Waits for the next event. Returns `None` once the client is closed. Cancel-safe.
    pub async fn next(&mut self) -> Option<ConnectionEvent> {
        loop {
            match self.0.as_mut()?.recv().await {
                Err(RecvError::Lagged(_)) => {}
                result => return result.ok(),
            }
        }
    }
}

#[derive(Default)]
pub(super) struct Outages {
    /// The reported state; `None` before the first connection.
    is_connected: Option<bool>,
    is_closed: bool,
    events: Option<broadcast::Sender<ConnectionEvent>>,
}

impl Outages {
    pub(super) fn subscribe(&mut self) -> ConnectionEvents {
        let sender = (!self.is_closed).then(|| &*self.events.get_or_insert_with(|| broadcast::Sender::new(MAX_EVENTS)));
        ConnectionEvents(sender.map(broadcast::Sender::subscribe))
    }

    pub(super) fn close(&mut self) {
        (self.is_closed, self.events) = (true, None);
    }

    pub(super) fn observe(&mut self, core: &mut Core) {
        core.take_loss().into_iter().for_each(|reason| self.report(Err(reason)));
        let is_connected = core.is_connected();
        self.is_connected = self.is_connected.or(is_connected.then_some(true));
        if self.is_connected == Some(!is_connected) {
            self.report(core.connection());
        }
    }

    fn report(&mut self, connection: Result<&HostPort, String>) {
        let is_connected = connection.is_ok();
        let message = match connection {
            _ if self.is_closed || self.is_connected != Some(!is_connected) => return,
            Ok(address) => format!("connection regained: {address}"),
            Err(reason) if reason.ends_with(REAUTHENTICATING) => return,
            Err(reason) => format!("connection lost, reconnecting: {reason}"),
        };
        match is_connected {
            true => tracing::info!("{message}"),
            false => tracing::warn!("{message}"),
        }
        self.is_connected = Some(is_connected);
        if let Some(events) = &self.events {
            // Fails only without a receiver.
            drop(events.send(ConnectionEvent { is_connected, message }));
        }
    }
}

/// Repeats `connect` for up to `limit` while no broker is reachable, for a service that may start before its broker.
///
/// # Errors
/// The last attempt's error. One that waiting cannot fix, such as a rejected key or certificate, is returned at once.
pub async fn wait_for_broker<T, F: Future<Output = Result<T, ClientError>>>(
    limit: Duration,
    mut connect: impl FnMut() -> F,
) -> Result<T, ClientError> {
    let (started, mut has_warned) = (Instant::now(), false);
    loop {
        let next = Instant::now() + CONNECT_PAUSE;
        match connect().await {
            Err(ClientError::Connect { attempts })
                if started.elapsed() + CONNECT_PAUSE < limit && attempts.iter().any(is_transient) =>
            {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!("waiting for a broker: {}", ClientError::Connect { attempts });
                }
            }
            result => return result,
        }
        sleep_until(next).await;
    }
}

/// Marks a connection failure that waiting cannot fix.
pub(super) fn tls_mismatch(explanation: &str) -> String {
    format!("{explanation} {TLS_MISMATCH}")
}

fn is_transient(ConnectAttempt { reason, .. }: &ConnectAttempt) -> bool {
    !reason.ends_with(TLS_MISMATCH)
}
