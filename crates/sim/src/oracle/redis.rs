//! Redis clients that increment and read counters in the cache workload's topic: with plain commands, transactions,
//! optimistic locks and scripts. Like real clients they repeat a command after a timeout, so each attempt counts.

use super::program::{Host, Program, Socket};
use super::{Actor, admin_key};
use crate::frontends::Protocol;
use crate::frontends::resp::{Reply, decode, encode};
use crate::history::{ClientNo, CounterEvent, Observation};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

/// The name under which a run's summary counts this workload.
pub const REDIS_WORKLOAD: &str = "Redis workloads";
const STREAM: u64 = 0x0072_6564_6973;

/// Clients move to a new counter this often, because each unknown outcome widens the range of its valid values.
const COUNTER_LIFETIME: Time = 3 * SECOND;
const SCRIPT: &str = "local n = (redis.call('get', KEYS[1]) or 0) + 1 redis.call('set', KEYS[1], n) return n";

/// The defaults of a client library.
#[derive(Clone, Copy)]
struct Profile {
    connect_timeout: Time,
    command_timeout: Time,
    retries: u32,
}

const GO_REDIS: Profile = Profile { connect_timeout: 5 * SECOND, command_timeout: 3 * SECOND, retries: 3 };
const LETTUCE: Profile = Profile { connect_timeout: 10 * SECOND, command_timeout: 60 * SECOND, retries: 0 };

/// The oracles of the workload, numbered from `first`.
pub fn redis_oracles(seed: u64, first: ClientNo) -> Vec<Box<dyn Actor>> {
    let mut rng = Rng::new(seed ^ STREAM);
    let client = |(number, profile)| {
        let main = |host| Client { host, rng: rng.fork(), profile, socket: None, has_cache: false }.run();
        Program::start(number, Protocol::Redis, 0, main)
    };
    (first..).zip([GO_REDIS, LETTUCE]).map(client).collect()
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Call {
    Get,
    Incr,
    Transaction,
    Watched,
    Script,
}

struct Client {
    host: Host,
    rng: Rng,
    profile: Profile,
    socket: Option<Socket>,
    /// Whether a command has succeeded, so that the cache exists.
    has_cache: bool,
}

impl Client {
    async fn run(mut self) {
        let first = self.host.now() / COUNTER_LIFETIME;
        while !self.host.is_settling() {
            let call =
                *self.rng.pick(&[Call::Get, Call::Incr, Call::Incr, Call::Transaction, Call::Watched, Call::Script]);
            self.call(self.host.now() / COUNTER_LIFETIME, call).await;
            self.host.sleep(self.rng.magnitude(20 * MS..=400 * MS)).await;
        }
        for counter in first..=self.host.now() / COUNTER_LIFETIME {
            while self.has_cache && !self.call(counter, Call::Get).await {}
        }
    }

    /// Returns whether an attempt has succeeded.
    async fn call(&mut self, counter: u64, call: Call) -> bool {
        for retry in 0..=self.profile.retries {
            if self.attempt(counter, call).await.is_some() {
                return true;
            }
            self.host.sleep(self.rng.within(8 * MS..=(16 << retry) * MS)).await;
        }
        false
    }

    async fn attempt(&mut self, counter: u64, call: Call) -> Option<()> {
        if self.socket.is_none() {
            self.socket = Some(self.host.connect(None, self.profile.connect_timeout).await?);
            let reply = self.send(&[&["AUTH", admin_key().reveal()]]).await?;
            self.expect_ok(reply)?;
        }
        let host = self.host.clone();
        let record = |event| host.record(Observation::Counter(counter, event));
        record(CounterEvent::Invoked(i64::from(call != Call::Get)));
        match self.execute(&format!("counter{counter}"), call).await? {
            Reply::Integer(value) => record(CounterEvent::Returned(value)),
            Reply::Null => record(CounterEvent::Rejected),
            Reply::Error(error) => {
                if !error.starts_with("ERR outcome unknown") {
                    record(CounterEvent::Rejected);
                }
                self.failed(error);
                return None;
            }
            reply => host.record(Observation::Unexpected(format!("Redis {call:?} returned {reply:?}"))),
        }
        self.has_cache = true;
        Some(())
    }

    /// Returns the counter's new value, null for a conflict, or an error.
    async fn execute(&mut self, key: &str, call: Call) -> Option<Reply> {
        Some(match call {
            Call::Get => number(self.send(&[&["GET", key]]).await?),
            Call::Incr => self.send(&[&["INCR", key]]).await?,
            Call::Script => self.send(&[&["EVAL", SCRIPT, "1", key]]).await?,
            // A partial transaction would leave a value that no attempts explain.
            Call::Transaction => {
                last(self.send(&[&["MULTI"], &["INCRBY", key, "1000"], &["DECRBY", key, "999"], &["EXEC"]]).await?)
            }
            Call::Watched => match number(self.send(&[&["WATCH", key], &["GET", key]]).await?) {
                Reply::Integer(value) => {
                    let value = value.to_string();
                    last(self.send(&[&["MULTI"], &["SET", key, &value], &["INCR", key], &["EXEC"]]).await?)
                }
                error => error,
            },
        })
    }

    /// Sends a pipeline, and returns its first error or its last reply. `None`: the connection was given up.
    async fn send(&mut self, commands: &[&[&str]]) -> Option<Reply> {
        let (socket, deadline) = (self.socket.take()?, self.host.now() + self.profile.command_timeout);
        socket.send(commands.iter().flat_map(|words| encode(words)).collect());
        let mut result = None;
        for _ in commands {
            let reply = socket.receive(deadline, decode).await?;
            result = result.filter(|earlier| matches!(earlier, Reply::Error(_))).or(Some(reply));
        }
        self.socket = Some(socket);
        result
    }

    fn expect_ok(&mut self, reply: Reply) -> Option<()> {
        let Reply::Error(error) = reply else { return Some(()) };
        self.socket = None;
        self.failed(error);
        None
    }

    fn failed(&self, error: String) {
        let is_expected = ["TRYAGAIN", "ERR outcome unknown"].iter().any(|code| error.starts_with(code))
            || (!self.has_cache && error.contains("the cache does not exist"))
            // Faults can postpone the finalization of a feature.
            || error.contains("cluster feature");
        if !is_expected {
            self.host.record(Observation::Unexpected(format!("a Redis command failed: {error}")));
        }
        self.host.set_status(error);
    }
}

fn number(reply: Reply) -> Reply {
    match &reply {
        Reply::Null => Reply::Integer(0),
        Reply::Text(text) => text.parse().map_or(reply, Reply::Integer),
        _ => reply,
    }
}

fn last(reply: Reply) -> Reply {
    match reply {
        Reply::Array(mut replies) if !replies.is_empty() => replies.swap_remove(replies.len() - 1),
        other => other,
    }
}
