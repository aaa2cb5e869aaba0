//! An oracle around the client library's core, so that the invariants check the real producer and reader. It uses only
//! topics that neither power loss nor retention can truncate, so no operation may fail permanently. In a cluster it
//! connects to every node that it needs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use lockgate_client::core::{BatchId, Chunk, Core, Input, Output, ProducerKey, ReaderKey, Take, Taken, Ticket, Topic};
use lockgate_client::{ClientConfig, ClientError, Credentials, ProducerConfig, ReaderConfig, Receipt, Start};
use lockgate_wire::batch::Codec;
use lockgate_wire::{PartitionId, TopicId};

use super::client::{Actor, ClientInput, ConnectionCommand, ConnectionHandle, Environment, Phase};
use super::driver::{Driver, clock};
use super::{Board, payload};
use crate::history::{self, BatchNo, ClientNo, Event, KEYED_CHAIN, Observation, PlacedBatch, ReaderNo};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};
use crate::trace::fingerprint;

/// Longer than any run takes to heal, so that every request gets a response.
const TIMEOUT: Duration = Duration::from_secs(600);
/// The send interval of a continuously busy client.
const BUSY_PACE: Time = SECOND / 2;
/// The maximum number of batches in flight. Even the slowest disk acknowledges this many within the healing time limit.
const IN_FLIGHT_MAX: usize = 100;
/// Marks the chains of library producers.
const LIBRARY_CHAIN: u64 = 1 << 62;

/// A client that uses the library.
pub(super) struct LibraryClient {
    number: ClientNo,
    rng: Rng,
    /// Its seed addresses.
    seeds: Vec<String>,
    core: Option<Core>,
    driver: Driver,
    topic: Option<Topic>,
    producer: Option<ProducerKey>,
    reader: Option<ReaderKey>,
    /// The read state of each partition.
    readings: BTreeMap<u32, Reading>,
    /// Partitions that the reader has reported as lost, and not yet as recovered.
    lost: BTreeSet<u32>,
    /// Partitions that it has not read up to their known end, during settling.
    behind: Vec<PartitionId>,
    /// Records in flight, by the library's batch.
    in_flight: BTreeMap<BatchId, (PartitionId, Vec<InFlightRecord>)>,
    act_at: Time,
    pace: Time,
    /// The producer's delivery timeout.
    timeout: Duration,
}

/// The read state of a partition.
#[derive(Clone, Copy)]
struct Reading {
    reader: ReaderNo,
    /// The next offset to read.
    next: u64,
}

/// A record in flight.
#[derive(Clone, Copy, Debug)]
struct InFlightRecord {
    /// Its index in the library's batch.
    index: u32,
    /// Its number. The invariants treat it as a batch of one record.
    batch: BatchNo,
    chain: u64,
}

impl LibraryClient {
    /// A client with these seed addresses.
    pub(super) fn new(number: ClientNo, seeds: Vec<String>, mut rng: Rng) -> Self {
        let pace = rng.magnitude(800 * MS..=10 * SECOND);
        Self {
            number,
            rng,
            seeds,
            core: None,
            driver: Driver::default(),
            topic: None,
            producer: None,
            reader: None,
            readings: BTreeMap::new(),
            lost: BTreeSet::new(),
            behind: Vec::new(),
            in_flight: BTreeMap::new(),
            act_at: 0,
            pace,
            timeout: TIMEOUT,
        }
    }

    /// Makes the client continuously busy, with the library's default delivery timeout.
    pub(super) fn busy(self) -> Self {
        Self { pace: BUSY_PACE, timeout: ProducerConfig::default().timeout, ..self }
    }

    fn record(&self, environment: &mut Environment<'_>, observation: Observation) {
        environment.events.push(Event {
            at: environment.now,
            client: self.number,
            incarnation: self.driver.incarnation,
            observation,
        });
    }

    fn unexpected(&self, environment: &mut Environment<'_>, text: String) {
        self.record(environment, Observation::Unexpected(text));
    }

