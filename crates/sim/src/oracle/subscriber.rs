//! A reader by subscription: every start position, small and large credit, granted late; it comes back after every loss
//! where it stood, mostly with its session, and now and then with a lie about where that was.

use std::collections::BTreeMap;

use lockgate_wire::batch;
use lockgate_wire::op::Op;
use lockgate_wire::proto::start_position::At;
use lockgate_wire::proto::{ReconcileOutcome, ReconcilePolicy};
use lockgate_wire::{Error, ErrorKind, Frame, PartitionId, proto};

use super::Role;
use super::client::{Io, Phase};
use super::founder::passes;
use super::payload::{filter_of, read_batches};
use crate::history::{ReaderNo, Start, What};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

/// What subscriptions ask for in turn: most have no filter.
const LEAST_RECORDS: [Option<u32>; 8] = [None, None, Some(3), None, Some(8), None, None, Some(18)];

/// A subscription that the broker knows or is asked for.
struct Reading {
    partition: PartitionId,
    reader: ReaderNo,
    subscription: u64,
    /// With a filter: how many records a batch has at least that fits.
    least_records: Option<u32>,
    start: Start,
    /// Deliveries may come.
    opened: bool,
    /// The broker has said or shown that it knows the place.
    is_proven: bool,
    /// The session has it: it has to be there still when the session goes on.
    is_kept: bool,
    /// Then in which.
    session: Option<(u32, u64)>,
    next: u64,
    /// Bytes granted and not used; a batch is delivered whole, so the last one may go below.
    credit: i64,
    /// Bytes to be granted when the time has come.
    owed: u64,
    power: u32,
    /// The end of what was known to be there when the subscription was asked for.
    known_end: u64,
    /// Where it was at the last look that found more to be there, once no new work was wanted.
    looked_at: Option<u64>,
    /// Where it stood then, at the first look or since the one before: it must get further.
    behind_at: Option<u64>,
}

impl Reading {
    /// A subscription that nobody ended must go on as long as there is something to be read, which is known up to there.
    fn look_behind(&mut self, known_end: u64) {
        let may_go_on = self.opened && self.credit > 0 && self.next < known_end;
        if may_go_on && self.looked_at.replace(self.next).is_none_or(|before| before == self.next) {
            self.behind_at = Some(self.next);
        }
    }

    fn stands_still(&self) -> bool {
        self.behind_at == Some(self.next)
    }
}

#[derive(Debug)]
enum Asked {
    Subscribe { at: Time },
    Reconcile(ReconcilePolicy),
    Unsubscribe,
}

pub(super) struct Subscriber {
    reading: Option<Reading>,
    /// Where to go on: a partition and the offset, with the power losses known then.
    resume: Option<(PartitionId, u64, u32)>,
    /// What the connection that is gone was reading.
    held: Option<Reading>,
    asked: Option<(u64, Asked)>,
    next_subscription: u64,
    window: u64,
    pace: Time,
}

impl Subscriber {
    pub(super) fn new(rng: &mut Rng) -> Self {
        let window = rng.magnitude(512..=1 << 20);
        let pace = rng.magnitude(MS..=300 * MS);
        Self { reading: None, resume: None, held: None, asked: None, next_subscription: 1, window, pace }
    }

    fn subscribe(&mut self, io: &mut Io<'_>) {
        let life = io.life();
        let resume =
            self.resume.take().filter(|(partition, _, power)| !(io.board.is_weak(*partition) && *power != life.power));
        let steady: Vec<_> = io.board.steady_cursors.iter().map(|(name, at)| (name.clone(), *at)).collect();
        let (partition, start, cursor) = match resume {
            Some((partition, next, _)) => (partition, Start::Offset(next), String::new()),
            None if !steady.is_empty() && io.rng.per_mille(150) => {
                let (name, (partition, low)) = io.rng.pick(&steady).clone();
                (partition, Start::Cursor(low), name)
            }
            None => {
                let partition = io.pick();
                (partition, draw_start(io, partition), String::new())
            }
        };
        let subscription = self.next_subscription;
        self.next_subscription += 1;
        let least_records = LEAST_RECORDS[subscription as usize % LEAST_RECORDS.len()];
        let request = io.ask(&proto::Subscribe {
            subscription_id: subscription,
            topic_id: partition.topic.0,
            partition: partition.partition,
            start: Some(proto::StartPosition { at: Some(wire_start(start, &cursor)) }),
            credit_bytes: self.window,
            partitioning_version: 0,
            filter: patterns(least_records),
            work: None,
        });
        self.asked = Some((request, Asked::Subscribe { at: io.now }));
        let known_end = io.board.known_end(partition);
        let (reader, credit) = (io.board.new_reader(), self.window as i64);
        self.reading = Some(Reading {
            partition,
            reader,
            subscription,
            least_records,
            start,
            opened: false,
            is_proven: false,
            is_kept: false,
            session: io.session(),
            next: 0,
            credit,
            owed: 0,
            known_end,
            power: life.power,
            looked_at: None,
            behind_at: None,
        });
    }

