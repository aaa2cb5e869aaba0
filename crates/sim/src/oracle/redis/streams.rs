//! Redis clients that pass jobs through a stream and its group. They leave some jobs pending, for others to claim.

use std::cell::Cell;
use std::rc::Rc;

use lockgate_wire::proto::StreamId;

use super::collections::{COMMAND_TIMEOUT, CONNECT_TIMEOUT, ELEMENTS_APART, RETRY_PAUSE, has_collections};
use super::session::{Session, last};
use crate::frontends::Protocol;
use crate::frontends::resp::Reply;
use crate::history::{ClientNo, Observation, RedisEvent, StreamEvent};
use crate::oracle::Actor;
use crate::oracle::program::{Host, Program};
use crate::rng::Rng;
use crate::time::MS;

const STREAM: u64 = 0x7861_6464;
const WORKERS: ClientNo = 2;

/// The oracles of a seed with collections, numbered from `first`.
pub fn stream_oracles(seed: u64, first: ClientNo) -> Vec<Box<dyn Actor>> {
    let (mut rng, running) = (Rng::new(seed ^ STREAM), Rc::new(Cell::new(0)));
    let start = |client| {
        Program::start(client, Protocol::Redis, 0, |host| {
            let session = Session::new(host.clone(), CONNECT_TIMEOUT, COMMAND_TIMEOUT);
            Worker { host, session, rng: rng.fork(), client, has_group: false }.run(running.clone())
        })
    };
    (first..first + WORKERS).filter(|_| has_collections(seed)).map(start).collect()
}

struct Worker {
    host: Host,
    session: Session,
    rng: Rng,
    client: ClientNo,
    has_group: bool,
}

/// The elements in a reply, with their ids.
fn entries_in(reply: &Reply) -> Vec<(u64, StreamId)> {
    let Reply::Array(parts) = reply else { return Vec::new() };
    if let [Reply::Text(id), Reply::Array(fields)] = &parts[..]
        && let [Reply::Text(_), Reply::Text(element)] = &fields[..]
    {
        return Vec::from_iter(element.parse().ok().zip(StreamId::parse(id.as_bytes(), 0)));
    }
    parts.iter().flat_map(entries_in).collect()
}

impl Worker {
    async fn run(mut self, running: Rc<Cell<u32>>) {
        running.set(running.get() + 1);
        self.session.await_cache().await;
        let mut element = u64::from(self.client) * ELEMENTS_APART;
        while !self.host.is_settling() {
            element += 1;
            match self.rng.below(8) {
                0..4 => _ = self.add(element).await,
                choice => _ = self.consume(choice == 4).await,
            }
            self.host.sleep(self.rng.magnitude(40 * MS..=500 * MS)).await;
        }
        running.set(running.get() - 1);
        if running.get() == 0 && self.host.is_cache_created() {
            for claims in [false, true] {
                while self.consume(claims).await != Some(0) {
                    self.host.sleep(RETRY_PAUSE).await;
                }
            }
            self.record(StreamEvent::Drained);
        }
    }

    fn record(&self, event: StreamEvent) {
        self.host.record(Observation::Redis(RedisEvent::Stream(event)));
    }

    /// Sends a command, alone or in a transaction. `None`: it has failed, or its outcome is unknown.
    async fn call(&mut self, command: &str) -> Option<Reply> {
        self.session.open().await?;
        let words = Vec::from_iter(command.split(' '));
        let reply = match self.rng.below(3) {
            0 => last(self.session.send(&[&["MULTI"], &words, &["EXEC"]]).await?),
            _ => self.session.send(&[&words]).await?,
        };
        match reply {
            Reply::Error(error) if !error.starts_with("BUSYGROUP") => {
                self.session.failed(error);
                None
            }
            reply => Some(reply),
        }
    }

    async fn add(&mut self, element: u64) -> Option<()> {
        match self.call(&format!("XADD jobs * element {element}")).await? {
            Reply::Text(id) if let Some(id) = StreamId::parse(id.as_bytes(), 0) => {
                self.record(StreamEvent::Added(element, id))
            }
            reply => self.session.unexpected("XADD", &reply),
        }
        // Replicas must agree on the runs that trimming removes, which long field names make short.
        let name = "n".repeat(1_000 + element as usize % 3);
        self.call(&format!("XADD events MAXLEN ~ 2 * {name} added")).await.map(drop)
    }

    /// Reads or claims entries, and acknowledges most. Returns how many it got.
    async fn consume(&mut self, claims: bool) -> Option<usize> {
        if !self.has_group {
            self.call("XGROUP CREATE jobs workers 0 MKSTREAM").await?;
            self.has_group = true;
        }
        let (client, count) = (self.client, if self.host.is_settling() { 100 } else { 3 });
        let reply = if claims {
            self.record(StreamEvent::Claiming(client));
            self.call(&format!("XAUTOCLAIM jobs workers {client} 0 0 COUNT {count}")).await?
        } else {
            self.call(&format!("XREADGROUP GROUP workers {client} COUNT {count} BLOCK 300 STREAMS jobs >")).await?
        };
        let entries = entries_in(&reply);
        for &(element, id) in &entries {
            self.record(if claims {
                StreamEvent::Claimed(client, element, id)
            } else {
                StreamEvent::Read(element, id)
            });
        }
        if !entries.is_empty() && (claims || self.rng.coin()) {
            let ids = Vec::from_iter(entries.iter().map(|(_, id)| id.to_string())).join(" ");
            self.call(&format!("XACK jobs workers {ids}")).await?;
            entries.iter().for_each(|(element, _)| self.record(StreamEvent::Acknowledged(*element)));
            if self.rng.coin() {
                self.call(&format!("XDEL jobs {ids}")).await?;
            }
        }
        Some(entries.len())
    }
}
