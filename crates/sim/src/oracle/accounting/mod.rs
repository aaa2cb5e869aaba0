//! The accounting workload: queues with random combinations of the settings that remove messages, and of the ways to
//! publish and consume. It draws from a random stream of its own.
//!
//! Each client uses a few queues in turn, and has one *sink* for their dead letters. After the faults it drains them all.

mod consumer;
mod group_expiry;
mod lifetimes;
mod mirrors;
mod native;
mod operator;
mod owner;
mod plan;
mod policies;
mod publisher;
mod queue;
mod removals;
mod restarts;
mod restore;
mod share_consumer;
mod worker;

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use lockgate_amqp::codec::{QueueDeclare, QueueDelete};

pub use self::group_expiry::{GROUP_EXPIRY, group_expiry_oracle};
use self::owner::Owner;
use self::plan::{Consumption, Plan};
use self::publisher::Publisher;
use self::queue::{Queue, connect};
use super::Actor;
use super::program::Program;
use crate::frontends::Protocol;
use crate::history::ClientNo;
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

/// The value leaves the workload out of the regression seeds that predate it.
const STREAM: u64 = 0x6163_636f_0cf1_07f1;
const POLICY_STREAM: u64 = 0x706f_6c69_6379_0001;
const MIRROR_STREAM: u64 = 0x6d69_7272_6f72_0001;
/// Like `STREAM`, it leaves out the regression seeds that predate it.
const LIFETIME_STREAM: u64 = 0x6c69_6665_0000_025e;
const ACCOUNTING_PER_MILLE: u64 = 330;
const CLIENTS: ClientNo = 2;
const QUEUES_PER_CLIENT: usize = 4;

/// Every queue is bound to it, with its name as the routing key.
const EXCHANGE: &str = "amq.direct";
/// The time limit of a request. Longer than an unreachable node delays a declaration.
const TIMEOUT: Time = 8 * SECOND;
/// The pause before a retry or a poll.
const PAUSE: Time = 200 * MS;
/// The drain waits for the deliveries that dead connections hold, and a restore for the store.
const SETTLING_ALLOWANCE: Time = 120 * SECOND;

/// What the workload has to know about its cluster.
#[derive(Clone, Copy, Debug)]
pub struct AccountingScope {
    /// Queues can be backed up and restored.
    pub has_store: bool,
    /// Megabytes of messages would take minutes.
    pub has_slow_paths: bool,
}

/// The oracles of the workload, numbered from `first`. Empty for two thirds of the seeds.
pub fn accounting_oracles(seed: u64, first: ClientNo, scope: AccountingScope) -> Vec<Box<dyn Actor>> {
    let mut rng = Rng::new(seed ^ STREAM);
    if !rng.per_mille(ACCOUNTING_PER_MILLE) {
        return Vec::new();
    }
    let start = |client| {
        let rng = rng.fork();
        Program::start(client, Protocol::Amqp, SETTLING_ALLOWANCE, |host| async move {
            let Some(mut owner) = Owner::start(host, rng, client).await else { return };
            if client < first + CLIENTS {
                use_queues(&mut owner, scope).await;
            } else {
                restore::run(&mut owner).await;
            }
            owner.delete_queues().await;
        })
    };
    let next = first + CLIENTS + ClientNo::from(scope.has_store);
    let mut oracles: Vec<_> = (first..next).map(start).collect();
    oracles
        .push(Program::start(next, Protocol::Amqp, SETTLING_ALLOWANCE, |host| removals::use_cache(host, rng, scope)));
    oracles.push(Program::start(next + 1, Protocol::Amqp, SETTLING_ALLOWANCE, removals::use_groups));
    let mut rng = Rng::new(seed ^ POLICY_STREAM);
    if rng.coin() {
        oracles.push(Program::start(next + 2, Protocol::Amqp, SETTLING_ALLOWANCE, |host| policies::change(host, rng)));
    } else {
        oracles.push(Program::start(next + 2, Protocol::Amqp, SETTLING_ALLOWANCE, restarts::run));
    }
    let rng = Rng::new(seed ^ MIRROR_STREAM);
    oracles.push(Program::start(next + 3, Protocol::Amqp, SETTLING_ALLOWANCE, |host| mirrors::run(host, rng)));
    let mut rng = Rng::new(seed ^ LIFETIME_STREAM);
    if rng.coin() {
        oracles.push(Program::start(next + 4, Protocol::Amqp, SETTLING_ALLOWANCE, |host| lifetimes::run(host, rng)));
    }
    oracles
}

async fn use_queues(owner: &mut Owner, scope: AccountingScope) {
    let mut queues = Vec::new();
    while queues.len() < QUEUES_PER_CLIENT && !owner.host.is_settling() {
        let plan = Plan::draw(&mut owner.rng, scope);
        let Some(queue) = owner.create(plan).await else { break };
        use_queue(&queue, owner).await;
        queues.push(queue);
    }
    if let Some(queue) = owner.create(Plan::default()).await {
        race_with_deletion(&queue, owner.rng.fork()).await;
        queues.push(queue);
    }
    while !owner.host.is_settling() {
        owner.host.sleep(SECOND).await;
    }
    owner.audit(&queues).await;
}

/// Publishes to an empty queue during its deletion with `if-empty`. At most one of them may succeed.
async fn race_with_deletion(queue: &Queue, mut rng: Rng) -> Option<()> {
    let (mut peer, name) = (connect(&queue.host).await?, queue.name.as_str());
    // It waits for the queue's leader.
    peer.call(QueueDeclare { queue: name.into(), passive: true, ..Default::default() }).await?;
    peer.send(QueueDelete { queue: name.into(), if_empty: true, ..Default::default() });
    queue.host.sleep(rng.magnitude(MS / 10..=20 * MS)).await;
    Publisher::new(queue, rng).publish_natively().await;
    queue.cover("conditional deletions");
    peer.receive(queue.host.now() + TIMEOUT).await.map(drop)
}

/// Runs the queue's publisher, operator and consumers concurrently.
async fn use_queue(queue: &Queue, owner: &mut Owner) {
    let mut tasks: Vec<Pin<Box<dyn Future<Output = ()> + '_>>> = vec![
        Box::pin(Publisher::new(queue, owner.rng.fork()).run()),
        Box::pin(operator::run(queue, owner.sink_id, owner.rng.fork())),
    ];
    for &consumption in &queue.plan.consumers {
        let mut rng = owner.rng.fork();
        tasks.push(Box::pin(async move {
            // A late consumer finds a backlog.
            queue.host.sleep(rng.below(queue.plan.duration / 2)).await;
            match consumption {
                Consumption::Amqp(mode) => consumer::run(queue, mode, rng).await,
                Consumption::Lease if queue.number % 2 == 1 => share_consumer::run(queue, rng).await,
                Consumption::Lease => worker::run(queue, rng).await,
            }
        }));
    }
    poll_fn(|cx| {
        tasks.retain_mut(|task| task.as_mut().poll(cx).is_pending());
        if tasks.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}