    /// Tells the broker what the last connection was reading.
    fn reconcile(&mut self, io: &mut Io<'_>, mut reading: Reading) {
        let is_lost = io.board.is_weak(reading.partition) && reading.power != io.life().power;
        if is_lost || io.rng.per_mille(200) {
            self.resume = resume_of(&reading);
            return;
        }
        if io.rng.per_mille(50) {
            let known_end = io.board.known_end(reading.partition);
            let next = io.rng.below(known_end + 3);
            let (reader, start) = (io.board.new_reader(), Start::Offset(next));
            let (is_proven, looked_at, behind_at) = (false, None, None);
            reading = Reading { reader, start, next, known_end, is_proven, looked_at, behind_at, ..reading };
        }
        (reading.opened, reading.credit, reading.owed) = (false, self.window as i64, 0);
        reading.is_kept &= io.goes_on_with(reading.session);
        reading.session = io.session();
        let policy = *io.rng.pick(&[ReconcilePolicy::Client, ReconcilePolicy::Restore]);
        let listed = proto::ListedSubscription {
            subscription_id: reading.subscription,
            topic_id: reading.partition.topic.0,
            partition: reading.partition.partition,
            next_offset: reading.next,
            credit_bytes: self.window,
            partitioning_version: 0,
            filter: patterns(reading.least_records),
            work: None,
        };
        let request = io.ask(&proto::Reconcile { policy: policy as i32, subscriptions: vec![listed] });
        self.asked = Some((request, Asked::Reconcile(policy)));
        self.reading = Some(reading);
    }

    /// It subscribes anew where it was.
    fn leave_off(&mut self) {
        let was = self.reading.take().filter(|reading| reading.is_proven);
        self.resume = was.map(|reading| (reading.partition, reading.next, reading.power));
    }

    fn reconciled(&mut self, io: &mut Io<'_>, policy: ReconcilePolicy, answer: proto::ReconcileOk) {
        let Some(reading) = &mut self.reading else { return };
        let Some(answer) = answer.subscriptions.into_iter().find(|one| one.subscription_id == reading.subscription)
        else {
            return io.unexpected("a listed subscription has no answer".into());
        };
        // Where records go or leaders change, it may have ended, and the word of it been lost.
        let may_end =
            io.board.is_cluster || io.board.topic(reading.partition.topic).is_none_or(|topic| topic.facts.trims);
        if reading.is_kept && !may_end && answer.outcome() != ReconcileOutcome::Kept {
            return io.unexpected(format!("a session went on without its subscription: {:?}", answer.outcome()));
        }
        match (answer.outcome(), policy) {
            (ReconcileOutcome::Kept, _) | (ReconcileOutcome::Recreated, ReconcilePolicy::Restore) => {
                (reading.opened, reading.is_kept) = (true, true);
            }
            (ReconcileOutcome::Missing, ReconcilePolicy::Client) => self.leave_off(),
            // This node of a cluster may not know the partition yet.
            (ReconcileOutcome::Closed, _)
                if answer.error.clone().map(Error::from_proto).as_ref().is_some_and(passes) =>
            {
                self.leave_off();
            }
            outcome => io.unexpected(format!("of a listed subscription became {outcome:?}: {:?}", answer.error)),
        }
    }

    fn grant(&mut self, io: &mut Io<'_>) {
        let Some(reading) = self.reading.as_mut().filter(|reading| reading.opened && reading.owed > 0) else { return };
        let bytes = std::mem::take(&mut reading.owed);
        reading.credit += bytes as i64;
        io.tell(&proto::Credit { subscription_id: reading.subscription, bytes }, Vec::new());
    }

    fn opened(&mut self, io: &mut Io<'_>, asked: Time, answer: &proto::SubscribeOk) {
        let Some(reading) = &mut self.reading else { return };
        let (partition, earliest, high_watermark) = (reading.partition, answer.earliest_offset, answer.high_watermark);
        (reading.opened, reading.is_proven, reading.is_kept) = (true, true, true);
        reading.next = answer.next_offset;
        io.saw(What::Bounds { partition, asked, earliest, high_watermark });
        let (reader, start, next) = (reading.reader, reading.start, answer.next_offset);
        io.saw(What::Opened { reader, partition, start, next, earliest, high_watermark });
    }

