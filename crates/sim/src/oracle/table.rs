//! The compaction workload: one client overwrites and deletes keys in a compacted stream, and now and then reads all of
//! it. The keys drift, so that old values and deletions have to last. The workload draws from a random stream of its own.

use lockgate_wire::batch::{self, BatchBuilder, Codec, Record};
use lockgate_wire::{Error, ErrorKind, Frame, proto};

use super::client::{Client, Io, Phase};
use super::groups::body;
use super::topic_creator::is_transient;
use super::{Actor, Role};
use crate::history::{ClientNo, Observation, TableEvent, TableWrite};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

/// The name under which a run's summary counts this workload.
pub const TABLE_WORKLOAD: &str = "compaction workloads";
const STREAM: u64 = 0x0074_6162_6c65;
const TOPIC: &str = "table";
const SETTINGS: [(&str, &str); 5] = [
    ("cleanup", "compact"),
    ("segment_ms", "1s"),
    ("delete_retention_ms", "0"),
    ("min_dirty_ratio", "0"),
    ("max_batch_bytes", "8KiB"),
];
/// For odd seeds.
const LAGS: [(&str, &str); 2] = [("min_compaction_lag_ms", "500ms"), ("max_compaction_lag_ms", "2s")];

/// The workload's oracle, for a third of the seeds.
pub fn table_oracle(seed: u64, number: ClientNo, now: Time) -> Option<Box<dyn Actor>> {
    let mut rng = Rng::new(seed ^ STREAM);
    let user = Box::new(User { has_lags: seed % 2 == 1, ..User::default() });
    rng.per_mille(333).then(|| Box::new(Client::new(number, user, rng.fork(), now).self_contained()) as _)
}

enum Request {
    Create,
    Topology,
    Publish(Vec<TableWrite>),
    Fetch,
}

#[derive(Default)]
struct User {
    has_lags: bool,
    is_created: bool,
    topic: Option<u64>,
    in_flight: Option<Request>,
    /// The scan in progress: its next offset and its records.
    scan: Option<(u64, Vec<(u64, TableWrite)>)>,
    /// It has written since its last scan after the faults.
    needs_audit: bool,
}

impl User {
    fn publish(&mut self, io: &mut Io<'_>, topic_id: u64) -> Request {
        let (mut batch, mut writes) = (BatchBuilder::new(*io.rng.pick(&Codec::ALL)), Vec::new());
        for _ in 0..io.rng.magnitude(1..=6) {
            let (key, has_value) = ((2 * io.now / SECOND + io.rng.below(12)) as u32, io.rng.per_mille(650));
            let value = has_value.then(|| vec![b'v'; io.rng.magnitude(1..=1_000) as usize].into());
            batch
                .push(&Record { key: Some(key.to_be_bytes().to_vec().into()), value, ..Record::default() })
                .expect("the batch is small");
            writes.push((key, has_value));
        }
        io.request_with(
            &proto::Publish { topic_id, partitioning_version: 1, ..Default::default() },
            vec![batch.build(None)],
        );
        self.needs_audit = true;
        Request::Publish(writes)
    }

    fn fetched(&mut self, io: &mut Io<'_>, frame: &Frame, fetched: &proto::FetchOk) {
        let Some((from, mut records)) = self.scan.take() else { return };
        for decoded in batch::split(frame.payload.clone()).map(|one| batch::decode(one?, 1 << 20)) {
            let decoded = decoded.map_err(|error| io.unexpected(format!("an unreadable batch: {error}")));
            for (offset, record) in
                decoded.into_iter().flat_map(|batch| batch.records).filter(|(offset, _)| offset.0 >= from)
            {
                let key = record.key.and_then(|key| key.first_chunk().copied()).map_or(u32::MAX, u32::from_be_bytes);
                records.push((offset.0, (key, record.value.is_some())));
            }
        }
        if fetched.next_offset < fetched.high_watermark {
            self.scan = Some((fetched.next_offset, records));
            return io.act_in(MS);
        }
        if records.last().map_or(0, |(offset, _)| offset + 1) != fetched.high_watermark {
            io.unexpected(format!("the last record before offset {} is missing", fetched.high_watermark));
        }
        self.needs_audit &= io.phase == Phase::Chaos;
        io.record(Observation::Table(TableEvent::Scanned(records)));
    }
}

fn written(io: &mut Io<'_>, writes: Vec<TableWrite>, base: Option<u64>) {
    for (write, index) in writes.into_iter().zip(0..) {
        io.record(Observation::Table(TableEvent::Written(write, base.map(|base| base + index))));
    }
}

impl Role for User {
    fn act(&mut self, io: &mut Io<'_>) {
        io.act_within(20 * MS..=300 * MS);
        if self.in_flight.is_some() || (io.phase == Phase::Settle && !self.needs_audit) {
            return;
        }
        self.in_flight = Some(match self.topic {
            Some(topic_id) if self.scan.is_some() || io.phase == Phase::Settle || io.rng.per_mille(100) => {
                io.request(&proto::Fetch {
                    topic_id,
                    offset: self.scan.get_or_insert_default().0,
                    ..Default::default()
                });
                Request::Fetch
            }
            Some(topic_id) => self.publish(io, topic_id),
            None if self.is_created => {
                io.request(&proto::Topology { topics: vec![TOPIC.into()] });
                Request::Topology
            }
            None => {
                let settings = SETTINGS.into_iter().chain(LAGS.into_iter().filter(|_| self.has_lags));
                let settings = settings.map(|(name, value)| (name.into(), value.into())).collect();
                io.request(&proto::CreateTopic {
                    name: TOPIC.into(),
                    kind: proto::TopicKind::Stream as i32,
                    partitions: 1,
                    replication_factor: 0,
                    settings,
                    ..Default::default()
                });
                Request::Create
            }
        });
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        match (self.in_flight.take(), &response) {
            (None, _) => {}
            (Some(Request::Publish(writes)), _) => {
                let base = body::<proto::PublishOk>(io, &response).map(|ok| ok.base_offset);
                if response.err().is_none_or(|error| error.advice() == proto::Advice::Unknown) {
                    written(io, writes, base);
                }
            }
            (Some(Request::Fetch), _) => {
                if let (Some(fetched), Ok(frame)) = (body(io, &response), &response) {
                    self.fetched(io, frame, &fetched);
                }
            }
            (Some(Request::Topology), _) => {
                let mut topics = body::<proto::TopologyOk>(io, &response).into_iter().flat_map(|ok| ok.topics);
                self.topic = topics.find(|topic| topic.error.is_none()).map(|topic| topic.topic_id);
            }
            (_, Err(error))
                if is_transient(error) || error.kind == ErrorKind::NotSupported || io.lacks_capacity(error) => {}
            (_, Err(error)) if error.kind != ErrorKind::TopicExists => {
                io.unexpected(format!("creation failed: {error}"))
            }
            (Some(Request::Create), _) => self.is_created = true,
        }
    }

    fn on_disconnect(&mut self, io: &mut Io<'_>) {
        if let Some(Request::Publish(writes)) = self.in_flight.take() {
            written(io, writes, None);
        }
    }

    fn pending_work(&self) -> Option<String> {
        self.needs_audit.then(|| "a scan of the compacted stream".into())
    }
}
