//! A transactional producer. It commits, aborts, abandons transactions and is fenced, and it repeats requests at once
//! and late.
//!
//! Before KIP-890, a delayed request may join or end the next transaction of the same epoch. The producer therefore
//! takes a new epoch after any failed attempt, and resends late only the requests of earlier epochs.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use lockgate_wire::ProducerId;
use lockgate_wire::batch::{self, BatchBuilder, Codec, Record};

use super::requests::{Identity, Reply, Requester, Step, TIMEOUT_MS, read_offset};
use super::{PARTITIONS, Progress, TOPIC, encode_value};
use crate::frontends::kafka;
use crate::history::{KafkaTransaction, KafkaTransactionEvent, Observation, TransactionalRecord};
use crate::oracle::kafka::connections::BOOTSTRAP;
use crate::oracle::program::Host;
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time, WALL_START_MS};

/// The first applies to every topic, and the others to a compacted one.
const CONFIGS: [(&str, &str); 5] = [
    ("max.message.bytes", "65536"),
    ("cleanup.policy", "compact"),
    ("segment.ms", "1000"),
    ("delete.retention.ms", "0"),
    ("min.cleanable.dirty.ratio", "0"),
];
/// The requests that it keeps to resend them late.
const REMEMBERED_MAX: usize = 24;
const RECORDS_PER_BATCH: u32 = 2;

/// How a transaction is meant to end.
#[derive(Clone, Copy, PartialEq)]
enum Ending {
    Commit,
    Abort,
    Timeout,
    /// A successor starts, and then the producer tries to commit.
    Fenced,
}

pub(super) struct Producer {
    requester: Requester,
    host: Host,
    rng: Rng,
    progress: Rc<Progress>,
    transaction: KafkaTransaction,
    /// The last transaction that was meant to commit. The others reuse its keys, which compaction must not remove.
    key_owner: KafkaTransaction,
    sequences: [i32; PARTITIONS],
    /// A request of this epoch has failed, and may still be in flight.
    has_failed: bool,
    remembered: VecDeque<(Identity, Step)>,
}

impl Producer {
    pub(super) fn new(mut requester: Requester, progress: Rc<Progress>) -> Self {
        let transaction = KafkaTransaction { producer: requester.producer, number: 0 };
        Self {
            host: requester.connections.host.clone(),
            rng: requester.connections.rng.fork(),
            requester,
            progress,
            transaction,
            key_owner: transaction,
            sequences: [0; PARTITIONS],
            has_failed: false,
            remembered: VecDeque::new(),
        }
    }

    pub(super) async fn run(mut self, is_compacted: bool) {
        self.progress.running_producers.set(self.progress.running_producers.get() + 1);
        while !self.host.is_settling() && self.create_topic(is_compacted).await.is_none() {
            self.requester.connections.back_off_unless(false).await;
        }
        let mut current = self.new_epoch(None).await;
        while let Some(identity) = current.filter(|_| !self.host.is_settling()) {
            self.progress.has_started.set(true);
            current = match self.transact(identity).await {
                Some(next) if next != identity || !self.has_failed => Some(next),
                _ => self.new_epoch(Some(identity)).await,
            };
            if current != Some(identity) {
                (self.sequences, self.has_failed) = ([0; PARTITIONS], false);
            }
            if !self.host.is_settling() && self.rng.coin() {
                let outcome = read_offset(&mut self.requester.connections, self.transaction.producer).await;
                self.requester.connections.back_off_unless(outcome.is_some()).await;
            }
            self.host.sleep(self.rng.magnitude(10 * MS..=SECOND / 2)).await;
        }
        self.progress.running_producers.set(self.progress.running_producers.get() - 1);
    }

    /// Most errors are repeated, because the cluster may lack capacity or quota for the topic.
    async fn create_topic(&mut self, is_compacted: bool) -> Option<()> {
        let configs = if is_compacted { &CONFIGS[..] } else { &CONFIGS[..1] };
        let request = kafka::create_topic(TOPIC, PARTITIONS as i32, configs);
        let result = self.requester.connections.call(BOOTSTRAP, request).await?.topics.remove(0);
        if result.error_code == ResponseError::InvalidConfig.code() {
            self.host.record(Observation::Unexpected(format!("a topic was rejected: {:?}", result.error_message)));
        }
        [0, ResponseError::TopicAlreadyExists.code()].contains(&result.error_code).then_some(())
    }

    /// Aborts any open transaction. `None`: the run is settling, which leaves that to the timeout.
    async fn new_epoch(&mut self, mut current: Option<Identity>) -> Option<Identity> {
        while !self.host.is_settling() {
            match self.requester.init(current).await {
                Some(Reply::Continue(next)) => return Some(next),
                Some(_) => current = None,
                None => {}
            }
            self.requester.connections.back_off_unless(false).await;
        }
        None
    }

    /// Runs one transaction, and returns the identity for the next one unless it needs a new epoch.
    async fn transact(&mut self, identity: Identity) -> Option<Identity> {
        self.transaction.number += 1;
        let ending = match self.rng.below(20) {
            0 => Ending::Timeout,
            1 | 2 => Ending::Fenced,
            3..=6 => Ending::Abort,
            _ => Ending::Commit,
        };
        if ending == Ending::Commit {
            self.key_owner = self.transaction;
        }
        if self.write_all(identity).await.is_none() {
            return self.end(identity, false).await;
        }
        if self.rng.coin() {
            self.resend_late(identity).await;
        }
        match ending {
            Ending::Commit | Ending::Abort => self.end(identity, ending == Ending::Commit).await,
            Ending::Timeout => {
                self.host.sleep(TIMEOUT_MS as Time * MS + SECOND).await;
                None
            }
            Ending::Fenced => {
                let successor = self.new_epoch(None).await?;
                self.record(KafkaTransactionEvent::Aborted(self.transaction));
                self.end(identity, true).await;
                Some(successor)
            }
        }
    }