    fn refused(&mut self, io: &mut Io<'_>, error: &Error) {
        let Some(reading) = self.reading.take() else { return };
        let facts = io.board.topic(reading.partition.topic).map(|topic| topic.facts);
        let may_be_out = facts.is_some_and(|facts| facts.trims) || matches!(reading.start, Start::Offset(_));
        match error.kind {
            ErrorKind::OffsetOutOfRange if may_be_out => check_out_of_range(io, &reading, error),
            _ if passes(error) => self.resume = resume_of(&reading),
            _ => io.unexpected(format!("{:?} of partition {} was refused: {error}", reading.start, reading.partition)),
        }
    }

    fn delivered(&mut self, io: &mut Io<'_>, frame: &Frame) {
        let deliver = match frame.message::<proto::Deliver>() {
            Ok(deliver) => deliver,
            Err(error) => return io.unexpected(error.to_string()),
        };
        let Some(reading) = self.reading.as_mut().filter(|reading| reading.subscription == deliver.subscription_id)
        else {
            // Of a subscription that this side has ended; its last deliveries may still come.
            return;
        };
        if !reading.opened || reading.credit <= 0 {
            io.unexpected(format!("a delivery with credit {} (opened: {})", reading.credit, reading.opened));
        }
        let append_time = io.board.topic(reading.partition.topic).is_some_and(|topic| topic.append_time);
        let batches = match read_batches(io.board, &frame.payload, reading.next, append_time) {
            Ok(batches) => batches,
            Err(error) => return io.unexpected(format!("partition {}: {error}", reading.partition)),
        };
        let wire_batches = batch::split(frame.payload.clone()).count();
        let is_news = wire_batches > 0 || (reading.least_records.is_some() && deliver.next_offset > reading.next);
        if !is_news || wire_batches != deliver.append_time_ms.len() {
            io.unexpected(format!("a delivery of {wire_batches} batches with {} times", deliver.append_time_ms.len()));
        }
        if !std::mem::replace(&mut reading.is_proven, true) {
            let (reader, partition, start, next) = (reading.reader, reading.partition, reading.start, reading.next);
            io.saw(What::Opened {
                reader,
                partition,
                start,
                next,
                // Where the partition begins is not told here.
                earliest: 0,
                high_watermark: deliver.high_watermark,
            });
        }
        reading.credit -= frame.payload.len() as i64;
        reading.owed += frame.payload.len() as u64;
        let (from, next) = (std::mem::replace(&mut reading.next, deliver.next_offset), deliver.next_offset);
        let (reader, partition, high_watermark) = (reading.reader, reading.partition, deliver.high_watermark);
        io.saw(match reading.least_records {
            None => What::Read { reader, partition, batches, next, high_watermark },
            Some(least_records) => {
                What::ReadFiltered { reader, partition, from, next, least_records, batches, high_watermark }
            }
        });
        io.act_within(self.pace / 10..=2 * self.pace);
    }

    fn closed(&mut self, io: &mut Io<'_>, frame: &Frame) {
        let closed = frame.message::<proto::SubscriptionClosed>().unwrap_or_default();
        let Some(reading) = self.reading.take_if(|reading| reading.subscription == closed.subscription_id) else {
            return;
        };
        let error = closed.error.clone().map(Error::from_proto);
        match closed.reason() {
            proto::CloseReason::Shutdown => {}
            proto::CloseReason::OwnerMoved if io.board.is_cluster => {}
            proto::CloseReason::Error if error.as_ref().is_some_and(passes) => {}
            proto::CloseReason::Error
                if error.as_ref().is_some_and(|error| error.kind == ErrorKind::OffsetOutOfRange) =>
            {
                return check_out_of_range(io, &reading, &error.unwrap_or_else(|| Error::new(ErrorKind::Internal, "")));
            }
            reason => io
                .unexpected(format!("the subscription of partition {} ended: {reason:?} {error:?}", reading.partition)),
        }
        self.resume = resume_of(&reading);
    }
}

fn patterns(least_records: Option<u32>) -> BTreeMap<String, String> {
    least_records.map(filter_of).unwrap_or_default()
}

/// Only what retention took, or a power loss, is out of range.
fn check_out_of_range(io: &mut Io<'_>, reading: &Reading, error: &Error) {
    let wanted = if reading.is_proven { reading.next } else { wanted(reading.start) };
    let details = &error.details;
    let is_below = details.earliest_offset.is_some_and(|earliest| wanted < earliest);
    let is_above = details.high_watermark.is_some_and(|end| wanted > end);
    let trims = io.board.topic(reading.partition.topic).is_some_and(|topic| topic.facts.trims);
    let may_be_above = !reading.is_proven && wanted > reading.known_end;
    let is_right = (is_below && trims) || (is_above && may_be_above);
    if !is_right {
        io.unexpected(format!(
            "offset {wanted} of partition {} is said to be out of range: {error}",
            reading.partition
        ));
    }
}

fn wanted(start: Start) -> u64 {
    match start {
        Start::Offset(offset) => offset,
        _ => 0,
    }
}