    /// Opens the library's client, producer and reader, once a suitable topic exists.
    fn begin(&mut self, environment: &Environment<'_>) -> Result<(), ClientError> {
        // With few replicas, a node restart may make a partition unavailable for longer than the default timeout.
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
        let seed = self.rng.draw();
        let core = self.core.insert(Core::new(&config, now, seed)?);
        core.set_zone(&super::zone(seed))?;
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
                self.unexpected(environment, format!("the library failed to open: {error}"));
            }
        } else if environment.phase == Phase::Chaos && self.in_flight.len() < IN_FLIGHT_MAX {
            for _ in 0..self.rng.magnitude(1..=20) {
                self.send_record(environment);
            }
        }
    }

    fn send_record(&mut self, environment: &mut Environment<'_>) {
        let (Some(core), Some(producer), Some(topic)) = (&mut self.core, self.producer, &self.topic) else { return };
        let (batch, record) =
            payload::make_single(environment.board, self.rng.magnitude(1..=500) as usize, environment.wall_ms);
        // A keyed record goes to its key's partition.
        let is_directed = record.key.is_none() && self.rng.coin();
        let partition = is_directed.then(|| self.rng.below(topic.partitions.into()) as u32);
        environment.board.operations += 1;
        match core.send(clock(environment), producer, partition, &record) {
            Ok(ticket) => {
                let partition = PartitionId { topic: topic.id, partition: ticket.partition };
                let chain = record.key.map_or(0, |key| KEYED_CHAIN | (fingerprint(&key) & 0xffff) << 32);
                let chain = u64::from(self.number) | LIBRARY_CHAIN | chain;
                let records = &mut self.in_flight.entry(ticket.batch).or_insert((partition, Vec::new())).1;
                records.push(InFlightRecord { index: ticket.index, batch, chain });
                self.record(environment, Observation::Sent { batch, partition, chain, version: 0 });
            }
            Err(ClientError::BufferFull { .. }) => {}
            Err(error) => self.unexpected(environment, format!("the library rejected a record: {error}")),
        }
    }

    /// Executes the core's outputs.
    fn execute_outputs(&mut self, environment: &mut Environment<'_>) {
        while let Some(output) = self.core.as_mut().and_then(|core| self.driver.next_output(core, clock(environment))) {
            match output {
                Output::BatchDone { batch, result } => self.batch_done(environment, batch, result),
                Output::BatchMoved { batch, to } => self.batch_moved(environment, batch, &to),
                Output::ReaderOpened { result, .. } => self.reader_opened(environment, result),
                Output::ReaderReady { .. } => self.take(environment),
                _ => {}
            }
        }
    }

    fn batch_done(&mut self, environment: &mut Environment<'_>, batch: BatchId, result: Result<Receipt, ClientError>) {
        let Some((partition, records)) = self.in_flight.remove(&batch) else { return };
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
        for InFlightRecord { index, batch, .. } in records {
            let placed = PlacedBatch { offset: offset + u64::from(index), records: 1, batch };
            environment.board.placed(partition, placed, self.driver.incarnation);
            self.record(environment, Observation::Acknowledged { placed, partition, duplicate: false });
        }
    }

    /// The topic was expanded, and the records were resent in other batches.
    fn batch_moved(&mut self, environment: &mut Environment<'_>, batch: BatchId, to: &[Ticket]) {
        let Some((PartitionId { topic, .. }, records)) = self.in_flight.remove(&batch) else { return };
        for InFlightRecord { index, batch, chain } in records {
            let Ticket { partition, batch: moved, index } = to[index as usize];
            let partition = PartitionId { topic, partition };
            self.in_flight.entry(moved).or_insert((partition, Vec::new())).1.push(InFlightRecord {
                index,
                batch,
                chain,
            });
            self.record(environment, Observation::Sent { batch, partition, chain, version: 0 });
        }
    }

    fn reader_opened(&mut self, environment: &mut Environment<'_>, result: Result<(), ClientError>) {
        let (Some(core), Some(reader), Some(topic)) = (&self.core, self.reader, &self.topic) else { return };
        if let Err(error) = result {
            return self.unexpected(environment, format!("the library's reader failed to open: {error}"));
        }
        let topic = topic.id;
        for (partition, next) in core.start_positions(reader) {
            self.begin_reading(environment, PartitionId { topic, partition }, next.0);
        }
        self.take(environment);
    }

    /// Registers a partition on first sight: when the reader opens, or after an expansion.
    fn begin_reading(&mut self, environment: &mut Environment<'_>, partition: PartitionId, next: u64) -> Reading {
        if let Some(reading) = self.readings.get(&partition.partition) {
            return *reading;
        }
        let (reader, start) = (environment.board.new_reader(), history::Start::Offset(next));
        let reading = Reading { reader, next };
        self.readings.insert(partition.partition, reading);
        self.record(
            environment,
            Observation::Opened { reader, partition, start, next, earliest: 0, high_watermark: next },
        );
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

    /// Checks that losses and recoveries of a partition alternate, with no data in between.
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
                self.unexpected(environment, format!("the library failed to read partition {partition}: {error}"));
            }
            Taken::Chunk(_) | Taken::Lost { .. } | Taken::Recovered { .. } | Taken::EndOfPartition { .. } => {
                let text = format!("partition {partition} was lost or recovered out of order (was lost: {was_lost})");
                self.unexpected(environment, text);
            }
        }
    }

    fn read(&mut self, environment: &mut Environment<'_>, partition: PartitionId, chunk: &Chunk) {
        let Reading { reader, .. } = self.begin_reading(environment, partition, chunk.from.0);
        match payload::read_batches(environment.board, &chunk.batch, chunk.from.0, false) {
            Ok(batches) => {
                let next = batches.last().map_or(0, PlacedBatch::end);
                self.readings.insert(partition.partition, Reading { reader, next });
                self.record(environment, Observation::Read { reader, partition, batches, next, high_watermark: next });
            }
            Err(error) => self.unexpected(environment, format!("partition {partition}: {error}")),
        }
    }

    /// Finds the partitions that are not read up to their known end. A topic reader must also read added partitions.
    fn check_progress(&mut self, board: &Board) {
        let Some(topic) = self.topic.as_ref().map(|topic| topic.id) else { return };
        let next = |partition: u32| self.readings.get(&partition).map_or(0, |reading| reading.next);
        let is_behind = |partition: &PartitionId| {
            partition.topic == topic && next(partition.partition) < board.known_end(*partition)
        };
        self.behind = board.partitions().into_iter().filter(is_behind).collect();
    }
}

impl Actor for LibraryClient {
    fn handle(&mut self, input: ClientInput, environment: &mut Environment<'_>) {
        if matches!(input, ClientInput::Wake) && self.act_at <= environment.now {
            self.act(environment);
        }
        if let Some(core) = &mut self.core {
            self.driver.handle(core, clock(environment), input);
        }
        self.execute_outputs(environment);
        if environment.phase == Phase::Settle {
            self.check_progress(environment.board);
        }
    }

    fn take_commands(&mut self, _now: Time) -> Vec<(ConnectionHandle, ConnectionCommand)> {
        std::mem::take(&mut self.driver.commands)
    }

    fn next_wake(&self) -> Time {
        let core = self.core.as_ref().and_then(Core::next_deadline).map_or(Time::MAX, |deadline| deadline.0);
        core.min(self.act_at)
    }

    fn uses_library(&self) -> bool {
        true
    }

    fn pending_work(&self) -> Option<String> {
        let Self { number, in_flight, lost, behind, .. } = self;
        let waits = !in_flight.is_empty() || !lost.is_empty() || !behind.is_empty();
        waits.then(|| {
            format!("client {number} (library) waits for {in_flight:?}, lost {lost:?}, has yet to read {behind:?}")
        })
    }
}
