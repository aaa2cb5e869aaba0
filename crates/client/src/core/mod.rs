//! The client's decisions, pure: facts and times go in, outputs come out. The tokio shell and the simulator drive the
//! same code.
//!
//! Owns the connections' state, who leads, retries, batching and numbering, positions and credit. No I/O, no clock, no randomness:
//! the time comes with every input, the seed once. After every input and every application call the driver takes the
//! outputs with [`Core::next_output`] and carries them out in order, and it calls [`Input::Tick`] no later than
//! [`Core::next_deadline`].
//!
//! ```text
//! Input:  Connected, DialFailed, Received(frame), Disconnected, Written(bytes), Tick
//! Output: Dial, Send(frame), Close · Connected · CallDone, BatchDone, BufferFreed, Flushed, ReaderOpened, ReaderReady
//!         for traces: BatchSent, Subscription
//! ```

mod brokers;
mod call;
mod context;
mod events;
mod ids;
mod io;
mod link;
mod producer;
mod reader;
mod retry;
mod silence;
mod stats;
#[cfg(test)]
mod tests;
mod timers;
mod topology;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use lockgate_wire::op::Body;
use lockgate_wire::{HostPort, MonoTime, Now, Offset, TopicId, batch, proto};

use self::brokers::Brokers;
use self::call::{Calls, Purpose};
use self::context::Context;
use self::producer::Producer;
use self::reader::Reader;
use crate::config::{ClientConfig, ProducerConfig, ReaderConfig};
use crate::error::ClientError;

pub use self::brokers::{IDLE_CONNECTION_MS, MAX_CONNECTIONS, MAX_LEARNED_ENDPOINTS};
pub use self::call::{MAX_CALLS, Resend};
pub use self::ids::{BatchId, CallId, FlushId, LinkId, ProducerKey, ReaderKey};
pub use self::io::{Input, MAX_PARTITIONS, Output, SubscriptionState, Ticket, Topic};
pub use self::link::{
    HEARTBEAT_DEFAULT_MS, HEARTBEAT_MAX_MS, HEARTBEAT_MIN_MS, MAX_UNWRITTEN_BYTES, MISSED_HEARTBEATS,
};
pub use self::producer::{CloseReport, FRAME_OVERHEAD_BYTES, MAX_BATCH_BYTES, RECORD_OVERHEAD_BYTES};
pub use self::reader::{CREDIT_MADE_WHOLE_AFTER_MS, Chunk, Take, Taken, Unpacker};
pub use self::retry::{
    ATTEMPT_MIN_MS, PAUSE_CEILING_FIRST_MS, PAUSE_CEILING_LEADER_MS, PAUSE_CEILING_MAX_MS, RETRY_AFTER_MAX_MS,
};
pub use self::stats::Stats;
pub use self::topology::{MAX_ASKED_TOPICS, MAX_HOPS, MAX_KNOWN_TOPICS};

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros().div_ceil(1000)).unwrap_or(u64::MAX)
}

/// One client's decisions. Lives wherever its driver puts it; not shared.
#[derive(Debug)]
pub struct Core {
    context: Context,
    calls: Calls,
    producers: BTreeMap<ProducerKey, Producer>,
    readers: BTreeMap<ReaderKey, Reader>,
    /// Topics that were given partitions, at most [`MAX_KNOWN_TOPICS`]. That is told once a connection, and counts for those who come
    /// later, too.
    grown: BTreeMap<TopicId, Topic>,
    connect_told: bool,
    /// When it was looked for connections that nobody needs.
    looked_at: MonoTime,
    closed: bool,
}

impl Core {
    /// A client that will dial at its first [`Input::Tick`]. `seed` makes its jitter and its choices.
    pub fn new(config: &ClientConfig, now: Now, seed: u64) -> Result<Self, ClientError> {
        config.check()?;
        Ok(Self {
            context: Context::new(now, Brokers::new(config, now.mono), seed),
            calls: Calls::default(),
            producers: BTreeMap::new(),
            readers: BTreeMap::new(),
            grown: BTreeMap::new(),
            connect_told: false,
            looked_at: now.mono,
            closed: false,
        })
    }

    /// The next thing to carry out.
    pub fn next_output(&mut self) -> Option<Output> {
        self.context.outputs.pop_front()
    }

    /// When the next [`Input::Tick`] is due at the latest.
    pub fn next_deadline(&self) -> Option<MonoTime> {
        [self.context.brokers.deadline(), self.context.timers.next()].into_iter().flatten().min()
    }

    /// Whether requests can be sent now, to any broker.
    pub fn is_connected(&self) -> bool {
        self.context.brokers.is_any_up()
    }

    /// Every address that is a candidate for the next connection: the configured ones, then those that brokers told.
    pub fn endpoints(&self) -> &[HostPort] {
        self.context.brokers.endpoints()
    }

