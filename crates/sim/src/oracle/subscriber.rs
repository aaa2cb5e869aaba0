//! A subscribing reader that uses every start position, and small, large and late credit. After a disconnect it resumes
//! at its position, usually with its session, and sometimes claims a wrong position.

use std::collections::BTreeMap;

use lockgate_wire::batch;
use lockgate_wire::op::Op;
use lockgate_wire::proto::start_position::At;
use lockgate_wire::proto::{ReconcileOutcome, ReconcilePolicy};
use lockgate_wire::{Error, ErrorKind, Frame, PartitionId, proto};

use super::Role;
use super::client::{Io, Phase};
use super::payload::{filter_of, read_batches};
use super::topic_creator::is_transient;
use crate::history::{Observation, ReaderNo, Start};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

/// The filters that successive subscriptions use. Most have none.
const MIN_RECORDS: [Option<u32>; 8] = [None, None, Some(3), None, Some(8), None, None, Some(18)];

/// A subscription that is established or requested.
struct Reading {
    partition: PartitionId,
    reader: ReaderNo,
    subscription: u64,
    /// With a filter: the minimum record count of a matching batch.
    min_records: Option<u32>,
    start: Start,
    /// Deliveries may arrive.
    opened: bool,
    /// The broker has confirmed the position, by a response or a delivery.
    is_confirmed: bool,
    /// The session holds the subscription, which must therefore survive a resume.
    is_kept: bool,
    /// That session.
    session: Option<(u32, u64)>,
    next: u64,
    /// Unused credit in bytes. Batches are delivered whole, so the last one may make it negative.
    credit: i64,
    /// Credit to grant at the next opportunity.
    owed: u64,
    power_losses: u32,
    /// The partition's known end when the subscription was requested.
    known_end: u64,
    /// Its position at the last check during settling that found unread records.
    checked_offset: Option<u64>,
    /// The position at which it was found at the first check, or stalled since the previous one. It must advance beyond
    /// it.
    stalled_offset: Option<u64>,
}

impl Reading {
    /// Checks for progress: an open subscription must advance while it is below `known_end`.
    fn check_progress(&mut self, known_end: u64) {
        let may_go_on = self.opened && self.credit > 0 && self.next < known_end;
        if may_go_on && self.checked_offset.replace(self.next).is_none_or(|before| before == self.next) {
            self.stalled_offset = Some(self.next);
        }
    }

    fn is_stalled(&self) -> bool {
        self.stalled_offset == Some(self.next)
    }
}

#[derive(Debug)]
enum Request {
    Subscribe { at: Time },
    Reconcile(ReconcilePolicy),
    Unsubscribe,
}

pub(super) struct Subscriber {
    reading: Option<Reading>,
    /// The partition and offset to resume from, and the number of power losses at that time.
    resume: Option<(PartitionId, u64, u32)>,
    /// The subscription of the lost connection.
    held: Option<Reading>,
    in_flight: Option<(u64, Request)>,
    next_subscription: u64,
    window: u64,
    pace: Time,
}

impl Subscriber {
    pub(super) fn new(rng: &mut Rng) -> Self {
        let window = rng.magnitude(512..=1 << 20);
        let pace = rng.magnitude(MS..=300 * MS);
        Self { reading: None, resume: None, held: None, in_flight: None, next_subscription: 1, window, pace }
    }

    fn subscribe(&mut self, io: &mut Io<'_>) {
        let incarnation = io.incarnation();
        let resume = self.resume.take().filter(|(partition, _, power_losses)| {
            !(io.board.has_interval_sync(*partition) && *power_losses != incarnation.power_losses)
        });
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
        let min_records = MIN_RECORDS[subscription as usize % MIN_RECORDS.len()];
        let request = io.request(&proto::Subscribe {
            subscription_id: subscription,
            topic_id: partition.topic.0,
            partition: partition.partition,
            start: Some(proto::StartPosition { at: Some(wire_start(start, &cursor)) }),
            credit_bytes: self.window,
            partitioning_version: 0,
            filter: patterns(min_records),
            work: None,
            after_epoch: 0,
        });
        self.in_flight = Some((request, Request::Subscribe { at: io.now }));
        let known_end = io.board.known_end(partition);
        let (reader, credit) = (io.board.new_reader(), self.window as i64);
        self.reading = Some(Reading {
            partition,
            reader,
            subscription,
            min_records,
            start,
            opened: false,
            is_confirmed: false,
            is_kept: false,
            session: io.session(),
            next: 0,
            credit,
            owed: 0,
            known_end,
            power_losses: incarnation.power_losses,
            checked_offset: None,
            stalled_offset: None,
        });
    }

