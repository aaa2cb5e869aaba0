//! A reader against three brokers whose partitions change their leaders, at random from a seed.
//!
//! Record n of each partition is the text n. Brokers that no longer lead deliver on for a while, end subscriptions in silence or with a
//! word, and know the leader or do not.

use proptest::prelude::*;

use super::nodes::{Nodes, address};
use super::reader::delivered;
use super::*;
use crate::core::retry::Rng;

const PARTITIONS: u32 = 3;
const HIGH_WATERMARK: u64 = 1 << 40;

/// A subscription as the broker at the end of a connection has it.
#[derive(Debug)]
struct Reading {
    partition: u32,
    next: u64,
    credit: i64,
}

struct Run {
    nodes: Nodes,
    dice: Rng,
    key: ReaderKey,
    readings: BTreeMap<(LinkId, u64), Reading>,
    unpacker: Unpacker,
    /// By partition: the record that comes next.
    expected: Vec<u64>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut nodes = Nodes::new(3, &[1, 2, 3]);
        let topic = Topic { max_batch_bytes: 400, ..topic(PARTITIONS) };
        let config = ReaderConfig { credit_bytes: 3_000, ..Default::default() };
        let timeout = Duration::from_secs(3_600);
        let key = nodes.world.with(|core, now| core.open_reader(now, topic, &config, timeout)).unwrap();
        let unpacker = Unpacker::new(BTreeMap::new());
        let expected = vec![0; PARTITIONS as usize];
        Self { nodes, dice: Rng::new(seed), key, readings: BTreeMap::new(), unpacker, expected }
    }

    fn below(&mut self, count: usize) -> usize {
        self.dice.up_to(count as u64 - 1) as usize
    }

    /// Who does not lead says so, and may know who does.
    fn refusal(&mut self, partition: u32) -> Error {
        let mut refusal = error(ErrorKind::NotLeader);
        let leader = self.nodes.leaders[partition as usize];
        refusal.details.leader_address = (self.below(3) > 0).then(|| address(leader));
        refusal
    }

    /// Answers what the client sent.
    fn serve(&mut self) {
        self.nodes.settle();
        while let Some((link, frame)) = self.nodes.world.sent.pop_front() {
            let node = self.nodes.behind[&link];
            match frame.op() {
                Some(Op::Subscribe) => {
                    let asked: proto::Subscribe = frame.message().unwrap();
                    if self.nodes.leaders[asked.partition as usize] != node {
                        let refusal = self.refusal(asked.partition);
                        self.nodes.world.refuse(link, &frame, &refusal);
                        continue;
                    }
                    let next = match asked.start.unwrap().at.unwrap() {
                        proto::start_position::At::Offset(offset) => offset,
                        _ => 0,
                    };
                    self.begin(link, asked.subscription_id, asked.partition, next, asked.credit_bytes);
                    let ok =
                        proto::SubscribeOk { next_offset: next, high_watermark: HIGH_WATERMARK, ..Default::default() };
                    self.nodes.world.answer(link, frame.request_id, &ok);
                }
                Some(Op::Reconcile) => {
                    let asked: proto::Reconcile = frame.message().unwrap();
                    let answers = asked.subscriptions.iter().map(|listed| self.reconcile(link, node, listed));
                    let ok = proto::ReconcileOk { subscriptions: answers.collect() };
                    self.nodes.world.answer(link, frame.request_id, &ok);
                }
                Some(Op::Credit) => {
                    let credit: proto::Credit = frame.message().unwrap();
                    if let Some(reading) = self.readings.get_mut(&(link, credit.subscription_id)) {
                        reading.credit += credit.bytes as i64;
                    }
                }
                Some(Op::Unsubscribe) => {
                    let gone: proto::Unsubscribe = frame.message().unwrap();
                    self.readings.remove(&(link, gone.subscription_id));
                }
                _ => {}
            }
        }
    }

    fn reconcile(
        &mut self,
        link: LinkId,
        node: u32,
        listed: &proto::ListedSubscription,
    ) -> proto::ReconciledSubscription {
        let proto::ListedSubscription { subscription_id, partition, next_offset, credit_bytes, .. } = *listed;
        let mut answer = proto::ReconciledSubscription { subscription_id, ..Default::default() };
        if self.nodes.leaders[partition as usize] == node {
            answer.set_outcome(proto::ReconcileOutcome::Recreated);
            self.begin(link, subscription_id, partition, next_offset, credit_bytes);
        } else {
            answer.set_reason(proto::CloseReason::OwnerMoved);
            answer.error = (self.below(2) == 0).then(|| self.refusal(partition).to_proto());
        }
        answer
    }

    /// A session reads a partition once.
    fn begin(&mut self, link: LinkId, id: u64, partition: u32, next: u64, credit: u64) {
        self.readings.retain(|(other, _), reading| *other != link || reading.partition != partition);
        self.readings.insert((link, id), Reading { partition, next, credit: credit as i64 });
    }

    /// A subscription gets a batch, or its end if the broker does not lead any more.
    fn deliver(&mut self) {
        if self.readings.is_empty() {
            return;
        }
        let at = self.below(self.readings.len());
        let (link, id) = *self.readings.keys().nth(at).unwrap();
        let does_lead = self.nodes.leaders[self.readings[&(link, id)].partition as usize] == self.nodes.behind[&link];
        if !does_lead && self.below(2) == 0 {
            let reading = self.readings.remove(&(link, id)).unwrap();
            let mut closed = proto::SubscriptionClosed { subscription_id: id, ..Default::default() };
            closed.set_reason(proto::CloseReason::OwnerMoved);
            closed.error = (self.below(2) == 0).then(|| self.refusal(reading.partition).to_proto());
            return self.nodes.world.push(link, &closed, vec![]);
        }
        let reading = self.readings.get_mut(&(link, id)).unwrap();
        // A batch is never cut: the first may begin below what was asked for.
        let base = reading.next / 3 * 3;
        let values: Vec<String> = (base..base + 3).map(|value| value.to_string()).collect();
        let payload = delivered(base, &values.iter().map(String::as_str).collect::<Vec<_>>());
        if payload.len() as i64 <= reading.credit {
            reading.credit -= payload.len() as i64;
            reading.next = base + 3;
            let push = proto::Deliver {
                subscription_id: id,
                next_offset: base + 3,
                high_watermark: HIGH_WATERMARK,
                append_time_ms: vec![1],
                partitioning_version: 1,
                leases: None,
                ..Default::default()
            };
            self.nodes.world.push(link, &push, vec![payload]);
        }
    }

    fn take(&mut self) {
        while let Take::Item(taken) = self.nodes.world.with(|core, now| core.take(now, self.key)) {
            let Taken::Chunk(chunk) = taken else { continue };
            self.unpacker.load(chunk).unwrap();
            for record in self.unpacker.by_ref() {
                let expected = &mut self.expected[record.partition as usize];
                assert_eq!((record.offset.0, record.value.unwrap()), (*expected, Bytes::from(expected.to_string())));
                *expected += 1;
            }
        }
    }

    fn step(&mut self, faults: bool) {
        match self.below(20) {
            0..=9 => self.deliver(),
            10..=12 => self.take(),
            13 if faults => {
                let (partition, node) = (self.below(PARTITIONS as usize), 1 + self.below(3) as u32);
                self.nodes.lead(partition, node);
            }
            14 if faults => {
                let node = 1 + self.below(3) as u32;
                self.nodes.kill(node);
                let behind = &self.nodes.behind;
                self.readings.retain(|(link, _), _| behind[link] != node);
            }
            15 => self.nodes.dead.clear(),
            16 => {
                let node = 1 + self.below(3) as u32;
                if self.nodes.links.contains_key(&node) {
                    self.nodes.push(node);
                }
            }
            _ => {
                let ms = self.below(100) as u64;
                self.nodes.pass(ms);
            }
        }
        self.serve();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Whoever leads whenever: the records of each partition come once each, in order, without a gap; and they come.
    #[test]
    fn records_come_once_and_in_order_over_any_changes_of_leaders(seed: u64) {
        let mut run = Run::new(seed);
        run.serve();
        (0..1_000).for_each(|_| run.step(true));
        run.nodes.dead.clear();
        let before = run.expected.clone();
        (0..2_000).for_each(|_| run.step(false));
        run.take();
        prop_assert!(run.expected.iter().zip(&before).all(|(now, before)| now > before), "{before:?} {:?}", run.expected);
        prop_assert!(run.nodes.world.core.stats().disconnections > 5);
    }
}
