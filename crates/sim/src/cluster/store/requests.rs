//! Executes requests to the store, with latency, reordering and faults. A request takes effect on arrival, even if its
//! process has died or has been told of a failure.

use lockgate_backup::format::PointName;
use lockgate_backup::store::{Failure, FailureKind, Operation, Request};
use lockgate_engine::{Input, ObjectToken};
use lockgate_wire::WallMs;

use crate::cluster::stages::Stage;
use crate::cluster::{Cluster, ShardRef, SimEvent};
use crate::invariants::{copies_keep_inherited_objects, points_refer_to_stored_objects};
use crate::reduction::Source;
use crate::time::{MS, SECOND, Time, WALL_START_MS};
use crate::trace::Origin;

/// The longest delay of a request or a failure, except for a late root.
const DELAY_MAX: Time = 5 * SECOND;
/// Multiplies the delay of a root whose write has failed, so that it may arrive after its objects were collected.
const LATE_ROOT_FACTOR: Time = 6;
/// The share of requests that fail while the store is flaky.
const FLAKY_PER_MILLE: u64 = 300;

/// A fault of the store, for all nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::cluster) enum StoreFault {
    /// Every request fails without effect.
    Outage,
    /// Requests take up to seconds.
    Slow,
    /// Some requests fail, and half of those take effect before or after their failure.
    Flaky,
}

impl StoreFault {
    pub(super) const ALL: [Self; 3] = [Self::Outage, Self::Slow, Self::Flaky];

    /// For the run's summary.
    fn name(self) -> &'static str {
        match self {
            Self::Outage => "store failures",
            Self::Slow => "slow stores",
            Self::Flaky => "flaky stores",
        }
    }
}

/// A request on its way to the store.
#[derive(Debug)]
pub(in crate::cluster) struct Arrival {
    from: ShardRef,
    /// `None`: the shard gets a failure instead of the result.
    token: Option<ObjectToken>,
    operation: Operation,
    /// That of the sender's process, which may be gone on arrival.
    wall_skew_ms: i64,
}

impl Cluster {
    pub(in crate::cluster) fn start_store_fault(&mut self, fault: StoreFault, until: Time) {
        if self.stage == Stage::Chaos && self.should_inject(Source::Store) {
            self.faults.count(fault.name());
            let text = format_args!("{fault:?} until {:.6} s", until as f64 / 1e9);
            self.trace.step(self.now, Origin::World, "STORE", &[fault as u64], text);
            self.store.iter_mut().for_each(|store| store.fault = Some((fault, until)));
        }
    }

    pub(in crate::cluster) fn send_to_store(&mut self, from: ShardRef, token: ObjectToken, request: Request) {
        if let (Operation::Delete { keys }, Some(store)) = (&request.operation, &self.store) {
            let verdict = copies_keep_inherited_objects::check(&store.location.inherited, keys);
            self.enforce(copies_keep_inherited_objects::NAME, verdict);
        }
        let store = self.store.as_mut().expect("only a node with a store sends requests");
        let fault = store.fault.filter(|(_, until)| self.stage == Stage::Chaos && self.now < *until);
        let (fault, rng) = (fault.map(|(fault, _)| fault), &mut store.rng);
        let is_lost = fault == Some(StoreFault::Outage);
        let fails = is_lost || (fault == Some(StoreFault::Flaky) && rng.per_mille(FLAKY_PER_MILLE));
        if fails {
            let failure = Failure { kind: FailureKind::Unavailable, message: "the store is unavailable".to_owned() };
            let input = Input::ObjectDone { token, outcome: Err(failure) };
            self.queue.push(self.now + rng.magnitude(MS..=DELAY_MAX), SimEvent::Deliver { shard_ref: from, input });
            if is_lost || rng.coin() {
                return;
            }
        }
        let is_late = fails || fault == Some(StoreFault::Slow);
        let delay = if is_late { rng.magnitude(MS..=DELAY_MAX) } else { rng.within(1..=store.latency) };
        let is_root = matches!(&request.operation, Operation::Put { key, .. } if PointName::parse(key).is_some());
        let delay = if fails && is_root { delay * LATE_ROOT_FACTOR } else { delay };
        let (token, wall_skew_ms) = ((!fails).then_some(token), self.machines[from.node].wall_skew_ms);
        let arrival = Arrival { from, token, operation: request.operation, wall_skew_ms };
        self.queue.push(self.now + delay, SimEvent::ReachesStore(arrival));
    }

    pub(in crate::cluster) fn reach_store(&mut self, arrival: Arrival) {
        let Arrival { from, token, operation, wall_skew_ms } = arrival;
        let is_orphan = self.slot(from).is_none();
        let Some(store) = &mut self.store else { return };
        self.trace.step(self.now, from.origin(), "stored", &[], format_args!("{operation:?}"));
        let outcome = store.objects.execute(&operation, WallMs(WALL_START_MS + (self.now / MS) as i64));
        if let Some(token) = token {
            let (at, input) = (self.now + store.rng.within(1..=store.latency), Input::ObjectDone { token, outcome });
            self.queue.push(at, SimEvent::Deliver { shard_ref: from, input });
        }
        match operation {
            Operation::Put { key, .. } => {
                if is_orphan || token.is_none() {
                    self.faults.count("unconfirmed puts");
                }
                let has = |key: String| store.objects.get(&key).is_ok();
                let point = PointName::parse(&key).or_else(|| PointName::parse_confirmation(&key));
                if let Some(point) = point.filter(|point| has(point.key()) && has(point.confirmation_key())) {
                    self.check_point(&point, from.node, wall_skew_ms);
                }
            }
            Operation::Delete { keys } => {
                let verdict = store.references.delete(&keys);
                self.faults.count("garbage deletions");
                self.enforce(points_refer_to_stored_objects::NAME, verdict);
            }
            Operation::PutPack { .. } => self.faults.count("packs"),
            Operation::Get { .. } | Operation::List { .. } => {}
        }
    }
}
