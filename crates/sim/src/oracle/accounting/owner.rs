//! Creates, drains and deletes the queues of one client.

use std::collections::BTreeSet;

use lockgate_wire::proto::change_amqp::Change;
use lockgate_wire::proto::{self, AmqpQueue, ChangeAmqp};
use lockgate_wire::queue::header;

use super::native::{Leased, Native};
use super::plan::{LEASE, Plan};
use super::queue::{Queue, connect, name_of, number_of, record, topic_id};
use super::{EXCHANGE, PAUSE};
use crate::history::{AccountingEvent, ClientNo, MessageStep, QueueNo, QueueTotals};
use crate::oracle::program::Host;
use crate::rng::Rng;

/// The stride between the queue numbers of two clients.
const QUEUES_APART: QueueNo = 100;
/// The failed attempts to create a queue after which it gives up, once the faults have ended.
const SETTLING_ATTEMPTS: u32 = 3;
const DRAIN_MESSAGES: u32 = 1_000;
const DRAIN_BYTES: u32 = 32 << 10;
const DRAIN_WAIT_MS: u32 = 500;

pub(super) struct Owner {
    pub(super) host: Host,
    pub(super) rng: Rng,
    pub(super) native: Native,
    pub(super) sink_id: u64,
    /// The other queues have the following numbers.
    sink: QueueNo,
    last_queue: QueueNo,
}

impl Owner {
    /// Creates the sink. `None`: the cluster has no capacity for it.
    pub(super) async fn start(host: Host, rng: Rng, client: ClientNo) -> Option<Self> {
        let (native, sink) = (Native::new(&host), client * QUEUES_APART);
        let mut owner = Self { host, rng, native, sink_id: 0, sink, last_queue: sink };
        owner.sink_id = owner.define(sink, &Plan::default()).await?;
        record(&owner.host, AccountingEvent::Covered("accounting clients"));
        Some(owner)
    }

    pub(super) fn next_queue(&mut self) -> QueueNo {
        self.last_queue += 1;
        self.last_queue
    }

    pub(super) async fn create(&mut self, plan: Plan) -> Option<Queue> {
        let number = self.next_queue();
        let id = self.define(number, &plan).await?;
        Some(Queue::new(&self.host, number, id, plan))
    }

    /// Creates and binds a queue, and returns its id.
    async fn define(&mut self, queue: QueueNo, plan: &Plan) -> Option<u64> {
        let mut attempts = 0;
        while attempts < SETTLING_ATTEMPTS {
            if let Some(id) = self.try_define(queue, plan).await {
                return Some(id);
            }
            attempts += u32::from(self.host.is_settling());
            self.host.sleep(PAUSE).await;
        }
        None
    }

    async fn try_define(&mut self, queue: QueueNo, plan: &Plan) -> Option<u64> {
        let (name, sink, mut peer) = (name_of(queue), name_of(self.sink), connect(&self.host).await?);
        if plan.is_native {
            let (kind, settings) = (proto::TopicKind::Queue as i32, plan.native_settings(&sink));
            let request = proto::CreateTopic { name: name.clone(), kind, settings, ..Default::default() };
            self.native.call::<proto::CreateTopicOk>(&request).await;
        } else {
            peer.call(plan.declaration(&name, &sink)).await?;
            // No argument sets it. If this fails, the drain only takes longer.
            let set = [("lease_ms".into(), LEASE.into())].into();
            let request = proto::AlterTopic { name: name.clone(), set, if_version: None };
            self.native.call::<proto::AlterTopicOk>(&request).await;
        }
        let id = topic_id(&self.host, queue)?;
        peer.bind(&name, EXCHANGE, &name).await?;
        Some(id)
    }

    /// Drains these queues and the sink, and has the invariant check them. Returns the messages that the queues had.
    pub(super) async fn audit(&mut self, queues: &[Queue]) -> BTreeSet<u64> {
        let (mut found, mut totals, host) = (BTreeSet::new(), Vec::new(), self.host.clone());
        // Until the sink is empty, a redrive with an unknown outcome can refill a queue.
        for _ in 0..2 {
            totals.clear();
            for queue in queues {
                let consume = |leased: &Leased| {
                    found.insert(leased.message);
                    queue.record(leased.message, MessageStep::Consumed);
                };
                totals.push(self.drain(queue.number, consume).await);
            }
            self.drain(self.sink, |letter| record_letter(&host, letter)).await;
        }
        for (queue, totals) in queues.iter().zip(totals) {
            queue.record_in_flight();
            if !queue.exists() {
                queue.cover("unused queue deletions");
            }
            // A late declaration may have created it again.
            let totals = totals.filter(|_| !queue.plan.rules().is_temporary);
            record(&host, AccountingEvent::Drained(queue.number, totals));
        }
        found
    }

    /// Acknowledges messages until none is unsettled. `None`: the queue is gone.
    async fn drain(&mut self, queue: QueueNo, mut consume: impl FnMut(&Leased)) -> Option<QueueTotals> {
        let member = self.rng.draw() | 1;
        loop {
            let topic_id = topic_id(&self.host, queue)?;
            let describe = proto::DescribeWork { topic_id, ..Default::default() };
            let Some(work) = self.native.call::<proto::DescribeWorkOk>(&describe).await else { continue };
            if work.first_unsettled >= work.high_watermark {
                return Some(QueueTotals { appended: work.high_watermark, dropped: work.dropped });
            }
            self.host.set_status(format!("queue {queue} is not drained: {work:?}"));
            // A copy has no destination for the messages that were already dead in its point, and holds them.
            if work.dead_letter_error.contains("backup release") && work.ready + work.delayed + work.leased == 0 {
                let (action, job) = (proto::BackupAction::Release as i32, self.rng.draw());
                self.native
                    .call::<proto::BackupOk>(&proto::Backup {
                        action,
                        job,
                        topic: name_of(queue),
                        ..Default::default()
                    })
                    .await;
            }
            let (max_messages, max_bytes, max_wait_ms) = (DRAIN_MESSAGES, DRAIN_BYTES, DRAIN_WAIT_MS);
            let lease = proto::Lease { topic_id, member, max_messages, max_bytes, max_wait_ms, ..Default::default() };
            let request = self.native.send(&lease, Vec::new()).await;
            let leased = self.native.leased(request).await;
            leased.iter().for_each(&mut consume);
            if !leased.is_empty() {
                let tags = leased.iter().map(|one| one.tag).collect();
                let ack = proto::Settle { topic_id, member, tags, ..Default::default() };
                self.native.call::<proto::SettleOk>(&ack).await;
            }
        }
    }

    /// Names the queue's id, so that a late request spares a restored queue.
    pub(super) async fn delete(&mut self, queue: QueueNo) {
        while let Some(topic_id) = topic_id(&self.host, queue) {
            let queue = AmqpQueue { name: name_of(queue), ..Default::default() };
            let request = ChangeAmqp { topic_id, ..Change::DeleteQueue(queue).into() };
            self.native.call::<proto::ChangeAmqpOk>(&request).await;
            self.host.sleep(PAUSE / 10).await;
        }
    }

    /// A queue that expired later would change the catalog of the idle cluster.
    pub(super) async fn delete_queues(&mut self) {
        for queue in (self.sink..=self.last_queue).rev() {
            self.delete(queue).await;
        }
    }
}

fn record_letter(host: &Host, letter: &Leased) {
    let source = letter.record.header(header::DEAD_TOPIC).and_then(|name| number_of(name));
    let source = source.expect("a dead letter names its queue");
    record(host, AccountingEvent::Message(source, letter.message, MessageStep::DeadLettered));
}