    /// Reports the previous connection's subscription to the broker.
    fn reconcile(&mut self, io: &mut Io<'_>, mut reading: Reading) {
        let is_lost =
            io.board.has_interval_sync(reading.partition) && reading.power_losses != io.incarnation().power_losses;
        if is_lost || io.rng.per_mille(200) {
            self.resume = resume_of(&reading);
            return;
        }
        if io.rng.per_mille(50) {
            let known_end = io.board.known_end(reading.partition);
            let next = io.rng.below(known_end + 3);
            let (reader, start) = (io.board.new_reader(), Start::Offset(next));
            let (is_confirmed, checked_offset, stalled_offset) = (false, None, None);
            reading =
                Reading { reader, start, next, known_end, is_confirmed, checked_offset, stalled_offset, ..reading };
        }
        (reading.opened, reading.credit, reading.owed) = (false, self.window as i64, 0);
        reading.is_kept &= io.has_resumed(reading.session);
        reading.session = io.session();
        let policy = *io.rng.pick(&[ReconcilePolicy::Client, ReconcilePolicy::Restore]);
        let listed = proto::ListedSubscription {
            subscription_id: reading.subscription,
            topic_id: reading.partition.topic.0,
            partition: reading.partition.partition,
            next_offset: reading.next,
            credit_bytes: self.window,
            partitioning_version: 0,
            filter: patterns(reading.min_records),
            work: None,
            after_epoch: 0,
        };
        let request = io.request(&proto::Reconcile { policy: policy as i32, subscriptions: vec![listed] });
        self.in_flight = Some((request, Request::Reconcile(policy)));
        self.reading = Some(reading);
    }

    /// Gives up the subscription, to subscribe again at its position.
    fn resubscribe_later(&mut self) {
        let was = self.reading.take().filter(|reading| reading.is_confirmed);
        self.resume = was.map(|reading| (reading.partition, reading.next, reading.power_losses));
    }

    fn reconciled(&mut self, io: &mut Io<'_>, policy: ReconcilePolicy, response: proto::ReconcileOk) {
        let Some(reading) = &mut self.reading else { return };
        let Some(response) = response.subscriptions.into_iter().find(|one| one.subscription_id == reading.subscription)
        else {
            return io.unexpected("a listed subscription is missing from the response".into());
        };
        // Retention or a leader change may have closed it, and the notification may have been lost.
        let may_end =
            io.board.is_cluster || io.board.topic(reading.partition.topic).is_none_or(|topic| topic.facts.trims);
        if reading.is_kept && !may_end && response.outcome() != ReconcileOutcome::Kept {
            return io.unexpected(format!("a session resumed without its subscription: {:?}", response.outcome()));
        }
        match (response.outcome(), policy) {
            (ReconcileOutcome::Kept, _) | (ReconcileOutcome::Recreated, ReconcilePolicy::Restore) => {
                (reading.opened, reading.is_kept) = (true, true);
            }
            (ReconcileOutcome::Missing, ReconcilePolicy::Client) => self.resubscribe_later(),
            // This cluster node may not know the partition yet.
            (ReconcileOutcome::Closed, _)
                if response.error.clone().map(Error::from_proto).as_ref().is_some_and(is_transient) =>
            {
                self.resubscribe_later();
            }
            outcome => io.unexpected(format!("a listed subscription ended as {outcome:?}: {:?}", response.error)),
        }
    }

    fn grant(&mut self, io: &mut Io<'_>) {
        let Some(reading) = self.reading.as_mut().filter(|reading| reading.opened && reading.owed > 0) else { return };
        let bytes = std::mem::take(&mut reading.owed);
        reading.credit += bytes as i64;
        io.send_one_way(&proto::Credit { subscription_id: reading.subscription, bytes }, Vec::new());
    }

    fn opened(&mut self, io: &mut Io<'_>, sent_at: Time, response: &proto::SubscribeOk) {
        let Some(reading) = &mut self.reading else { return };
        let (partition, earliest, high_watermark) =
            (reading.partition, response.earliest_offset, response.high_watermark);
        (reading.opened, reading.is_confirmed, reading.is_kept) = (true, true, true);
        reading.next = response.next_offset;
        io.record(Observation::Bounds { partition, sent_at, earliest, high_watermark });
        let (reader, start, next) = (reading.reader, reading.start, response.next_offset);
        io.record(Observation::Opened { reader, partition, start, next, earliest, high_watermark });
    }

