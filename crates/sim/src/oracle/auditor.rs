//! Reads everything back after healing: every topic, and every partition from its log start to its end.

use std::collections::VecDeque;

use lockgate_wire::{Error, ErrorKind, Frame, PartitionId, TopicId, proto};

use super::client::Io;
use super::payload::read_batches;
use super::topic_creator::{is_transient, record_description};
use super::{Board, Role};
use crate::history::{Observation, PlacedBatch};
use crate::time::{MS, Time};

const READ_BYTES: u32 = 256 << 10;

enum Task {
    Describe(String),
    Read { partition: PartitionId, next: Option<u64>, batches: Vec<PlacedBatch> },
}

pub(super) struct Auditor {
    tasks: VecDeque<Task>,
    in_flight: Option<Time>,
}

impl Auditor {
    pub(super) fn new(board: &Board) -> Self {
        // The responses list the partitions, because an expansion may have been applied without a response.
        let describe = board.topics.iter().map(|topic| Task::Describe(topic.name.clone()));
        Self { tasks: describe.collect(), in_flight: None }
    }

    /// Audits only one partition.
    pub(super) fn of(partition: PartitionId) -> Self {
        Self { tasks: VecDeque::from([Task::Read { partition, next: None, batches: Vec::new() }]), in_flight: None }
    }

    fn send_request(&mut self, io: &mut Io<'_>) {
        match self.tasks.front() {
            None => return,
            Some(Task::Describe(name)) => io.request(&proto::DescribeTopic { name: name.clone() }),
            Some(Task::Read { partition, next: None, .. }) => io.request(&proto::ListOffsets {
                topic_id: partition.topic.0,
                partition: partition.partition,
                timestamp_ms: None,
                ..Default::default()
            }),
            Some(Task::Read { partition, next: Some(offset), .. }) => io.request(&proto::Fetch {
                topic_id: partition.topic.0,
                partition: partition.partition,
                offset: *offset,
                max_bytes: READ_BYTES,
                max_wait_ms: 0,
                ..Default::default()
            }),
        };
        self.in_flight = Some(io.now);
    }

    /// Whether retention deleted the records being read. If so, the read restarts from the new log start.
    fn was_overtaken(&mut self, io: &Io<'_>, error: &Error) -> bool {
        let Some(Task::Read { partition, next, batches }) = self.tasks.front_mut() else { return false };
        let trims = io.board.topic(partition.topic).is_some_and(|topic| topic.facts.trims);
        let is_gone = next.is_some_and(|next| error.details.earliest_offset.is_some_and(|earliest| next < earliest));
        if !trims || error.kind != ErrorKind::OffsetOutOfRange || !is_gone {
            return false;
        }
        (*next, *batches) = (None, Vec::new());
        true
    }

    /// Handles a response for the first task. Returns whether the task is complete.
    fn take(&mut self, io: &mut Io<'_>, sent_at: Time, frame: &Frame) -> Result<bool, String> {
        let text = |error: Error| error.to_string();
        match self.tasks.front_mut() {
            None => Ok(false),
            Some(Task::Describe(_)) => {
                let response: proto::DescribeTopicOk = frame.message().map_err(text)?;
                record_description(io, sent_at, &response);
                let errors = response.partitions.iter().filter_map(|partition| partition.error.clone());
                let (transient, lasting): (Vec<_>, Vec<_>) =
                    errors.map(Error::from_proto).partition(|error| error.kind == ErrorKind::Recovering);
                if let Some(error) = lasting.first() {
                    return Err(format!("a partition does not serve: {error}"));
                }
                // A new partition may still be starting.
                if !transient.is_empty() {
                    return Ok(false);
                }
                let topic = TopicId(response.topic_id);
                self.tasks.extend(response.partitions.iter().map(|described| {
                    let partition = PartitionId { topic, partition: described.partition };
                    Task::Read { partition, next: None, batches: Vec::new() }
                }));
                Ok(true)
            }
            Some(Task::Read { partition, next: next @ None, .. }) => {
                let response: proto::ListOffsetsOk = frame.message().map_err(text)?;
                let (earliest, high_watermark) = (response.earliest_offset, response.high_watermark);
                io.record(Observation::Bounds { partition: *partition, sent_at, earliest, high_watermark });
                *next = Some(response.earliest_offset);
                Ok(false)
            }
            Some(Task::Read { partition, next: Some(next), batches }) => {
                let response: proto::FetchOk = frame.message().map_err(text)?;
                let append_time = io.board.topic(partition.topic).is_some_and(|topic| topic.append_time);
                let read = read_batches(io.board, &frame.payload, *next, append_time)?;
                for placed in read {
                    if placed.offset > *next || placed.end() <= *next {
                        return Err(format!("partition {partition}: {placed:?} where offset {next} was due"));
                    }
                    *next = placed.end();
                    batches.push(placed);
                }
                if *next != response.next_offset {
                    return Err(format!(
                        "partition {partition}: the next offset is {}, read up to {next}",
                        response.next_offset
                    ));
                }
                if *next < response.high_watermark {
                    return Ok(false);
                }
                let (earliest, high_watermark, batches) =
                    (response.earliest_offset, response.high_watermark, std::mem::take(batches));
                io.record(Observation::Audited { partition: *partition, earliest, high_watermark, batches });
                Ok(true)
            }
        }
    }
}

impl Role for Auditor {
    fn act(&mut self, io: &mut Io<'_>) {
        if self.in_flight.is_none() {
            self.send_request(io);
        }
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        let Some(sent_at) = self.in_flight.take() else { return };
        match response {
            Ok(frame) => match self.take(io, sent_at, &frame) {
                Ok(is_done) => {
                    if is_done {
                        self.tasks.pop_front();
                    }
                    self.send_request(io);
                }
                Err(text) => io.unexpected(format!("the audit: {text}")),
            },
            Err(error) if is_transient(&error) => io.act_in(100 * MS),
            Err(error) if self.was_overtaken(io, &error) => self.send_request(io),
            Err(error) => io.unexpected(format!("the audit was refused: {error}")),
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.in_flight = None;
    }

    fn pending_work(&self) -> Option<String> {
        (!self.tasks.is_empty())
            .then(|| format!("{} tasks, last request sent at {:?}", self.tasks.len(), self.in_flight))
    }
}
