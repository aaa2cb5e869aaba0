//! A native reader of the transactions' topic. It fetches from the partitions in turn, until it has read all of them to
//! their ends after the producers have stopped.

use std::rc::Rc;

use lockgate_wire::{Error, Frame, proto};

use super::{PARTITIONS, Progress, TOPIC, decode_batches};
use crate::history::{KafkaTransactionEvent, Observation, TransactionalRecord};
use crate::oracle::Role;
use crate::oracle::client::Io;
use crate::oracle::groups::body;
use crate::time::{MS, SECOND};

enum Request {
    Topology,
    /// `is_final`: the producers had stopped when it was sent.
    Fetch {
        is_final: bool,
    },
}

pub(super) struct NativeReader {
    progress: Rc<Progress>,
    topic: Option<u64>,
    in_flight: Option<Request>,
    partition: usize,
    positions: [u64; PARTITIONS],
    /// The partitions that it has read to their ends, which are the most recent ones.
    finished: usize,
    records: Vec<TransactionalRecord>,
}

impl NativeReader {
    pub(super) fn new(progress: Rc<Progress>) -> Self {
        let (topic, in_flight, partition, positions, finished, records) = Default::default();
        Self { progress, topic, in_flight, partition, positions, finished, records }
    }

    fn has_work(&self) -> bool {
        self.progress.has_started.get() && !self.progress.is_stuck.get() && self.finished < PARTITIONS
    }

    fn fetched(&mut self, io: &mut Io<'_>, frame: &Frame, response: &proto::FetchOk, is_final: bool) {
        let from = std::mem::replace(&mut self.positions[self.partition], response.next_offset);
        let fetched = decode_batches(frame.payload.clone(), self.partition as i32, from as i64);
        if fetched.has_markers {
            io.unexpected(format!("a native fetch from offset {from} has a transaction marker"));
        }
        for record in fetched.records {
            io.record(Observation::KafkaTransaction(KafkaTransactionEvent::Read(record)));
            self.records.push(record);
        }
        if is_final {
            if response.next_offset < response.high_watermark {
                return;
            }
            self.finished += 1;
        }
        self.partition = (self.partition + 1) % PARTITIONS;
        if self.finished == PARTITIONS {
            io.record(Observation::KafkaTransaction(KafkaTransactionEvent::Scanned(std::mem::take(&mut self.records))));
        }
    }
}

impl Role for NativeReader {
    fn act(&mut self, io: &mut Io<'_>) {
        io.act_within(100 * MS..=SECOND);
        if self.in_flight.is_some() || !self.has_work() {
            return;
        }
        self.in_flight = Some(match self.topic {
            Some(topic_id) => {
                let (partition, offset) = (self.partition as u32, self.positions[self.partition]);
                let max_wait_ms = if io.rng.coin() { 0 } else { 500 };
                io.request(&proto::Fetch { topic_id, partition, offset, max_wait_ms, ..Default::default() });
                Request::Fetch { is_final: self.progress.running_producers.get() == 0 }
            }
            None => {
                io.request(&proto::Topology { topics: vec![TOPIC.into()] });
                Request::Topology
            }
        });
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        match self.in_flight.take() {
            None => {}
            Some(Request::Topology) => {
                let mut topics = body::<proto::TopologyOk>(io, &response).into_iter().flat_map(|ok| ok.topics);
                self.topic = topics.find(|topic| topic.error.is_none()).map(|topic| topic.topic_id);
            }
            Some(Request::Fetch { is_final }) => {
                if let (Some(fetched), Ok(frame)) = (body::<proto::FetchOk>(io, &response), &response) {
                    self.fetched(io, frame, &fetched, is_final);
                }
            }
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.in_flight = None;
    }

    fn pending_work(&self) -> Option<String> {
        // Until then the Kafka clients keep the stage open, and their time limit applies.
        let is_due = self.has_work() && self.progress.running_producers.get() == 0;
        is_due.then(|| format!("the end of the transactions' topic, at {:?}", self.positions))
    }
}
