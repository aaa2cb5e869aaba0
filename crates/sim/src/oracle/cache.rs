//! The cache workload: a few clients on a few keys. A write is resent until it has a response, so it must be applied
//! exactly once. The workload draws from a random stream of its own.

use lockgate_wire::cache::parse_integer;
use lockgate_wire::partitioner::partition_of_key;
use lockgate_wire::proto::cache_op::Expiry;
use lockgate_wire::proto::{self, CacheAction, CacheOp, CacheStatus};
use lockgate_wire::{Error, ErrorKind, Frame};

use super::client::{Client, Io, Phase};
use super::groups::body;
use super::topic_creator::is_transient;
use super::transactions::Teller;
use super::{Actor, Role};
use crate::frontends::REDIS_TOPIC;
use crate::history::{CacheCall, CacheEvent, ClientNo, Observation};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

/// The name under which a run's summary counts this workload.
pub const CACHE_WORKLOAD: &str = "cache workloads";
pub(super) const CACHE_PARTITIONS: u32 = 2;
const STREAM: u64 = 0x0063_6163_6865;
const CACHE_PER_MILLE: u64 = 333;
const KEYS: usize = 4;
const USERS: ClientNo = 4;
const TELLERS: ClientNo = 2;

/// Whether the seed has this workload.
pub(super) fn has_cache(seed: u64) -> bool {
    Rng::new(seed ^ STREAM).per_mille(CACHE_PER_MILLE)
}

/// The oracles of the workload, numbered from `first`. Empty for two thirds of the seeds.
pub fn cache_oracles(seed: u64, first: ClientNo, now: Time) -> Vec<Box<dyn Actor>> {
    let mut rng = Rng::new(seed ^ STREAM);
    let count = if rng.per_mille(CACHE_PER_MILLE) { USERS + TELLERS } else { 0 };
    let client = |number| {
        let role: Box<dyn Role> =
            if number < first + USERS { Box::<User>::default() } else { Box::new(Teller::new(CACHE_PARTITIONS)) };
        Box::new(Client::new(number, role, rng.fork(), now).self_contained()) as _
    };
    (first..first + count).map(client).collect()
}

#[derive(Clone, Copy, PartialEq)]
enum Request {
    Create,
    Topology,
    Call,
}

struct Pending {
    key: u8,
    call: CacheCall,
    op: CacheOp,
    first_sent: Option<Time>,
}

#[derive(Default)]
struct User {
    is_created: bool,
    writer: proto::CacheWriter,
    /// The value and version that it last read of each key.
    seen: [Option<(i64, u64)>; KEYS],
    pending: Option<Pending>,
    in_flight: Option<Request>,
}

impl User {
    fn invoke(&mut self, io: &mut Io<'_>) {
        let (key, value) = (io.rng.below(KEYS as u64) as u8, io.rng.below(1 << 40).cast_signed());
        let base = |action| CacheOp { return_value: true, ..CacheOp::new(action, vec![key].into()) };
        let write = |action| CacheOp { value: value.to_string().into(), ..base(action) };
        let (call, op) = match io.rng.below(100) {
            0..40 => (CacheCall::Get, base(CacheAction::Get)),
            40..50 => (CacheCall::Put { value, expires: false }, write(CacheAction::Put)),
            50..65 => {
                let expiry = Some(Expiry::TtlMs(io.rng.magnitude(1..=2_000)));
                (CacheCall::Put { value, expires: true }, CacheOp { expiry, ..write(CacheAction::Put) })
            }
            65..80 => (CacheCall::Incr(value), write(CacheAction::Incr)),
            80..85 => (CacheCall::Delete, base(CacheAction::Delete)),
            // A touch changes the version but not the value, so no key has both this and the next.
            _ if key % 2 == 0 => {
                (CacheCall::Persist, CacheOp { expiry: Some(Expiry::Persist(true)), ..base(CacheAction::Touch) })
            }
            _ => {
                let (expected, if_version) = self.seen[usize::from(key)].unzip();
                let op = CacheOp { if_version, if_exists: Some(expected.is_some()), ..write(CacheAction::Put) };
                (CacheCall::CompareAndSet { expected, value }, op)
            }
        };
        if self.writer.sequence == 0 {
            self.writer.id = io.rng.draw();
        }
        self.writer.sequence += 1;
        self.pending = Some(Pending { key, call, op, first_sent: None });
        io.record(Observation::Cache(CacheEvent::Invoked { key, call }));
    }

