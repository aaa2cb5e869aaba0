//! An oracle that uses the client library's core: the decisions of the real producer and reader, judged like any other's.
//! It works on topics that no power loss may touch and no retention cuts, so that nothing may fail for good. In a cluster it has a
//! connection to each node that it needs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use lockgate_client::core::{
    BatchId, Chunk, Core, Input, LinkId, Output, ProducerKey, ReaderKey, Take, Taken, Ticket, Topic,
};
use lockgate_client::{ClientConfig, ClientError, Credentials, ProducerConfig, ReaderConfig, Receipt, Start};
use lockgate_wire::batch::Codec;
use lockgate_wire::frame::HARD_MAX_FRAME_BYTES;
use lockgate_wire::{Frame, MonoTime, Now, PartitionId, TopicId, WallMs};

use super::client::{Actor, ClientInput, Environment, Line, Phase, Wish, node_at};
use super::{Board, payload};
use crate::history::{self, BatchNo, ClientNo, Event, KEYED_CHAIN, Life, Placed, ReaderNo, What};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};
use crate::trace::fingerprint;

/// Longer than any run heals, so that an answer always comes.
const TIMEOUT: Duration = Duration::from_secs(600);
/// The pace of one who always has something to send.
const HURRIED_PACE: Time = SECOND / 2;
/// Batches that may wait for their answers: on the slowest disk they still have them within the bound for healing.
const ON_THEIR_WAY_MAX: usize = 100;
/// Chains of this kind of producer are told apart by this bit.
const LIBRARY_CHAIN: u64 = 1 << 62;

/// A client of the library.
pub(super) struct LibraryClient {
    number: ClientNo,
    rng: Rng,
    /// The addresses that it is configured with.
    seeds: Vec<String>,
    core: Option<Core>,
    /// The transports that count, each from when it was asked for.
    transports: BTreeMap<LinkId, Transport>,
    wishes: Vec<(Line, Wish)>,
    /// The process that was heard last.
    life: Life,
    topic: Option<Topic>,
    producer: Option<ProducerKey>,
    reader: Option<ReaderKey>,
    /// What it reads, by partition.
    readings: BTreeMap<u32, Reading>,
    /// Partitions that the reader said to be lost and not yet to be back.
    lost: BTreeSet<u32>,
    /// Partitions that it has not read up to what is known to be there, once no new work is wanted.
    behind: Vec<PartitionId>,
    /// Records on their way, by the batch that the library put them into.
    on_their_way: BTreeMap<BatchId, (PartitionId, Vec<Underway>)>,
    act_at: Time,
    pace: Time,
    /// How long its records may wait for their answers.
    timeout: Duration,
}

/// A connection, as the library asked for it.
#[derive(Default)]
struct Transport {
    /// The process on the other side, once it is open.
    life: Option<Life>,
    /// What came of a frame that is not whole yet.
    incoming: BytesMut,
}

/// A partition that is read.
#[derive(Clone, Copy)]
struct Reading {
    reader: ReaderNo,
    /// Where it goes on.
    next: u64,
}

/// A record on its way.
#[derive(Clone, Copy, Debug)]
struct Underway {
    /// Its place in the library's batch.
    index: u32,
    /// Its number; it is a batch of one to whoever judges.
    batch: BatchNo,
    chain: u64,
}

impl LibraryClient {
    /// One that begins to look for brokers at these addresses.
    pub(super) fn new(number: ClientNo, seeds: Vec<String>, mut rng: Rng) -> Self {
        let pace = rng.magnitude(800 * MS..=10 * SECOND);
        Self {
            number,
            rng,
            seeds,
            core: None,
            transports: BTreeMap::new(),
            wishes: Vec::new(),
            life: Life::default(),
            topic: None,
            producer: None,
            reader: None,
            readings: BTreeMap::new(),
            lost: BTreeSet::new(),
            behind: Vec::new(),
            on_their_way: BTreeMap::new(),
            act_at: 0,
            pace,
            timeout: TIMEOUT,
        }
    }

    /// One that always has something to send, and gives its records no more time than the library does by itself.
    pub(super) fn hurried(self) -> Self {
        Self { pace: HURRIED_PACE, timeout: ProducerConfig::default().timeout, ..self }
    }

    fn saw(&self, environment: &mut Environment<'_>, what: What) {
        environment.events.push(Event { at: environment.now, client: self.number, life: self.life, what });
    }

    fn unexpected(&self, environment: &mut Environment<'_>, text: String) {
        self.saw(environment, What::Unexpected(text));
    }