fn resume_of(reading: &Reading) -> Option<(PartitionId, u64, u32)> {
    let next = if reading.is_proven { reading.next } else { return None };
    Some((reading.partition, next, reading.power))
}

fn draw_start(io: &mut Io<'_>, partition: PartitionId) -> Start {
    let end = io.board.known_end(partition);
    match io.rng.below(6) {
        0 | 1 => Start::Earliest,
        2 => Start::Latest,
        3 => Start::Offset(io.rng.below(end + 3)),
        4 => Start::Last(io.rng.magnitude(0..=2 * end + 1)),
        _ => Start::Time(io.wall_ms - io.rng.below(20_000) as i64),
    }
}

fn wire_start(start: Start, cursor: &str) -> At {
    match start {
        Start::Earliest => At::Earliest(true),
        Start::Latest => At::Latest(true),
        Start::Offset(offset) => At::Offset(offset),
        Start::Time(time) => At::TimestampMs(time),
        Start::Last(count) => At::Last(count),
        Start::Cursor(_) => At::Cursor(cursor.to_owned()),
    }
}

impl Role for Subscriber {
    fn act(&mut self, io: &mut Io<'_>) {
        if let Some(reading) = self.held.take() {
            self.reconcile(io, reading);
        }
        self.grant(io);
        if io.phase == Phase::Settle || io.board.topics.is_empty() {
            if let Some(reading) = self.reading.as_mut().filter(|reading| !io.board.is_weak(reading.partition)) {
                reading.look_behind(io.board.known_end(reading.partition));
            }
            return io.act_in(SECOND);
        }
        io.act_within(50 * MS..=2 * SECOND);
        match &self.reading {
            None if self.asked.is_none() => self.subscribe(io),
            Some(reading) if self.asked.is_none() && reading.opened && io.rng.per_mille(30) => {
                let request = io.ask(&proto::Unsubscribe { subscription_id: reading.subscription });
                self.asked = Some((request, Asked::Unsubscribe));
                self.reading = None;
            }
            _ => {}
        }
    }

    fn answered(&mut self, io: &mut Io<'_>, _request: u64, answer: Result<Frame, Error>) {
        match (self.asked.take(), answer) {
            (Some((_, Asked::Subscribe { at })), Ok(frame)) => match frame.message() {
                Ok(answer) => self.opened(io, at, &answer),
                Err(error) => io.unexpected(error.to_string()),
            },
            (Some((_, Asked::Subscribe { .. })), Err(error)) => self.refused(io, &error),
            (Some((_, Asked::Reconcile(policy))), Ok(frame)) => match frame.message() {
                Ok(answer) => self.reconciled(io, policy, answer),
                Err(error) => io.unexpected(error.to_string()),
            },
            (Some((_, Asked::Reconcile(_))), Err(error)) => self.refused(io, &error),
            (Some((_, Asked::Unsubscribe)), Err(error))
                if !passes(&error) && error.kind != ErrorKind::SubscriptionNotFound =>
            {
                io.unexpected(format!("an unsubscribe was refused: {error}"));
            }
            _ => {}
        }
    }

    fn pushed(&mut self, io: &mut Io<'_>, frame: Frame) {
        match frame.op() {
            Some(Op::Deliver) => self.delivered(io, &frame),
            Some(Op::SubscriptionClosed) => self.closed(io, &frame),
            op => io.unexpected(format!("a push nobody asked for: {op:?}")),
        }
    }

    fn lost(&mut self, _io: &mut Io<'_>) {
        self.asked = None;
        self.held = self.reading.take().filter(|reading| reading.is_proven);
    }

    fn waits_for(&self) -> Option<String> {
        let behind = self.reading.as_ref().filter(|reading| reading.stands_still());
        let behind =
            behind.map(|reading| format!("anything after {} of partition {}", reading.next, reading.partition));
        self.asked.as_ref().map(|asked| format!("{asked:?}")).or(behind)
    }
}

#[cfg(test)]
mod tests {
    use lockgate_wire::TopicId;

    use super::*;

    #[test]
    fn a_reader_that_stands_still_again_after_it_went_on_is_waited_for() {
        let mut reading = Reading {
            partition: PartitionId { topic: TopicId(1), partition: 0 },
            reader: 1,
            subscription: 1,
            least_records: None,
            start: Start::Earliest,
            opened: true,
            is_proven: true,
            is_kept: true,
            session: None,
            next: 3,
            credit: 100,
            owed: 0,
            power: 0,
            known_end: 0,
            looked_at: None,
            behind_at: None,
        };
        let mut look = |next| {
            reading.next = next;
            reading.look_behind(9);
            reading.stands_still()
        };
        assert!(look(3));
        assert!(!look(5), "it went on");
        assert!(look(5), "it does no more");
        assert!(!look(9), "there is no more");
    }
}