    /// Writes at least one batch, and usually an offset. `None`: a request has failed for good.
    async fn write_all(&mut self, identity: Identity) -> Option<()> {
        let transaction = self.transaction;
        for index in 0..self.rng.within(1..=PARTITIONS as u64 + 1) as u32 {
            let partition = ((self.key_owner.number + index) % PARTITIONS as u32) as i32;
            if !self.requester.bumps_epoch && index < PARTITIONS as u32 {
                self.send(identity, Step::AddPartition(partition)).await.filter(|reply| *reply == Reply::Accepted)?;
            }
            let positions = index * RECORDS_PER_BATCH..(index + 1) * RECORDS_PER_BATCH;
            let batch = self.next_batch(identity, partition, positions.clone());
            let Reply::Written(base) = self.send(identity, Step::Write(partition, batch)).await? else { return None };
            for (offset, position) in (base..).zip(positions) {
                let record = TransactionalRecord { partition, offset, transaction, position };
                self.record(KafkaTransactionEvent::Written(record));
            }
        }
        if self.rng.per_mille(700) {
            if !self.requester.bumps_epoch {
                self.send(identity, Step::AddGroup).await.filter(|reply| *reply == Reply::Accepted)?;
            }
            let step = Step::WriteOffset(transaction.number.into());
            self.send(identity, step).await.filter(|reply| *reply == Reply::Accepted)?;
            self.record(KafkaTransactionEvent::OffsetWritten(transaction));
        }
        Some(())
    }

    fn next_batch(&mut self, identity: Identity, partition: i32, positions: Range<u32>) -> Bytes {
        let (mut builder, timestamp_ms) =
            (BatchBuilder::new(Codec::None), WALL_START_MS + (self.host.now() / MS) as i64);
        for position in positions {
            let (key, value) = (encode_value(self.key_owner, position), encode_value(self.transaction, position));
            let record = Record { key: Some(key), value: Some(value), headers: Vec::new(), timestamp_ms };
            builder.push(&record).expect("a small record");
        }
        let base_sequence = self.sequences[partition as usize];
        self.sequences[partition as usize] += RECORDS_PER_BATCH as i32;
        let producer = batch::Producer { id: ProducerId(identity.id), epoch: identity.epoch, base_sequence };
        batch::transactional(&builder.build(Some(producer)))
    }

    async fn end(&mut self, identity: Identity, commits: bool) -> Option<Identity> {
        let transaction = self.transaction;
        if commits {
            self.record(KafkaTransactionEvent::CommitRequested(transaction));
        }
        match self.send(identity, Step::End { commits }).await? {
            Reply::Continue(next) => {
                let outcome = if commits { KafkaTransactionEvent::Committed } else { KafkaTransactionEvent::Aborted };
                self.record(outcome(transaction));
                Some(next)
            }
            _ => {
                // Before KIP-890, it may concern a transaction that a delayed request has started after the commit.
                if self.requester.bumps_epoch {
                    self.record(KafkaTransactionEvent::Aborted(transaction));
                }
                None
            }
        }
    }

    /// Retries until there is a final response. `None`: the run is settling, and the outcome is unknown.
    async fn send(&mut self, identity: Identity, step: Step) -> Option<Reply> {
        if self.remembered.len() == REMEMBERED_MAX {
            self.remembered.pop_front();
        }
        self.remembered.push_back((identity, step.clone()));
        let reply = loop {
            match self.attempt(identity, &step).await {
                Some(reply) => break reply,
                None if self.host.is_settling() => return None,
                None => {}
            }
        };
        if self.rng.per_mille(100)
            && let Some(repeated @ Reply::Written(_)) = self.attempt(identity, &step).await
            && matches!(reply, Reply::Written(_))
            && repeated != reply
        {
            self.host.record(Observation::Unexpected(format!("a batch was {reply:?}, and its resend {repeated:?}")));
        }
        Some(reply)
    }

    async fn attempt(&mut self, identity: Identity, step: &Step) -> Option<Reply> {
        let reply = self.requester.attempt(identity, step.clone()).await;
        self.has_failed |= matches!(reply, None | Some(Reply::Rejected));
        self.requester.connections.back_off_unless(reply.is_some()).await;
        reply
    }

    /// Sends a request of an earlier epoch into the open transaction. The invariants show whether it had an effect.
    async fn resend_late(&mut self, current: Identity) {
        let earlier: Vec<_> = self.remembered.iter().filter(|(identity, _)| *identity != current).cloned().collect();
        if !earlier.is_empty() {
            let (identity, step) = self.rng.pick(&earlier).clone();
            let reply = self.requester.attempt(identity, step).await;
            self.requester.connections.back_off_unless(reply.is_some()).await;
        }
    }

    fn record(&self, event: KafkaTransactionEvent) {
        self.host.record(Observation::KafkaTransaction(event));
    }
}