    /// Opens the library's client, its producer and its reader, once there is a topic for them.
    fn begin(&mut self, environment: &Environment<'_>) -> Result<(), ClientError> {
        // Where a partition has few replicas, a restart of a node may take it away for longer than one who is in a hurry waits.
        let (board, waits) = (&*environment.board, self.timeout == TIMEOUT);
        let fit = board.topics.iter().filter(|topic| {
            let keeps_all = topic.facts.interval.is_none() && !topic.facts.trims && !topic.append_time;
            keeps_all && (waits || board.replicas_of(&topic.name) == 0)
        });
        let fit: Vec<_> = fit.collect();
        if fit.is_empty() {
            return Ok(());
        }
        let chosen = *self.rng.pick(&fit);
        let topic = Topic {
            name: chosen.name.clone(),
            id: chosen.id,
            cluster: Bytes::new(),
            partitions: chosen.facts.partitions,
            partitioning_version: chosen.partitioning_version,
            max_batch_bytes: chosen.max_batch_bytes,
            fences: chosen.fences.clone(),
        };
        let now = clock(environment);
        let credentials = Some(Credentials::ApiKey(super::admin_key().reveal().into()));
        let config = ClientConfig { credentials, ..ClientConfig::with_seeds(&self.seeds)? };
        let core = self.core.insert(Core::new(&config, now, self.rng.draw())?);
        let config = ProducerConfig {
            linger: Duration::from_millis(self.rng.magnitude(0..=50)),
            batch_records: self.rng.magnitude(1..=100) as usize,
            compression: *self.rng.pick(&Codec::ALL),
            in_flight: self.rng.within(1..=5) as usize,
            timeout: self.timeout,
            ..ProducerConfig::default()
        };
        self.producer = Some(core.open_producer(now, topic.clone(), config)?);
        let config = ReaderConfig {
            from: Start::Earliest,
            credit_bytes: self.rng.magnitude(1..=1 << 20),
            ..ReaderConfig::default()
        };
        self.reader = Some(core.open_reader(now, topic.clone(), &config, TIMEOUT)?);
        core.handle(now, Input::Tick);
        self.topic = Some(topic);
        Ok(())
    }

    fn act(&mut self, environment: &mut Environment<'_>) {
        self.act_at = environment.now + self.rng.magnitude(self.pace / 50..=2 * self.pace);
        if self.core.is_none() {
            if let Err(error) = self.begin(environment) {
                self.unexpected(environment, format!("the library does not open: {error}"));
            }
        } else if environment.phase == Phase::Stir && self.on_their_way.len() < ON_THEIR_WAY_MAX {
            for _ in 0..self.rng.magnitude(1..=20) {
                self.send_record(environment);
            }
        }
    }

    fn send_record(&mut self, environment: &mut Environment<'_>) {
        let (Some(core), Some(producer), Some(topic)) = (&mut self.core, self.producer, &self.topic) else { return };
        let (batch, record) =
            payload::make_single(environment.board, self.rng.magnitude(1..=500) as usize, environment.wall_ms);
        // What has a key goes where that belongs.
        let is_directed = record.key.is_none() && self.rng.coin();
        let partition = is_directed.then(|| self.rng.below(topic.partitions.into()) as u32);
        environment.board.operations += 1;
        match core.send(clock(environment), producer, partition, &record) {
            Ok(ticket) => {
                let partition = PartitionId { topic: topic.id, partition: ticket.partition };
                let chain = record.key.map_or(0, |key| KEYED_CHAIN | (fingerprint(&key) & 0xffff) << 32);
                let chain = u64::from(self.number) | LIBRARY_CHAIN | chain;
                let records = &mut self.on_their_way.entry(ticket.batch).or_insert((partition, Vec::new())).1;
                records.push(Underway { index: ticket.index, batch, chain });
                self.saw(environment, What::Sent { batch, partition, chain, version: 0 });
            }
            Err(ClientError::BufferFull { .. }) => {}
            Err(error) => self.unexpected(environment, format!("the library does not take a record: {error}")),
        }
    }

