//! Restores a topic under a new name, as `lockgate backup restore --topic --as` does, and then reads the copy back.

use lockgate_wire::{Error, ErrorKind, Frame, PartitionId, proto};

use super::client::{Io, Phase};
use super::payload::read_batches;
use super::topic_creator::is_transient;
use super::{Role, TopicInfo};
use crate::history::{BackupEvent, BackupLog, Observation, PlacedBatch};
use crate::time::{MS, Time};

/// The copy's name.
const NAME: &str = "restored";
/// The pause before a poll or a retry.
const PAUSE: Time = 200 * MS;
const READ_BYTES: u32 = 256 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// Starts or polls the job, until a status shows the restore.
    Start {
        is_poll: bool,
    },
    /// Tries to take the copy's name, as a returning client would.
    Compete,
    /// Polls the status until the restore is done.
    Await,
    Describe,
    /// Asks for a partition's log start.
    Locate {
        partition: u32,
    },
    Read {
        partition: u32,
        start: u64,
        next: u64,
    },
    Done,
}

pub(super) struct Restorer {
    source: TopicInfo,
    step: Step,
    is_in_flight: bool,
    job: u64,
    point: String,
    /// The copy's id.
    topic_id: u64,
    partitions: u32,
    /// Of the partition that is being read.
    batches: Vec<PlacedBatch>,
    /// For the report of a restore that does not end.
    last_error: String,
}

impl Restorer {
    pub(super) fn new(source: TopicInfo) -> Self {
        Self {
            source,
            step: Step::Start { is_poll: false },
            is_in_flight: false,
            job: 1,
            point: String::new(),
            topic_id: 0,
            partitions: 0,
            batches: Vec::new(),
            last_error: String::new(),
        }
    }

    /// Returns the next step.
    fn advance(&mut self, io: &mut Io<'_>, frame: &Frame) -> Result<Step, String> {
        let text = |error: Error| error.to_string();
        match self.step {
            Step::Start { .. } | Step::Await => self.follow(frame.message().map_err(text)?),
            Step::Compete => Err("a client has taken the name".into()),
            Step::Describe => {
                let response: proto::DescribeTopicOk = frame.message().map_err(text)?;
                (self.topic_id, self.partitions) = (response.topic_id, response.partitions.len() as u32);
                Ok(Step::Locate { partition: 0 })
            }
            Step::Locate { partition } => {
                let response: proto::ListOffsetsOk = frame.message().map_err(text)?;
                self.batches.clear();
                Ok(Step::Read { partition, start: response.earliest_offset, next: response.earliest_offset })
            }
            Step::Read { partition, start, next } => {
                let response: proto::FetchOk = frame.message().map_err(text)?;
                self.batches.extend(read_batches(io.board, &frame.payload, next, self.source.append_time)?);
                if response.next_offset < response.high_watermark {
                    return Ok(Step::Read { partition, start, next: response.next_offset });
                }
                io.record(Observation::Backup(BackupEvent::Restored(BackupLog {
                    point: self.point.clone(),
                    partition: PartitionId { topic: self.source.id, partition },
                    offsets: start..response.high_watermark,
                    batches: std::mem::take(&mut self.batches),
                })));
                let partition = partition + 1;
                Ok(if partition < self.partitions { Step::Locate { partition } } else { Step::Done })
            }
            Step::Done => Ok(Step::Done),
        }
    }

    fn follow(&mut self, response: proto::BackupOk) -> Result<Step, String> {
        let Some(restore) = response.status.and_then(|status| status.restore) else {
            return Ok(if self.step == Step::Await { Step::Await } else { Step::Start { is_poll: true } });
        };
        if restore.has_failed {
            return Err(format!("{restore:?}"));
        }
        (self.point, self.last_error) = (restore.point, restore.error);
        Ok(match self.step {
            _ if restore.is_done => Step::Describe,
            Step::Start { .. } => Step::Compete,
            _ => Step::Await,
        })
    }

    /// Returns the step to retry.
    fn recover(&mut self, io: &Io<'_>, error: &Error) -> Result<Step, String> {
        self.last_error = error.to_string();
        // There may be no point with the topic yet, or the feature is not finalized.
        let is_early = matches!(error.kind, ErrorKind::InvalidRequest | ErrorKind::NotSupported);
        match self.step {
            Step::Compete => Ok(Step::Await),
            Step::Start { .. } if error.kind == ErrorKind::TopicExists => Ok(Step::Await),
            Step::Start { .. } if io.lacks_capacity(error) && io.phase == Phase::Settle => Ok(Step::Done),
            Step::Start { .. } if is_early || is_transient(error) || io.lacks_capacity(error) => {
                // The leader keeps a failed job's result.
                self.job += 1;
                Ok(Step::Start { is_poll: false })
            }
            Step::Read { partition, .. } if error.kind == ErrorKind::OffsetOutOfRange && self.source.facts.trims => {
                Ok(Step::Locate { partition })
            }
            step if is_transient(error) => Ok(step),
            _ => Err(error.to_string()),
        }
    }
}

impl Role for Restorer {
    fn act(&mut self, io: &mut Io<'_>) {
        if self.is_in_flight {
            return;
        }
        let topic_id = self.topic_id;
        match self.step {
            Step::Start { is_poll } => io.request(&proto::Backup {
                action: proto::BackupAction::Restore as i32,
                job: self.job,
                is_poll,
                topic: self.source.name.clone(),
                name: NAME.to_owned(),
                ..Default::default()
            }),
            Step::Compete => io.request(&proto::CreateTopic { name: NAME.to_owned(), ..Default::default() }),
            Step::Await => io.request(&proto::Backup::default()),
            Step::Describe => io.request(&proto::DescribeTopic { name: NAME.to_owned() }),
            Step::Locate { partition } => {
                io.request(&proto::ListOffsets { topic_id, partition, timestamp_ms: None, ..Default::default() })
            }
            Step::Read { partition, next: offset, .. } => io.request(&proto::Fetch {
                topic_id,
                partition,
                offset,
                max_bytes: READ_BYTES,
                max_wait_ms: 0,
                ..Default::default()
            }),
            Step::Done => return,
        };
        self.is_in_flight = true;
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        self.is_in_flight = false;
        let is_read = response.is_ok() && matches!(self.step, Step::Read { .. });
        let next = match response {
            Ok(frame) => self.advance(io, &frame),
            Err(error) => self.recover(io, &error),
        };
        match next {
            Ok(step) => self.step = step,
            Err(text) => return io.unexpected(format!("the restore, at {:?}: {text}", self.step)),
        }
        io.board.is_restore_pending = matches!(self.step, Step::Start { .. } | Step::Compete | Step::Await);
        match self.step {
            // Often enough to come between the start of the restore and its topic.
            Step::Start { is_poll: true } => io.act_in(PAUSE / 100),
            step if is_read || step == Step::Compete => self.act(io),
            _ => io.act_in(PAUSE),
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.is_in_flight = false;
    }

    fn pending_work(&self) -> Option<String> {
        (self.step != Step::Done).then(|| format!("a restore at {:?}, last error: {}", self.step, self.last_error))
    }
}