    fn returned(&mut self, io: &mut Io<'_>, response: &proto::CacheOk) {
        let (Some(Pending { key, call, .. }), [result]) = (self.pending.take(), &response.results[..]) else {
            return io.unexpected(format!("one result was expected: {response:?}"));
        };
        if !matches!(result.status(), CacheStatus::Ok | CacheStatus::NotFound | CacheStatus::ConditionFailed) {
            io.unexpected(format!("{call:?} failed: {result:?}"));
        }
        let (value, version) = (parse_integer(&result.value), result.version);
        if call == CacheCall::Get {
            self.seen[usize::from(key)] = value.map(|value| (value, version));
        }
        io.record(Observation::Cache(CacheEvent::Returned { key, value, version }));
    }
}

impl Role for User {
    fn act(&mut self, io: &mut Io<'_>) {
        let is_settling = io.phase == Phase::Settle;
        io.act_within(if is_settling { 100 * MS..=SECOND } else { 5 * MS..=300 * MS });
        if self.in_flight.is_some() || (is_settling && self.pending.is_none()) {
            return;
        }
        let Some(topic_id) = io.board.cache else {
            self.in_flight = Some(if self.is_created { Request::Topology } else { Request::Create });
            let (name, kind, partitions) = (REDIS_TOPIC.into(), proto::TopicKind::Cache as i32, CACHE_PARTITIONS);
            let settings = [("max_batch_bytes".into(), "8KiB".into())].into();
            match self.is_created {
                true => io.request(&proto::Topology { topics: vec![name] }),
                false => io.request(&proto::CreateTopic {
                    name,
                    kind,
                    partitions,
                    replication_factor: 0,
                    settings,
                    ..Default::default()
                }),
            };
            return;
        };
        if self.pending.is_none() {
            self.invoke(io);
        }
        let Some(Pending { op, first_sent, .. }) = &mut self.pending else { return };
        let resent_after_ms = first_sent.map(|at| ((io.now - at) / MS) as u32);
        first_sent.get_or_insert(io.now);
        let (partition, writer) =
            (partition_of_key(&op.key, CACHE_PARTITIONS), proto::CacheWriter { resent_after_ms, ..self.writer });
        io.request(&proto::Cache {
            topic_id,
            partition,
            ops: vec![op.clone()],
            writer: Some(writer),
            ..Default::default()
        });
        self.in_flight = Some(Request::Call);
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        match (self.in_flight.take(), &response) {
            (None, _) => {}
            (Some(Request::Call), _) => body(io, &response).iter().for_each(|ok| self.returned(io, ok)),
            (Some(Request::Topology), _) => {
                let topics = body::<proto::TopologyOk>(io, &response).into_iter().flat_map(|ok| ok.topics);
                topics.filter(|topic| topic.error.is_none()).for_each(|topic| io.board.cache = Some(topic.topic_id));
            }
            // Faults can postpone the finalization of the feature.
            (_, Err(error))
                if is_transient(error) || error.kind == ErrorKind::NotSupported || io.lacks_capacity(error) => {}
            (_, Err(error)) if error.kind != ErrorKind::TopicExists => {
                io.unexpected(format!("creation failed: {error}"))
            }
            (Some(Request::Create), _) => self.is_created = true,
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.in_flight = None;
    }

    fn pending_work(&self) -> Option<String> {
        self.pending.as_ref().map(|pending| format!("{:?} on cache key {}", pending.call, pending.key))
    }
}