    /// Carries the core's outputs out.
    fn carry_out(&mut self, environment: &mut Environment<'_>) {
        while let Some(output) = self.core.as_mut().and_then(Core::next_output) {
            match output {
                Output::Dial { link, address } => {
                    self.transports.insert(link, Transport::default());
                    self.wishes.push((link.0, Wish::Connect(node_at(&address.to_string()))));
                }
                Output::Send { link, frame } => {
                    let bytes = frame.to_bytes();
                    let input = Input::Written { link, bytes: bytes.len() };
                    self.wishes.push((link.0, Wish::Send(bytes)));
                    self.tell_core(environment, input);
                }
                Output::Close { link } => {
                    self.transports.remove(&link);
                    self.wishes.push((link.0, Wish::Close));
                }
                Output::BatchDone { batch, result } => self.batch_done(environment, batch, result),
                Output::BatchMoved { batch, to } => self.batch_moved(environment, batch, &to),
                Output::ReaderOpened { result, .. } => self.reader_opened(environment, result),
                Output::ReaderReady { .. } => self.take(environment),
                Output::Connected(_)
                | Output::SessionOpened(_)
                | Output::CallDone { .. }
                | Output::BatchSent { .. }
                | Output::BufferFreed { .. }
                | Output::Flushed { .. }
                | Output::Subscription { .. } => {}
            }
        }
    }

    fn tell_core(&mut self, environment: &Environment<'_>, input: Input) {
        if let Some(core) = &mut self.core {
            core.handle(clock(environment), input);
        }
    }

    fn batch_done(&mut self, environment: &mut Environment<'_>, batch: BatchId, result: Result<Receipt, ClientError>) {
        let Some((partition, records)) = self.on_their_way.remove(&batch) else { return };
        let offset = match result {
            Ok(Receipt { offset: Some(offset), .. }) => offset.0,
            // The broker could not tell whether a resent batch was a duplicate.
            Err(ClientError::OutcomeUnknown { last })
                if environment.board.evicts_producers && last.contains("producer_unknown") =>
            {
                return;
            }
            other => {
                return self
                    .unexpected(environment, format!("records {records:?} of partition {partition} end as {other:?}"));
            }
        };
        for Underway { index, batch, .. } in records {
            let placed = Placed { offset: offset + u64::from(index), records: 1, batch };
            environment.board.placed(partition, placed, self.life);
            self.saw(environment, What::Acknowledged { placed, partition, duplicate: false });
        }
    }

    /// The topic grew: the records were sent anew, and are answered elsewhere.
    fn batch_moved(&mut self, environment: &mut Environment<'_>, batch: BatchId, to: &[Ticket]) {
        let Some((PartitionId { topic, .. }, records)) = self.on_their_way.remove(&batch) else { return };
        for Underway { index, batch, chain } in records {
            let Ticket { partition, batch: moved, index } = to[index as usize];
            let partition = PartitionId { topic, partition };
            self.on_their_way.entry(moved).or_insert((partition, Vec::new())).1.push(Underway { index, batch, chain });
            self.saw(environment, What::Sent { batch, partition, chain, version: 0 });
        }
    }

    fn reader_opened(&mut self, environment: &mut Environment<'_>, result: Result<(), ClientError>) {
        let (Some(core), Some(reader), Some(topic)) = (&self.core, self.reader, &self.topic) else { return };
        if let Err(error) = result {
            return self.unexpected(environment, format!("the library's reader does not open: {error}"));
        }
        let topic = topic.id;
        for (partition, next) in core.start_positions(reader) {
            self.begin_reading(environment, PartitionId { topic, partition }, next.0);
        }
        self.take(environment);
    }

    /// The first that is heard of a partition: when the reader opens, or when the topic was given it later.
    fn begin_reading(&mut self, environment: &mut Environment<'_>, partition: PartitionId, next: u64) -> Reading {
        if let Some(reading) = self.readings.get(&partition.partition) {
            return *reading;
        }
        let (reader, start) = (environment.board.new_reader(), history::Start::Offset(next));
        let reading = Reading { reader, next };
        self.readings.insert(partition.partition, reading);
        self.saw(environment, What::Opened { reader, partition, start, next, earliest: 0, high_watermark: next });
        reading
    }

    fn take(&mut self, environment: &mut Environment<'_>) {
        let (Some(reader), Some(topic)) = (self.reader, self.topic.as_ref().map(|topic| topic.id)) else { return };
        while let Some(core) = &mut self.core {
            match core.take(clock(environment), reader) {
                Take::Item(item) => self.taken(environment, topic, item),
                Take::Empty | Take::Finished => return,
            }
        }
    }

