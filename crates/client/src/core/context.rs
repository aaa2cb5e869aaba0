//! What calls, producers and readers share: the brokers and who leads, the requests that wait for answers, the timers, the outputs.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use lockgate_wire::dedup::Repeats;
use lockgate_wire::op::Body;
use lockgate_wire::{Error, ErrorKind, FrameKind, HostPort, Now, OutFrame, PartitionId, proto};
use rustc_hash::FxHashMap;

use super::Output;
use super::brokers::Brokers;
use super::failover::Failover;
use super::ids::{BatchId, CallId, ProducerKey, ReaderKey, Way};
use super::retry::{PAUSE_CEILING_LEADER_MS, Rng};
use super::silence::Silence;
use super::stats::Stats;
use super::timers::Timers;
use super::topology::{MAX_HOPS, Topology};
use super::worker::Settled;
use crate::config::Credentials;

/// Whose request it was.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Owner {
    Call(CallId),
    /// A batch of a producer's partition.
    Batch(ProducerKey, u32),
    /// The list of what readers read, after a reconnect.
    Reconcile,
    /// Who leads, of the client's own accord.
    Topology,
    /// A subscription of a reader, by its place in the reader.
    Subscription(ReaderKey, u32),
}

/// Every JSON Web Token starts with this encoding of `{"`.
const TOKEN_PREFIX: &str = "eyJ";

/// See the module. Lives in one [`Core`](super::Core).
#[derive(Debug)]
pub(super) struct Context {
    pub(super) now: Now,
    pub(super) brokers: Brokers,
    pub(super) topology: Topology,
    pub(super) timers: Timers,
    pub(super) silence: Silence,
    pub(super) failover: Failover,
    /// Why a connection was last lost, until the driver takes it.
    pub(super) last_loss: Option<String>,
    pub(super) rng: Rng,
    pub(super) stats: Stats,
    pub(super) outputs: VecDeque<Output>,
    /// The outcomes of workers' settles. They are not in [`Output`], whose variants are fixed.
    pub(super) settled: VecDeque<Settled>,
    /// Of the batches whose `BatchDone` is among the outputs.
    pub(super) repeats: BTreeMap<BatchId, Repeats>,
    /// Requests that are not answered, with where they were sent last. Looked up; the order in which some are dropped is nobody's.
    requests: FxHashMap<u64, (Way, Owner)>,
    last_request: u64,
    /// Subscriptions: where each is, its reader and its partition's place there. As above.
    subscriptions: FxHashMap<u64, (Way, ReaderKey, u32)>,
    /// Partitions that have batches to send and wait for room on a link.
    pub(super) waiting_for_room: BTreeSet<(ProducerKey, u32)>,
}

impl Context {
    pub(super) fn new(now: Now, brokers: Brokers, seed: u64) -> Self {
        Self {
            now,
            brokers,
            topology: Topology::default(),
            timers: Timers::default(),
            silence: Silence::default(),
            failover: Failover::default(),
            last_loss: None,
            rng: Rng::new(seed),
            stats: Stats::default(),
            outputs: VecDeque::new(),
            settled: VecDeque::new(),
            repeats: BTreeMap::new(),
            requests: FxHashMap::default(),
            last_request: 0,
            subscriptions: FxHashMap::default(),
            waiting_for_room: BTreeSet::new(),
        }
    }

    /// An id that was never used, for requests, calls, subscriptions and connections.
    pub(super) fn new_id(&mut self) -> u64 {
        self.last_request += 1;
        self.last_request
    }

    /// The way to the leader of this partition, as far as that is known; without one to any broker.
    pub(super) fn way(&mut self, partition: Option<PartitionId>) -> Way {
        match partition.and_then(|partition| self.topology.leader(partition)) {
            Some(place) => self.brokers.way_to(place, self.now.mono),
            None => self.brokers.home(),
        }
    }

    /// Sends a request whose answer goes to `owner`. The link is up. An answer to an earlier attempt counts no more.
    pub(super) fn request(&mut self, way: Way, id: u64, owner: Owner, frame: OutFrame) {
        self.requests.insert(id, (way, owner));
        self.stats.requests += 1;
        self.send(way, frame);
        if way == self.brokers.home() && !self.brokers.is_alone() {
            self.watch_home();
        }
    }

    /// Sends a message that nobody answers.
    pub(super) fn tell<B: Body>(&mut self, way: Way, message: &B, payload: Option<Bytes>) {
        self.send(way, OutFrame::new(FrameKind::Request, 0, message, payload.into_iter().collect()));
    }

    pub(super) fn send(&mut self, way: Way, frame: OutFrame) {
        self.brokers.send(way, self.now.mono, frame, &mut self.outputs);
    }

    /// Whose answer this is; `None` if nobody waits for it from there any more.
    pub(super) fn answered(&mut self, way: Way, id: u64) -> Option<Owner> {
        match self.requests.entry(id) {
            Entry::Occupied(request) if request.get().0 == way => Some(request.remove().1),
            _ => None,
        }
    }