    /// The cluster that answers; empty while that is not known.
    pub fn cluster(&self) -> &Bytes {
        self.context.topology.cluster()
    }

    /// Only brokers of this cluster are meant, from the first one that answers on.
    pub fn look_for(&mut self, cluster: &Bytes) {
        self.context.topology.is_of(cluster);
    }

    /// Refuses a topic of another cluster than the one that answers: what has its id there is another one.
    pub fn check_topic(&self, topic: &Topic) -> Result<(), ClientError> {
        let is_here = topic.cluster.is_empty() || topic.cluster == *self.cluster();
        if is_here { Ok(()) } else { Err(ClientError::of_another_cluster()) }
    }

    /// The counters so far.
    pub fn stats(&self) -> Stats {
        Stats { calls_open: self.calls.len() as u64, ..self.context.stats }
    }

    /// Starts a call. Its end is an [`Output::CallDone`]. Fails at once when there are too many, or after a close.
    pub fn call<B: Body>(
        &mut self,
        now: Now,
        message: &B,
        payload: Option<Bytes>,
        timeout: Duration,
        resend: Resend,
    ) -> Result<CallId, ClientError> {
        self.check_open(now)?;
        self.calls.start(&mut self.context, message, payload, timeout, resend, Purpose::Application)
    }

    /// Nobody waits for a call any more. It is not sent again; if a broker has it, it may still be applied.
    pub fn abandon_call(&mut self, now: Now, call: CallId) {
        self.context.now = now;
        self.calls.abandon(&mut self.context, call);
    }

    /// Asks a broker where the others are, and who leads the topics that are in use. The answer is taken in before the call ends.
    pub fn refresh_topology(&mut self, now: Now, timeout: Duration) -> Result<CallId, ClientError> {
        let topics = self.context.topology.names();
        self.call(now, &proto::Topology { topics }, None, timeout, Resend::Safe)
    }

    /// Sends a message that is not answered. Fails when there is no connection now, and with
    /// [`ClientError::BufferFull`] while too much waits to be written, or the way to the partition's leader is being opened;
    /// [`Input::Written`] and [`Output::SessionOpened`] make room.
    pub fn tell<B: Body>(&mut self, now: Now, message: &B, payload: Option<Bytes>) -> Result<(), ClientError> {
        self.check_open(now)?;
        call::check_size(message, payload.as_ref())?;
        let way = self.context.way(message.partition());
        let brokers = &self.context.brokers;
        if !brokers.is_up(way) && !brokers.is_opening(way) {
            let last = "no connection".into();
            return Err(ClientError::Unavailable { after: Duration::ZERO, last });
        }
        if !brokers.has_room(way) {
            return Err(ClientError::BufferFull { buffer_bytes: MAX_UNWRITTEN_BYTES });
        }
        self.context.tell(way, message, payload);
        Ok(())
    }

    /// Opens a producer.
    pub fn open_producer(
        &mut self,
        now: Now,
        topic: Topic,
        config: ProducerConfig,
    ) -> Result<ProducerKey, ClientError> {
        self.check_open(now)?;
        self.check_topic(&topic)?;
        config.check()?;
        let topic = self.newest(topic.checked()?);
        self.context.topology.mention(topic.id, &topic.name);
        let key = ProducerKey(self.context.new_id());
        self.producers.insert(key, Producer::new(&mut self.context, key, topic, config));
        Ok(key)
    }

    /// Takes a record, for this partition or for the one that its key or the spread says. Its timestamp is the caller's.
    ///
    /// With [`ClientError::BufferFull`] it was not taken; [`Output::BufferFreed`] tells when to try again.
    pub fn send(
        &mut self,
        now: Now,
        producer: ProducerKey,
        partition: Option<u32>,
        record: &batch::Record,
    ) -> Result<Ticket, ClientError> {
        self.check_open(now)?;
        let producer = self.producers.get_mut(&producer).ok_or(ClientError::Closed)?;
        producer.send(&mut self.context, &mut self.calls, partition, record)
    }

    /// Sends what is gathered; [`Output::Flushed`] tells when everything sent so far has its answer.
    pub fn flush(&mut self, now: Now, producer: ProducerKey) -> Result<FlushId, ClientError> {
        self.check_open(now)?;
        let producer = self.producers.get_mut(&producer).ok_or(ClientError::Closed)?;
        Ok(producer.flush(&mut self.context, &mut self.calls))
    }

    /// A flush after which the producer takes nothing more. The producer stays until
    /// [`remove_producer`](Self::remove_producer).
    pub fn close_producer(&mut self, now: Now, producer: ProducerKey) -> Result<FlushId, ClientError> {
        self.check_open(now)?;
        let producer = self.producers.get_mut(&producer).ok_or(ClientError::Closed)?;
        Ok(producer.close(&mut self.context, &mut self.calls))
    }

    /// What the producer confirmed so far.
    pub fn producer_report(&self, producer: ProducerKey) -> Option<CloseReport> {
        self.producers.get(&producer).map(Producer::report)
    }