    fn refused(&mut self, io: &mut Io<'_>, error: &Error) {
        let Some(reading) = self.reading.take() else { return };
        let facts = io.board.topic(reading.partition.topic).map(|topic| topic.facts);
        let may_be_out = facts.is_some_and(|facts| facts.trims) || matches!(reading.start, Start::Offset(_));
        match error.kind {
            ErrorKind::OffsetOutOfRange if may_be_out => check_out_of_range(io, &reading, error),
            _ if is_transient(error) => self.resume = resume_of(&reading),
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
            // A late delivery for a subscription that this client has ended.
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
        let is_news = wire_batches > 0 || (reading.min_records.is_some() && deliver.next_offset > reading.next);
        if !is_news || wire_batches != deliver.append_time_ms.len() {
            io.unexpected(format!("a delivery of {wire_batches} batches with {} times", deliver.append_time_ms.len()));
        }
        if !std::mem::replace(&mut reading.is_confirmed, true) {
            let (reader, partition, start, next) = (reading.reader, reading.partition, reading.start, reading.next);
            io.record(Observation::Opened {
                reader,
                partition,
                start,
                next,
                // A delivery does not report the log start.
                earliest: 0,
                high_watermark: deliver.high_watermark,
            });
        }
        reading.credit -= frame.payload.len() as i64;
        reading.owed += frame.payload.len() as u64;
        let (from, next) = (std::mem::replace(&mut reading.next, deliver.next_offset), deliver.next_offset);
        let (reader, partition, high_watermark) = (reading.reader, reading.partition, deliver.high_watermark);
        io.record(match reading.min_records {
            None => Observation::Read { reader, partition, batches, next, high_watermark },
            Some(min_records) => {
                Observation::ReadFiltered { reader, partition, from, next, min_records, batches, high_watermark }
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
            proto::CloseReason::Error if error.as_ref().is_some_and(is_transient) => {}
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

fn patterns(min_records: Option<u32>) -> BTreeMap<String, String> {
    min_records.map(filter_of).unwrap_or_default()
}

/// Checks that only retention or a power loss explains an out-of-range offset.
fn check_out_of_range(io: &mut Io<'_>, reading: &Reading, error: &Error) {
    let wanted = if reading.is_confirmed { reading.next } else { wanted(reading.start) };
    let details = &error.details;
    let is_below = details.earliest_offset.is_some_and(|earliest| wanted < earliest);
    let is_above = details.high_watermark.is_some_and(|end| wanted > end);
    let trims = io.board.topic(reading.partition.topic).is_some_and(|topic| topic.facts.trims);
    let may_be_above = !reading.is_confirmed && wanted > reading.known_end;
    let is_right = (is_below && trims) || (is_above && may_be_above);
    if !is_right {
        io.unexpected(format!(
            "offset {wanted} of partition {} is reported as out of range: {error}",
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
    let next = if reading.is_confirmed { reading.next } else { return None };
    Some((reading.partition, next, reading.power_losses))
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
            if let Some(reading) =
                self.reading.as_mut().filter(|reading| !io.board.has_interval_sync(reading.partition))
            {
                reading.check_progress(io.board.known_end(reading.partition));
            }
            return io.act_in(SECOND);
        }
        io.act_within(50 * MS..=2 * SECOND);
        match &self.reading {
            None if self.in_flight.is_none() => self.subscribe(io),
            Some(reading) if self.in_flight.is_none() && reading.opened && io.rng.per_mille(30) => {
                let request = io.request(&proto::Unsubscribe { subscription_id: reading.subscription });
                self.in_flight = Some((request, Request::Unsubscribe));
                self.reading = None;
            }
            _ => {}
        }
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        match (self.in_flight.take(), response) {
            (Some((_, Request::Subscribe { at })), Ok(frame)) => match frame.message() {
                Ok(response) => self.opened(io, at, &response),
                Err(error) => io.unexpected(error.to_string()),
            },
            (Some((_, Request::Subscribe { .. })), Err(error)) => self.refused(io, &error),
            (Some((_, Request::Reconcile(policy))), Ok(frame)) => match frame.message() {
                Ok(response) => self.reconciled(io, policy, response),
                Err(error) => io.unexpected(error.to_string()),
            },
            (Some((_, Request::Reconcile(_))), Err(error)) => self.refused(io, &error),
            (Some((_, Request::Unsubscribe)), Err(error))
                if !is_transient(&error) && error.kind != ErrorKind::SubscriptionNotFound =>
            {
                io.unexpected(format!("an unsubscribe was refused: {error}"));
            }
            _ => {}
        }
    }

    fn on_push(&mut self, io: &mut Io<'_>, frame: Frame) {
        match frame.op() {
            Some(Op::Deliver) => self.delivered(io, &frame),
            Some(Op::SubscriptionClosed) => self.closed(io, &frame),
            op => io.unexpected(format!("an unexpected push: {op:?}")),
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.in_flight = None;
        self.held = self.reading.take().filter(|reading| reading.is_confirmed);
    }

    fn pending_work(&self) -> Option<String> {
        let behind = self.reading.as_ref().filter(|reading| reading.is_stalled());
        let behind =
            behind.map(|reading| format!("anything after {} of partition {}", reading.next, reading.partition));
        self.in_flight.as_ref().map(|pending| format!("{pending:?}")).or(behind)
    }
}

#[cfg(test)]
mod tests {
    use lockgate_wire::TopicId;

    use super::*;

    #[test]
    fn a_reader_that_stalls_again_after_progress_is_pending() {
        let mut reading = Reading {
            partition: PartitionId { topic: TopicId(1), partition: 0 },
            reader: 1,
            subscription: 1,
            min_records: None,
            start: Start::Earliest,
            opened: true,
            is_confirmed: true,
            is_kept: true,
            session: None,
            next: 3,
            credit: 100,
            owed: 0,
            power_losses: 0,
            known_end: 0,
            checked_offset: None,
            stalled_offset: None,
        };
        let mut look = |next| {
            reading.next = next;
            reading.check_progress(9);
            reading.is_stalled()
        };
        assert!(look(3));
        assert!(!look(5), "it advanced");
        assert!(look(5), "it stalled again");
        assert!(!look(9), "it reached the end");
    }
}
