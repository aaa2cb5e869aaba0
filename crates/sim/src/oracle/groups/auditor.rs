//! Once the producers have finished, waits until every work group has drained and then reads the dead letters.

use lockgate_wire::batch::Record;
use lockgate_wire::queue::header;
use lockgate_wire::{Error, Frame, proto};

use super::{Queue, body, messages, record_event};
use crate::history::{DeadLetter, MessageNo, WorkEvent, WorkGroup};
use crate::oracle::client::{Io, Phase};
use crate::oracle::{Board, Role};
use crate::time::{MS, SECOND};

#[derive(Default)]
pub(super) struct Auditor {
    /// The count of messages that this audit covers. A further publish restarts it.
    covers: MessageNo,
    /// The groups and partitions that have yet to drain.
    pending: Vec<(WorkGroup, u32)>,
    /// The last description of one of them.
    last: Option<proto::DescribeWorkOk>,
    dead_letters: Vec<DeadLetter>,
    next_offset: u64,
    is_in_flight: bool,
    is_done: bool,
}

fn dead_letter(message: MessageNo, record: &Record) -> Option<DeadLetter> {
    let text = |name: &str| {
        let value = record.headers.iter().find(|header| header.name == name)?.value.as_deref()?;
        std::str::from_utf8(value).ok()
    };
    let group = WorkGroup::ALL.into_iter().find(|group| text(header::DEAD_GROUP) == Some(group.name()))?;
    Some(DeadLetter { group, message, reason: text(header::DEAD_REASON)?.to_owned() })
}

impl Auditor {
    fn restart(&mut self, covers: MessageNo, queue: Queue) {
        let of_partition = |partition| WorkGroup::ALL.map(|group| (group, partition));
        *self = Self { covers, pending: (0..queue.partitions).flat_map(of_partition).collect(), ..Self::default() };
    }

    fn fetched(&mut self, io: &mut Io<'_>, frame: &Frame, fetched: &proto::FetchOk) {
        for (message, record) in messages(io, frame) {
            match dead_letter(message, &record) {
                Some(letter) => self.dead_letters.push(letter),
                None => io.unexpected(format!("a dead letter lacks its group or reason: {record:?}")),
            }
        }
        self.next_offset = fetched.next_offset;
        if fetched.next_offset == fetched.high_watermark && self.covers == io.board.groups.messages {
            (self.is_done, io.board.groups.audited) = (true, self.covers);
            record_event(io, WorkEvent::Drained(std::mem::take(&mut self.dead_letters)));
        }
        io.act_in(MS);
    }
}

impl Role for Auditor {
    fn may_connect(&self, board: &Board) -> bool {
        board.groups.queue.is_some()
    }

    fn act(&mut self, io: &mut Io<'_>) {
        io.act_in(SECOND / 4);
        let shared = &io.board.groups;
        let Some(queue) = shared.queue.filter(|_| !self.is_in_flight) else { return };
        if self.covers != shared.messages {
            self.restart(shared.messages, queue);
        }
        if io.phase == Phase::Chaos || shared.publishes_in_flight > 0 || shared.is_drained() {
            return;
        }
        self.is_in_flight = true;
        match self.pending.last() {
            Some(&(group, partition)) => io.request(&proto::DescribeWork {
                topic_id: queue.topic_id,
                partition,
                group: group.name().into(),
                ..Default::default()
            }),
            None => {
                let (topic_id, offset) = (queue.dead_letter_topic_id, self.next_offset);
                io.request(&proto::Fetch { topic_id, offset, ..Default::default() })
            }
        };
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        self.is_in_flight = false;
        if self.pending.is_empty() {
            if let (Some(fetched), Ok(frame)) = (body(io, &response), &response) {
                self.fetched(io, frame, &fetched);
            }
        } else if let Some(work) = body::<proto::DescribeWorkOk>(io, &response) {
            if work.first_unsettled == work.high_watermark {
                let unsettled = work.ready + work.delayed + work.leased + work.blocked + work.dead;
                if unsettled > 0 || work.dropped > 0 || work.acked + work.dead_lettered != work.high_watermark {
                    io.unexpected(format!("the counts of a drained group do not add up: {work:?}"));
                }
                self.pending.pop();
                io.act_in(MS);
            }
            self.last = Some(work);
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.is_in_flight = false;
    }

    fn pending_work(&self) -> Option<String> {
        let is_waiting = self.covers > 0 && !self.is_done;
        is_waiting.then(|| format!("the queue to drain: {:?} has {:?}", self.pending.last(), self.last))
    }
}
