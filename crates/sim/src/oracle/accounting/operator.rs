//! At most one intervention per queue: a purge, a redrive, or a second work group that is deleted again.

use lockgate_amqp::codec::QueuePurge;
use lockgate_engine::DropReason;
use lockgate_wire::proto;

use super::native::Native;
use super::queue::{Queue, connect, record};
use crate::history::{AccountingEvent, LetterRoute};
use crate::rng::Rng;
use crate::time::SECOND;

pub(super) async fn run(queue: &Queue, sink_id: u64, mut rng: Rng) {
    queue.host.sleep(rng.below(queue.plan.duration)).await;
    let (mut native, topic_id, rules) = (Native::new(&queue.host), queue.topic_id, queue.plan.rules());
    match rng.below(14) {
        0 => purge(queue, DropReason::Discarded, purge_over_amqp(queue)).await,
        1 => {
            let request = proto::Discard { topic_id, all: true, ..Default::default() };
            purge(queue, DropReason::Discarded, native.call::<proto::DiscardOk>(&request)).await
        }
        2 => {
            let request = proto::Purge { topic_id, partition: 0, before: None };
            purge(queue, DropReason::Retention, native.call::<proto::PurgeOk>(&request)).await
        }
        // The other group's dead letters would stand in for missing ones.
        3..5 if rules.letters != LetterRoute::Sink => add_and_delete_group(queue, &mut native).await,
        // A redriven letter could be deleted with a temporary queue.
        3..9 if rules.letters == LetterRoute::Sink && !rules.is_temporary => redrive(queue, sink_id, &mut native).await,
        _ => None,
    };
}

async fn purge<T>(queue: &Queue, reason: DropReason, request: impl Future<Output = Option<T>>) -> Option<()> {
    record(&queue.host, AccountingEvent::Purging(queue.number, reason));
    request.await?;
    record(&queue.host, AccountingEvent::Purged(queue.number));
    Some(())
}

async fn purge_over_amqp(queue: &Queue) -> Option<()> {
    let method = QueuePurge { queue: queue.name.as_str().into(), ..Default::default() };
    connect(&queue.host).await?.call(method).await.map(drop)
}

async fn add_and_delete_group(queue: &Queue, native: &mut Native) -> Option<()> {
    let group = proto::ChangeWorkGroup { topic: queue.name.clone(), group: "spare".into(), ..Default::default() };
    native.call::<proto::ChangeWorkGroupOk>(&proto::ChangeWorkGroup { create: true, ..group.clone() }).await?;
    queue.host.sleep(SECOND).await;
    let request = native.send(&proto::ChangeWorkGroup { delete: true, ..group }, Vec::new()).await;
    native.response(request).await?.ok().map(|_| queue.cover("work group deletions"))
}

async fn redrive(queue: &Queue, topic_id: u64, native: &mut Native) -> Option<()> {
    let listed: proto::ListMessagesOk = native.call(&proto::ListMessages { topic_id, ..Default::default() }).await?;
    let offsets = listed.messages.iter().map(|message| message.offset).collect();
    let request = proto::Redrive { topic_id, offsets, source_topic_id: queue.topic_id, ..Default::default() };
    let response: proto::RedriveOk = native.call(&request).await?;
    (response.redriven > 0).then(|| queue.cover("redrives"))
}
