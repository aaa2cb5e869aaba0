//! Publishes to the queue, one batch at a time. Some messages have a key, a delay or a time to live.
//! Half of them have a deduplication id, and may be repeated in the next batches.

use std::ops::Range;

use bytes::Bytes;
use lockgate_wire::batch::{BatchBuilder, Codec, Record, RecordHeader};
use lockgate_wire::dedup::Repeats;
use lockgate_wire::queue::header;
use lockgate_wire::{Error, Frame, proto};

use super::{Queue, body, record_event};
use crate::history::{Job, MessageNo, WorkEvent};
use crate::oracle::client::{Io, Phase};
use crate::oracle::{Board, Role};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time, WALL_START_MS};

/// Divisible by every partition count of the queue.
const KEYS: u32 = 18;

pub(super) struct Producer {
    pace: Time,
    /// Kept until a publish succeeds, so that the client follows the redirects to one leader.
    partition: u32,
    in_flight: Option<Range<MessageNo>>,
    /// The repeats that precede the new messages of the batch in flight.
    repeated: Vec<MessageNo>,
    /// The last batch's messages with an id, each with its partition and partitioning version.
    repeatable: Vec<(MessageNo, (u32, u32), Record)>,
}

impl Producer {
    pub(super) fn new(rng: &mut Rng) -> Self {
        Self {
            pace: rng.magnitude(SECOND / 2..=2 * SECOND),
            partition: 0,
            in_flight: None,
            repeated: Vec::new(),
            repeatable: Vec::new(),
        }
    }

    fn record(&self, io: &mut Io<'_>, queue: Queue) -> Record {
        let message = io.board.groups.messages;
        io.board.groups.messages += 1;
        let key = self.partition + queue.partitions * io.rng.below((KEYS / queue.partitions).into()) as u32;
        let key = io.rng.per_mille(850).then_some(key);
        let [delay_ms, ttl_ms] = [150, 80].map(|chance| io.rng.per_mille(chance).then(|| io.rng.within(1..=4_000)));
        let (delay, expires) = (delay_ms.unwrap_or(0) * MS, ttl_ms.is_some());
        let is_absolute = io.board.has_absolute_times && message.is_multiple_of(2);
        let job = Job { partition: self.partition, version: queue.version, key, delay, is_absolute, expires };
        let not_before = (header::NOT_BEFORE, delay_ms.map(|ms| WALL_START_MS as u64 + io.now / MS + ms));
        let delayed = if is_absolute { not_before } else { (header::DELAY, delay_ms) };
        record_event(io, WorkEvent::Sent { message, job });
        let header = |(name, ms): (&'static str, Option<u64>)| {
            ms.map(|ms| RecordHeader { name: name.into(), value: Some(ms.to_string().into()) })
        };
        Record {
            key: key.map(|key| key.to_string().into()),
            value: Some(Bytes::copy_from_slice(&message.to_be_bytes())),
            headers: [delayed, (header::TTL, ttl_ms)].into_iter().filter_map(header).collect(),
            timestamp_ms: io.wall_ms,
        }
    }

    fn finish(&mut self, io: &mut Io<'_>) -> Option<Range<MessageNo>> {
        self.in_flight.take().inspect(|_| io.board.groups.publishes_in_flight -= 1)
    }
}

impl Role for Producer {
    fn may_connect(&self, board: &Board) -> bool {
        board.groups.queue.is_some()
    }

    fn act(&mut self, io: &mut Io<'_>) {
        io.act_within(self.pace / 20..=self.pace);
        io.board.groups.has_settled |= io.phase == Phase::Settle;
        let Some(queue) = io.board.groups.queue.filter(|_| self.in_flight.is_none() && io.phase == Phase::Chaos) else {
            return;
        };
        let codec = if io.rng.per_mille(800) { Codec::None } else { *io.rng.pick(&Codec::ALL) };
        let (mut batch, first) = (BatchBuilder::new(codec), io.board.groups.messages);
        let place = (self.partition, queue.version);
        self.repeatable.retain(|(_, at, _)| *at == place && io.rng.per_mille(700));
        self.repeated = self.repeatable.iter().map(|(message, ..)| *message).collect();
        self.repeatable.iter().for_each(|(_, _, record)| batch.push(record).expect("the batch is small"));
        // Only a new message restarts the audit.
        let has_new = batch.is_empty() || io.board.groups.has_settled || io.rng.per_mille(800);
        for _ in 0..if has_new { io.rng.magnitude(1..=6) } else { 0 } {
            let (message, mut record) = (io.board.groups.messages, self.record(io, queue));
            if io.rng.coin() {
                record.headers.push(RecordHeader { name: header::DEDUP_ID.into(), value: record.value.clone() });
                self.repeatable.push((message, place, record.clone()));
            }
            batch.push(&record).expect("the batch is small");
        }
        let (topic_id, partitioning_version) = (queue.topic_id, queue.version);
        let request =
            proto::Publish { topic_id, partition: self.partition, partitioning_version, ..Default::default() };
        io.request_with(&request, vec![batch.build(None)]);
        io.board.groups.publishes_in_flight += 1;
        self.in_flight = Some(first..io.board.groups.messages);
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        let Some((messages, published)) = self.finish(io).zip(body::<proto::PublishOk>(io, &response)) else { return };
        let repeats = Repeats::decode(&response.map(|frame| frame.payload).unwrap_or_default());
        let mut offsets = (0..).map(|index| repeats.locate(published.base_offset, index).0);
        for (message, offset) in self.repeated.iter().zip(&mut offsets) {
            record_event(io, WorkEvent::Repeated(*message, offset));
        }
        for (message, offset) in messages.zip(offsets) {
            record_event(io, WorkEvent::Acknowledged { message, offset, term: published.leader_epoch.into() });
        }
        if let Some(queue) = io.board.groups.queue.filter(|_| io.rng.per_mille(300)) {
            self.partition = io.rng.below(queue.partitions.into()) as u32;
        }
    }

    fn on_disconnect(&mut self, io: &mut Io<'_>) {
        self.finish(io);
    }

    fn pending_work(&self) -> Option<String> {
        self.in_flight.as_ref().map(|messages| format!("the publish of messages {messages:?}"))
    }
}
