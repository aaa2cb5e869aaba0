//! A group without members that commits the end of a partition, and so is ahead of whatever a power loss takes.

use lockgate_wire::group::coordinator_of;
use lockgate_wire::name::TopicName;
use lockgate_wire::{Error, Frame, PartitionId, proto};

use super::body;
use crate::history::{GroupEvent, Observation};
use crate::oracle::client::{Io, Phase};
use crate::oracle::{Board, Role};
use crate::time::{MS, SECOND, Time};

const GROUP: &str = "default/default/tailer";
/// After a power loss it only looks this many times, so that the commit from before is still there.
const LOOKS: u32 = 40;

#[derive(Clone, Copy)]
enum Request {
    End,
    Commit,
    Describe { sent_at: Time },
}

#[derive(Default)]
pub(super) struct Tailer {
    in_flight: Option<Request>,
    looks_left: u32,
    power_losses: u32,
}

fn partition(io: &Io<'_>) -> PartitionId {
    let topics = &io.board.topics;
    let topic = topics.iter().find(|topic| topic.facts.interval.is_some()).unwrap_or(&topics[0]);
    PartitionId { topic: topic.id, partition: 0 }
}

fn coordinator(io: &Io<'_>) -> (u64, u32) {
    let name = TopicName::parse(GROUP).expect("the name is valid");
    (io.board.groups.coordinators.unwrap_or_default(), coordinator_of(&name))
}

impl Tailer {
    fn commit(&mut self, io: &mut Io<'_>, offset: u64) {
        let read = partition(io);
        io.record(Observation::Group(GroupEvent::EndCommitSent { partition: read }));
        let offsets = vec![proto::GroupOffset { topic_id: read.topic.0, offset, ..Default::default() }];
        let ((topic_id, partition), group) = (coordinator(io), GROUP.into());
        io.request(&proto::CommitOffsets { topic_id, partition, group, offsets, ..Default::default() });
        self.in_flight = Some(Request::Commit);
    }
}

impl Role for Tailer {
    fn may_connect(&self, board: &Board) -> bool {
        board.groups.coordinators.is_some() && !board.topics.is_empty()
    }

    fn act(&mut self, io: &mut Io<'_>) {
        if io.phase != Phase::Chaos {
            return io.act_in(SECOND);
        }
        io.act_within(5 * MS..=100 * MS);
        if self.in_flight.is_some() {
            return;
        }
        if std::mem::replace(&mut self.power_losses, io.incarnation().power_losses) != self.power_losses {
            self.looks_left = *io.rng.pick(&[1, LOOKS]);
        }
        if self.looks_left > 0 {
            self.looks_left -= 1;
            let (topic_id, partition) = coordinator(io);
            io.request(&proto::DescribeGroup { topic_id, partition, group: GROUP.into(), offsets_from: None });
            self.in_flight = Some(Request::Describe { sent_at: io.now });
        } else {
            io.request(&proto::ListOffsets { topic_id: partition(io).topic.0, ..Default::default() });
            self.in_flight = Some(Request::End);
        }
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        // Other oracles judge the errors. Here the group may not exist yet, or the topic may be gone.
        if response.is_err() {
            self.in_flight = None;
        }
        match self.in_flight.take() {
            Some(Request::End) => {
                body(io, &response)
                    .into_iter()
                    .for_each(|end: proto::ListOffsetsOk| self.commit(io, end.high_watermark));
            }
            Some(Request::Describe { sent_at }) => {
                for one in body(io, &response).into_iter().flat_map(|group: proto::DescribeGroupOk| group.offsets) {
                    io.record(Observation::Group(GroupEvent::EndSeen { offset: one.offset, sent_at }));
                }
            }
            Some(Request::Commit) | None => {}
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.in_flight = None;
    }

    fn pending_work(&self) -> Option<String> {
        None
    }
}