    /// The topic that a producer publishes to.
    pub fn producer_topic(&self, producer: ProducerKey) -> Option<&Topic> {
        self.producers.get(&producer).map(Producer::topic)
    }

    /// The application is done with a producer. What it took is still sent, and the producer goes when all has its answer.
    pub fn remove_producer(&mut self, now: Now, producer: ProducerKey) {
        self.context.now = now;
        if let Some(state) = self.producers.get_mut(&producer) {
            state.remove(&mut self.context, &mut self.calls);
        }
        self.drop_if_done(producer);
    }

    /// Opens a reader of partitions that [are not read](Self::is_read); [`Output::ReaderOpened`] tells when it covers them,
    /// within `timeout`, or why not.
    pub fn open_reader(
        &mut self,
        now: Now,
        topic: Topic,
        config: &ReaderConfig,
        timeout: Duration,
    ) -> Result<ReaderKey, ClientError> {
        self.check_open(now)?;
        self.check_topic(&topic)?;
        config.check()?;
        let topic = self.newest(topic.checked()?);
        self.context.topology.mention(topic.id, &topic.name);
        let key = ReaderKey(self.context.new_id());
        let reader = Reader::new(&mut self.context, key, topic, config, timeout)?;
        self.readers.insert(key, reader);
        Ok(key)
    }

    /// The topic that a reader reads.
    pub fn reader_topic(&self, reader: ReaderKey) -> Option<&Topic> {
        self.readers.get(&reader).map(Reader::topic)
    }

    /// Whether a reader of this client has one of these partitions, all of them if none are named. A session reads each once:
    /// a second reader would take it from the first.
    pub fn is_read(&self, topic: TopicId, partitions: Option<&[u32]>) -> bool {
        self.readers.values().any(|reader| reader.topic().id == topic && reader.has_one_of(partitions))
    }

    /// The next thing that a reader has. A chunk's bytes count as consumed by this.
    pub fn take(&mut self, now: Now, reader: ReaderKey) -> Take {
        self.context.now = now;
        self.readers.get_mut(&reader).map_or(Take::Finished, |reader| reader.take(&mut self.context))
    }

    /// For a reader with a filter that has nothing to take: up to where nothing that fits is left, by partition.
    pub fn passed(&self, reader: ReaderKey) -> impl Iterator<Item = (u32, Offset)> + '_ {
        self.readers.get(&reader).into_iter().flat_map(Reader::passed)
    }

    /// Where each partition of an open reader began.
    pub fn start_positions(&self, reader: ReaderKey) -> BTreeMap<u32, Offset> {
        self.readers.get(&reader).map(Reader::positions).unwrap_or_default()
    }

    /// Reads a partition no further, because a batch of it is damaged.
    pub fn abandon_partition(&mut self, now: Now, reader: ReaderKey, partition: u32) {
        self.context.now = now;
        if let Some(reader) = self.readers.get_mut(&reader) {
            reader.abandon(&mut self.context, partition);
        }
    }

    /// The application is done with a reader.
    pub fn remove_reader(&mut self, now: Now, reader: ReaderKey) {
        self.context.now = now;
        if let Some(mut reader) = self.readers.remove(&reader) {
            reader.close(&mut self.context);
        }
    }

    /// Ends everything: what is not answered fails, as closed or as unknown, and the connection is closed in order. Producers still
    /// have their reports, and readers say that they did not come to their ends.
    pub fn close(&mut self, now: Now) {
        self.context.now = now;
        self.closed = true;
        self.shut(&ClientError::Closed);
        let finished = self.calls.close(&mut self.context);
        self.finish(finished);
        self.context.brokers.close(now.mono, &mut self.context.outputs);
        self.tell_connected(Err(ClientError::Closed));
    }

    /// The topic, with what was heard of its partitions since.
    fn newest(&self, topic: Topic) -> Topic {
        let newer = |known: &&Topic| known.partitioning_version > topic.partitioning_version;
        self.grown.get(&topic.id).filter(newer).cloned().unwrap_or(topic)
    }

    fn grow(&mut self, topic: Topic) {
        // A broker that is behind may tell of less than another one did.
        let topic = self.newest(topic);
        for producer in self.producers.values_mut().filter(|producer| producer.topic().id == topic.id) {
            producer.grow(&mut self.context, &mut self.calls, &topic);
        }
        self.drop_done();
        for reader in self.readers.values_mut().filter(|reader| reader.topic().id == topic.id) {
            reader.grow(&mut self.context, &topic);
        }
        self.grown.insert(topic.id, topic);
        if self.grown.len() > MAX_KNOWN_TOPICS {
            self.grown.pop_first();
        }
    }

    fn check_open(&mut self, now: Now) -> Result<(), ClientError> {
        self.context.now = now;
        if self.closed { Err(ClientError::Closed) } else { Ok(()) }
    }
}