    /// Whether a broker has nothing to answer.
    pub(super) fn is_settled(&self, way: Way) -> bool {
        self.requests.values().all(|(asked, _)| *asked != way)
    }

    /// The owners of the requests in flight on a connection.
    pub(super) fn requests_on(&self, way: Way) -> impl Iterator<Item = &Owner> {
        self.requests.values().filter(move |(sent_on, _)| *sent_on == way).map(|(_, owner)| owner)
    }

    /// Whether an error rejects a token, which the application may yet renew. API keys and passwords do not expire.
    pub(super) fn awaits_token(&self, error: &Error) -> bool {
        let credentials = &self.brokers.home_link().manners.credentials;
        error.kind == ErrorKind::Unauthenticated
            && matches!(credentials, Some(Credentials::ApiKey(key)) if key.starts_with(TOKEN_PREFIX))
    }

    /// Whether nothing is answered or delivered there.
    pub(super) fn is_quiet(&self, way: Way) -> bool {
        self.is_settled(way) && self.subscriptions.values().all(|(at, _, _)| *at != way)
    }

    /// Nobody waits for the answer any more.
    pub(super) fn forget(&mut self, id: u64) {
        self.requests.remove(&id);
    }

    /// A subscription begins there.
    pub(super) fn subscribed(&mut self, id: u64, way: Way, reader: ReaderKey, place: u32) {
        self.subscriptions.insert(id, (way, reader, place));
    }

    /// Nothing of the subscription is listened to any more.
    pub(super) fn unsubscribed(&mut self, id: u64) {
        self.subscriptions.remove(&id);
    }

    /// Whose subscription it is, if it is there.
    pub(super) fn subscriber(&self, id: u64, way: Way) -> Option<(ReaderKey, u32)> {
        let (_, reader, place) = self.subscriptions.get(&id).filter(|(at, _, _)| *at == way)?;
        Some((*reader, *place))
    }

    /// A connection is gone, and with it every answer and subscription.
    pub(super) fn forget_way(&mut self, way: Way) {
        self.requests.retain(|_, (asked, _)| *asked != way);
        self.subscriptions.retain(|_, (at, _, _)| *at != way);
    }

    pub(super) fn output(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    pub(super) fn note_repeats(&mut self, batch: BatchId, repeats: &[u8]) {
        if !repeats.is_empty() {
            // A driver need not take them.
            if self.outputs.is_empty() {
                self.repeats.clear();
            }
            self.repeats.insert(batch, Repeats::decode(repeats));
        }
    }

    /// A broker refused something for a partition. `Ok` if that can go to another broker at once; else what to wait with.
    pub(super) fn refused(&mut self, partition: PartitionId, from: Way, error: Error) -> Result<(), Error> {
        if !is_about_leader(&error) {
            return Err(error);
        }
        if self.way(Some(partition)) != from {
            return Ok(()); // The others have heard of the new one already.
        }
        let named = error.details.leader_address.as_deref().and_then(|address| HostPort::parse(address).ok());
        let result = match named {
            Some(address) => self.follow(partition, from, address),
            None => Err(error),
        };
        if result.is_err() {
            self.topology.gave_up(partition);
            self.ask_another(from);
        }
        result
    }

    /// Goes where a broker says that the leader is: [`MAX_HOPS`] times, and never back, until there is a pause.
    fn follow(&mut self, partition: PartitionId, from: Way, address: HostPort) -> Result<(), Error> {
        let place = self.brokers.place_at(address.clone());
        let to = self.brokers.way_to(&place, self.now.mono);
        let asked = self.topology.asked(partition, from);
        if asked.len() <= MAX_HOPS && !asked.contains(&to) {
            self.stats.redirects += 1;
            self.topology.sent_on(partition, place);
            return Ok(());
        }
        let asked = asked.iter().filter_map(|way| Some(self.brokers.link(*way)?.address().to_string()));
        let asked = asked.collect::<Vec<_>>().join(", then ");
        let message = format!("no leader found for partition {partition}: tried {asked}, which redirects to {address}");
        Err(Error::new(ErrorKind::NotLeader, message))
    }

    /// Asks who leads: another broker than this one, if there is one. Not again and again at once.
    pub(super) fn ask_another(&mut self, than: Way) {
        let now = self.now.mono;
        let is_recent = |at| now.ms_since(at) < PAUSE_CEILING_LEADER_MS;
        if !self.brokers.is_alone() && !self.topology.asked_at.is_some_and(is_recent) {
            self.topology.asked_at = Some(now);
            let way = self.brokers.another_than(than, now);
            self.ask(way);
        }
    }

    /// Asks a broker who leads. It tells of changes from then on.
    pub(super) fn ask(&mut self, way: Way) {
        if self.brokers.is_up(way) {
            let (id, topics) = (self.new_id(), self.topology.names());
            self.request(way, id, Owner::Topology, OutFrame::request(id, &proto::Topology { topics }));
        }
    }
}

/// Whether another leader, or any, is all that is missing.
pub(super) fn is_about_leader(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::NotLeader | ErrorKind::LeaderUnknown)
}
