//! A Redis client's connection, which it replaces after a timeout.

use crate::frontends::resp::{Reply, decode, encode};
use crate::history::{CounterEvent, Observation};
use crate::oracle::admin_key;
use crate::oracle::program::{Host, Socket};
use crate::time::{MS, Time};

/// The interval between checks for the cache.
const CACHE_POLL: Time = 100 * MS;

pub(super) struct Session {
    host: Host,
    connect_timeout: Time,
    command_timeout: Time,
    socket: Option<Socket>,
    /// Whether a command has succeeded, so that the cache exists.
    pub(super) has_cache: bool,
}

impl Session {
    pub(super) fn new(host: Host, connect_timeout: Time, command_timeout: Time) -> Self {
        Self { host, connect_timeout, command_timeout, socket: None, has_cache: false }
    }

    /// An earlier write would create the cache, with other settings than the native clients expect.
    pub(super) async fn await_cache(&self) {
        while !self.host.is_cache_created() && !self.host.is_settling() {
            self.host.sleep(CACHE_POLL).await;
        }
    }

    /// Connects and logs in, unless it has a connection.
    pub(super) async fn open(&mut self) -> Option<()> {
        if self.socket.is_none() {
            self.socket = Some(self.host.connect(None, self.connect_timeout).await?);
            let reply = self.send(&[&["AUTH", admin_key().reveal()]]).await?;
            if let Reply::Error(error) = reply {
                self.close();
                self.failed(error);
                return None;
            }
        }
        Some(())
    }

    pub(super) fn close(&mut self) {
        self.socket = None;
    }

    /// Sends a pipeline, and returns its first error or its last reply. `None`: the connection was given up.
    pub(super) async fn send(&mut self, commands: &[&[&str]]) -> Option<Reply> {
        let (socket, deadline) = (self.socket.take()?, self.host.now() + self.command_timeout);
        socket.send(commands.iter().flat_map(|words| encode(words)).collect());
        let mut result = None;
        for _ in commands {
            let reply = socket.receive(deadline, decode).await?;
            result = result.filter(|earlier| matches!(earlier, Reply::Error(_))).or(Some(reply));
        }
        self.socket = Some(socket);
        result
    }

    /// Waits for a subscription's next message.
    pub(super) async fn receive(&self) -> Option<Reply> {
        self.socket.as_ref()?.receive(self.host.now() + self.command_timeout, decode).await
    }

    /// Checks an error reply. Returns whether it says that the command was not applied.
    pub(super) fn failed(&self, error: String) -> bool {
        let is_unknown = error.starts_with("ERR outcome unknown");
        let is_expected = is_unknown
            || error.starts_with("TRYAGAIN")
            || (error.starts_with("OOM") && (error.contains("journal") || error.contains("no disk space")))
            // A broker's view may lack the new cache.
            || (!self.has_cache && error.contains("the cache does not exist"))
            || error.contains("cannot create the cache")
            // Faults can postpone the finalization of a feature.
            || error.contains("cluster feature");
        if !is_expected {
            self.host.record(Observation::Unexpected(format!("a Redis command failed: {error}")));
        }
        self.host.set_status(error);
        !is_unknown
    }

    /// Reports a reply that its command cannot have.
    pub(super) fn unexpected(&self, command: &str, reply: &Reply) {
        self.host.record(Observation::Unexpected(format!("Redis {command} returned {reply:?}")));
    }

    /// The event for a counter's new value, a conflict's null, or an error. `None`: the outcome is unknown.
    pub(super) fn counter_event(&self, reply: Reply) -> Option<CounterEvent> {
        match reply {
            Reply::Integer(value) => Some(CounterEvent::Returned(value)),
            Reply::Null => Some(CounterEvent::Rejected),
            Reply::Error(error) => self.failed(error).then_some(CounterEvent::Rejected),
            reply => {
                self.unexpected("counter", &reply);
                None
            }
        }
    }
}

/// A counter's value as an integer.
pub(super) fn number(reply: Reply) -> Reply {
    match &reply {
        Reply::Null => Reply::Integer(0),
        Reply::Text(text) => text.parse().map_or(reply, Reply::Integer),
        _ => reply,
    }
}

/// A transaction's first error, or its last reply.
pub(super) fn last(reply: Reply) -> Reply {
    match reply {
        Reply::Array(mut replies) if !replies.is_empty() => {
            let error = replies.iter().position(|reply| matches!(reply, Reply::Error(_)));
            replies.swap_remove(error.unwrap_or(replies.len() - 1))
        }
        other => other,
    }
}
