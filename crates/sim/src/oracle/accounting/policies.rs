//! Keeps changing the policies of the queues in use. Their limits are never reached, so they must remove nothing. Nor
//! may a time to live of a few milliseconds remove a message that was confirmed before it was set, nor may any
//! rule that a queue suspends.

use lockgate_wire::batch::{BatchBuilder, Codec, Record};
use lockgate_wire::proto::change_amqp::Change;
use lockgate_wire::proto::{self, AmqpPolicy, AmqpQueue, ChangeAmqp};

use super::plan::LONG_MS;
use super::queue::record;
use super::removals::Remover;
use crate::history::AccountingEvent;
use crate::oracle::program::Host;
use crate::rng::Rng;
use crate::time::SECOND;

/// The queue with that message. No other policy matches its name.
const BACKLOG: &str = "earlier-backlog";
/// It has the same policies, and settings that would each remove its message at once.
const SUSPENDED: &str = "earlier-backlog-suspended";
const SUSPENDED_RULES: [(&str, &str); 4] =
    [("suspend", "all"), ("message_ttl_ms", "1"), ("max_ready_messages", "0"), ("idle_expiry_ms", "1")];

pub(super) async fn change(host: Host, mut rng: Rng) {
    let mut client = Remover::new(host.clone());
    let (name, settings) = if rng.per_mille(500) { (BACKLOG, &[][..]) } else { (SUSPENDED, &SUSPENDED_RULES[..]) };
    let backlog = publish_backlog(&mut client, name, settings).await;
    while !host.is_settling() {
        let (key, limit, pattern) = if rng.per_mille(300) {
            ("message-ttl", rng.below(3), BACKLOG)
        } else {
            let key = *rng.pick(&["max-length", "message-ttl"]);
            (key, LONG_MS / 2 + rng.below(100), *rng.pick(&["[0-9]$", "[024]$", "[123]$"]))
        };
        let policy = Some(Box::new(AmqpPolicy {
            name: rng.below(3).to_string(),
            is_operator: rng.per_mille(300),
            pattern: pattern.into(),
            priority: rng.below(3) as i32,
            definition: [(key.into(), (limit as i64).into())].into(),
            ..Default::default()
        }));
        let (set_policy, delete_policy) = if rng.per_mille(750) { (policy, None) } else { (None, policy) };
        let request = ChangeAmqp { set_policy, delete_policy, ..Default::default() };
        if client.attempt::<proto::ChangeAmqpOk>(&request).await.is_ok() {
            record(&host, AccountingEvent::Covered("policy changes"));
        }
        host.sleep(rng.within(SECOND / 5..=2 * SECOND)).await;
    }
    let Some((topic_id, offset)) = backlog else { return };
    let describe = proto::DescribeWork { topic_id, ..Default::default() };
    if let (Some(work), _) = client.repeat::<proto::DescribeWorkOk>(&describe).await {
        let failure = format!("a later policy or a suspended rule has removed message {offset}: {work:?}");
        client.check(work.first_unsettled <= offset, "backlogs before a policy", failure);
    }
}

/// Returns the queue's id and the offset of a confirmed message. `None`: the faults have ended first.
async fn publish_backlog(client: &mut Remover, name: &str, settings: &[(&str, &str)]) -> Option<(u64, u64)> {
    let arguments = [("x-lockgate-max-batch-bytes".to_owned(), "8KiB".into())].into();
    let queue = AmqpQueue { name: name.into(), durable: true, arguments, ..Default::default() };
    let (declaration, mut batch) = (ChangeAmqp::from(Change::DeclareQueue(queue)), BatchBuilder::new(Codec::None));
    batch.push(&Record { value: Some("earlier".into()), ..Record::default() }).expect("the batch is small");
    let batch = batch.build(None);
    while !client.host.is_settling() {
        let Some(proto::ChangeAmqpOk { topic_id, .. }) = client.native.call(&declaration).await else { continue };
        let set = settings.iter().map(|&(setting, value)| (setting.into(), value.into())).collect();
        let alter = proto::AlterTopic { name: name.into(), set, if_version: None };
        if !settings.is_empty() && client.native.call::<proto::AlterTopicOk>(&alter).await.is_none() {
            continue;
        }
        let request =
            proto::Publish { topic_id, partition: 0, ack: proto::Ack::Quorum as i32, partitioning_version: 1 };
        if let Some(confirmed) = client.native.call_with::<proto::PublishOk>(&request, vec![batch.clone()]).await {
            return Some((topic_id, confirmed.base_offset));
        }
    }
    None
}
