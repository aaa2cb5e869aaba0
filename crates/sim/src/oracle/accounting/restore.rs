//! Restores a delay queue beside the live one, and another under its own name after a deletion.
//!
//! The queue is drained after its backup. Whatever that finds was unsettled in the point, so the restore must have it.

use std::collections::BTreeSet;
use std::slice;

use lockgate_catalog::archive::Restore;
use lockgate_wire::proto::{self, BackupAction};
use lockgate_wire::{Error, ErrorKind};

use super::PAUSE;
use super::native::body_of;
use super::owner::Owner;
use super::plan::Plan;
use super::publisher::Publisher;
use super::queue::{Queue, name_of, topic_id};
use crate::history::{MessageStep, Observation, QueueNo};
use crate::oracle::full_name;
use crate::oracle::program::Host;
use crate::oracle::topic_creator::is_transient;
use crate::time::{MS, SECOND};

const TTL_MS: u64 = 3_000;
const MESSAGES: u64 = 10;
/// The point has expired, a late declaration has taken the name, or the cluster lacks brokers or features.
const REFUSALS: [ErrorKind; 4] =
    [ErrorKind::InvalidRequest, ErrorKind::TopicExists, ErrorKind::LimitReached, ErrorKind::NotSupported];

struct Backup {
    source: Queue,
    point: String,
    /// Messages that are unsettled in the point.
    messages: BTreeSet<u64>,
}

pub(super) async fn run(owner: &mut Owner) {
    // The status shows only the latest restore, so the stream's restorer has to see its own end first.
    while owner.host.is_restore_pending() {
        owner.host.sleep(PAUSE).await;
    }
    let first = owner.rng.coin();
    for is_copy in [first, !first] {
        let Some(backup) = back_up(owner).await else { continue };
        let restored = if is_copy { restore_copy(owner, backup).await } else { restore_deleted(owner, backup).await };
        let Some(queue) = restored else { continue };
        // Gives the messages time to expire, should the hold miss them.
        owner.host.sleep(TTL_MS * MS + SECOND).await;
        owner.audit(slice::from_ref(&queue)).await;
        queue.cover(if is_copy { "restored queue copies" } else { "restored deleted queues" });
        while own_restore(&owner.host, queue.number).is_some_and(|restore| !restore.is_done) {
            owner.host.sleep(PAUSE).await;
        }
    }
    // Last, because a late request would cancel a later restore.
    cancel(owner).await;
}

/// Cancels the restore of a copy, which must leave the live queue alone.
async fn cancel(owner: &mut Owner) {
    let plan = Plan::for_restore(&mut owner.rng, TTL_MS);
    let Some(live) = owner.create(plan).await else { return };
    publish(&live, owner).await;
    let job = |action: BackupAction| proto::Backup { action: action as i32, ..Default::default() };
    let (topic, name) = (live.name.clone(), name_of(owner.next_queue()));
    run_job(owner, job(BackupAction::Create)).await;
    run_job(owner, proto::Backup { topic, name, ..job(BackupAction::Restore) }).await;
    if run_job(owner, job(BackupAction::Cancel)).await.is_some() {
        live.cover("cancelled restores");
    }
    owner.audit(slice::from_ref(&live)).await;
}

async fn back_up(owner: &mut Owner) -> Option<Backup> {
    let plan = Plan::for_restore(&mut owner.rng, TTL_MS);
    let source = owner.create(plan).await?;
    publish(&source, owner).await;
    let created = run_job(owner, proto::Backup { action: BackupAction::Create as i32, ..Default::default() }).await;
    let messages = owner.audit(slice::from_ref(&source)).await;
    // An unconfirmed publish may have arrived after the point. The last burst is confirmed.
    let messages = messages.into_iter().filter(|message| message + MESSAGES > source.published.get()).collect();
    let pause = owner.rng.below(2 * TTL_MS * MS);
    owner.host.sleep(pause).await;
    Some(Backup { source, point: created?.points.pop()?.id, messages })
}