    /// A partition is lost, then it is back, and in between nothing of it comes.
    fn taken(&mut self, environment: &mut Environment<'_>, topic: TopicId, item: Taken) {
        let partition = PartitionId { topic, partition: item.partition() };
        let was_lost = self.lost.remove(&partition.partition);
        match item {
            Taken::Chunk(chunk) if !was_lost => self.read(environment, partition, &chunk),
            Taken::Lost { .. } if !was_lost => {
                self.lost.insert(partition.partition);
            }
            Taken::Recovered { .. } if was_lost => {}
            Taken::EndOfPartition { .. } if !was_lost => {}
            Taken::Failed { error, .. } => {
                self.unexpected(environment, format!("the library reads partition {partition} no further: {error}"));
            }
            Taken::Chunk(_) | Taken::Lost { .. } | Taken::Recovered { .. } | Taken::EndOfPartition { .. } => {
                let text = format!("partition {partition} is lost or back out of turn (was lost: {was_lost})");
                self.unexpected(environment, text);
            }
        }
    }

    fn read(&mut self, environment: &mut Environment<'_>, partition: PartitionId, chunk: &Chunk) {
        let Reading { reader, .. } = self.begin_reading(environment, partition, chunk.from.0);
        match payload::read_batches(environment.board, &chunk.batch, chunk.from.0, false) {
            Ok(batches) => {
                let next = batches.last().map_or(0, Placed::end);
                self.readings.insert(partition.partition, Reading { reader, next });
                self.saw(environment, What::Read { reader, partition, batches, next, high_watermark: next });
            }
            Err(error) => self.unexpected(environment, format!("partition {partition}: {error}")),
        }
    }

    /// A reader of all partitions gets everything that is known to be there, also from partitions that were added.
    fn look_behind(&mut self, board: &Board) {
        let Some(topic) = self.topic.as_ref().map(|topic| topic.id) else { return };
        let next = |partition: u32| self.readings.get(&partition).map_or(0, |reading| reading.next);
        let is_behind = |partition: &PartitionId| {
            partition.topic == topic && next(partition.partition) < board.known_end(*partition)
        };
        self.behind = board.partitions().into_iter().filter(is_behind).collect();
    }

    fn received(&mut self, environment: &mut Environment<'_>, link: LinkId, bytes: &Bytes) {
        if let Some(transport) = self.transports.get_mut(&link) {
            transport.incoming.extend_from_slice(bytes);
            self.life = transport.life.unwrap_or(self.life);
        }
        while let Some(transport) = self.transports.get_mut(&link) {
            match Frame::decode(&mut transport.incoming, HARD_MAX_FRAME_BYTES) {
                Ok(Some(frame)) => self.tell_core(environment, Input::Received { link, frame }),
                Ok(None) => return,
                Err(error) => return self.unexpected(environment, error.to_string()),
            }
            self.carry_out(environment);
        }
    }
}

fn clock(environment: &Environment<'_>) -> Now {
    Now { mono: MonoTime(environment.now), wall: WallMs(environment.wall_ms) }
}

impl Actor for LibraryClient {
    fn handle(&mut self, input: ClientInput, environment: &mut Environment<'_>) {
        match input {
            ClientInput::Hurry => {}
            ClientInput::Wake => {
                if self.act_at <= environment.now {
                    self.act(environment);
                }
                self.tell_core(environment, Input::Tick);
            }
            ClientInput::Connected { line, life, .. } => {
                let link = LinkId(line);
                self.life = life;
                if let Some(transport) = self.transports.get_mut(&link) {
                    transport.life = Some(life);
                }
                self.tell_core(environment, Input::Connected { link });
            }
            ClientInput::Received { line, bytes } => self.received(environment, LinkId(line), &bytes),
            ClientInput::Lost { line } => {
                let (link, reason) = (LinkId(line), "the connection is gone".to_owned());
                let was_open = self.transports.remove(&link).is_some_and(|transport| transport.life.is_some());
                let input =
                    if was_open { Input::Disconnected { link, reason } } else { Input::DialFailed { link, reason } };
                self.tell_core(environment, input);
            }
        }
        self.carry_out(environment);
        if environment.phase == Phase::Settle {
            self.look_behind(environment.board);
        }
    }

    fn takes_wishes(&mut self, _now: Time) -> Vec<(Line, Wish)> {
        std::mem::take(&mut self.wishes)
    }

    fn next_wake(&self) -> Time {
        let core = self.core.as_ref().and_then(Core::next_deadline).map_or(Time::MAX, |deadline| deadline.0);
        core.min(self.act_at)
    }

    fn uses_library(&self) -> bool {
        true
    }

    fn waits_for(&self) -> Option<String> {
        let Self { number, on_their_way, lost, behind, .. } = self;
        let waits = !on_their_way.is_empty() || !lost.is_empty() || !behind.is_empty();
        waits.then(|| {
            format!("client {number} (library) waits for {on_their_way:?}, lost {lost:?}, has yet to read {behind:?}")
        })
    }
}