/// Publishes one confirmed burst, as soon as the queue is open.
async fn publish(queue: &Queue, owner: &mut Owner) {
    let mut publisher = Publisher::new(queue, owner.rng.fork());
    while publisher.publish(MESSAGES, true).await.is_none() {
        owner.host.sleep(PAUSE / 4).await;
    }
}

async fn restore_copy(owner: &mut Owner, backup: Backup) -> Option<Queue> {
    let number = owner.next_queue();
    // None of the source's rules may act on the copy.
    restore(owner, &backup, number, Plan::default()).await
}

async fn restore_deleted(owner: &mut Owner, backup: Backup) -> Option<Queue> {
    let source = &backup.source;
    owner.delete(source.number).await;
    let queue = restore(owner, &backup, source.number, source.plan.clone()).await?;
    queue.published.set(source.published.get());
    publish(&queue, owner).await;
    let releases = owner.rng.coin();
    if releases || queue.plan.own_ttl_ms.is_some() {
        backup.messages.iter().for_each(|message| queue.record(*message, MessageStep::MayExpire));
    }
    if releases {
        let (action, topic) = (BackupAction::Release as i32, queue.name.clone());
        run_job(owner, proto::Backup { action, topic, ..Default::default() }).await;
    }
    Some(queue)
}

/// Returns once the queue is in the catalog, which is before it opens.
async fn restore(owner: &mut Owner, backup: &Backup, number: QueueNo, plan: Plan) -> Option<Queue> {
    let request = proto::Backup {
        action: BackupAction::Restore as i32,
        point: backup.point.clone(),
        topic: backup.source.name.clone(),
        name: if number == backup.source.number { String::new() } else { name_of(number) },
        ..Default::default()
    };
    // Even after a refusal, an earlier attempt may have started it.
    run_job(owner, request).await;
    let id = loop {
        let Restore { topics, is_done, has_failed, .. } = own_restore(&owner.host, number)?;
        if let Some(id) = topics.into_values().next() {
            break id;
        }
        // A restore that has ended no longer lists its topics.
        if is_done {
            break topic_id(&owner.host, number).filter(|_| !has_failed).unwrap_or(0);
        }
        owner.host.sleep(PAUSE / 20).await;
    };
    // It is left out if a late declaration has taken its name.
    if id == 0 && topic_id(&owner.host, number).is_some() {
        return None;
    }
    let queue = Queue::new(&owner.host, number, id, plan);
    backup.messages.iter().for_each(|message| queue.record(*message, MessageStep::Restored));
    Some(queue)
}

fn own_restore(host: &Host, queue: QueueNo) -> Option<Restore> {
    let catalog = host.catalog();
    let restore: &Restore = catalog.backups.restore.as_ref()?;
    (restore.name == full_name(&name_of(queue))).then(|| restore.clone())
}

/// Repeats a job until it is done. `None`: it was refused.
async fn run_job(owner: &mut Owner, mut request: proto::Backup) -> Option<proto::BackupOk> {
    loop {
        // The leader keeps a failed job's result.
        request.job = owner.rng.draw();
        match poll_job(owner, &request).await {
            Ok(response) => return Some(response),
            Err(error) if is_transient(&error) => owner.host.sleep(PAUSE).await,
            Err(error) if REFUSALS.contains(&error.kind) => return None,
            Err(error) => owner.host.record(Observation::Unexpected(format!("{request:?} failed: {error}"))),
        }
    }
}

async fn poll_job(owner: &mut Owner, request: &proto::Backup) -> Result<proto::BackupOk, Error> {
    // Short at first, so that the client is back before a restored queue opens.
    let mut pause = PAUSE / 20;
    loop {
        let id = owner.native.send(request, Vec::new()).await;
        let response = owner.native.response(id).await.transpose()?.as_ref().map(body_of::<proto::BackupOk>);
        if let Some(response) = response.filter(|response| response.is_done) {
            return Ok(response);
        }
        owner.host.sleep(pause).await;
        pause = PAUSE.min(pause * 3 / 2);
    }
}
