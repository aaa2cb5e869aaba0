//! Admission of cache requests. Reading needs the subscribe permission on the topic, and writing the publish permission.

use lockgate_catalog::TopicKind;
use lockgate_catalog::access::Action;
use lockgate_catalog::view::TopicView;
use lockgate_wire::cache::{MAX_ITEM_BYTES, MAX_KEY_BYTES, MAX_OPS, MAX_SCAN_KEYS};
use lockgate_wire::partitioner::partition_of_key;
use lockgate_wire::proto::{self, CacheAction, CacheOp};
use lockgate_wire::{Error, ErrorKind, PartitionId};

use crate::admission::{Admission, Admitted, at_most, find_partition, invalid};
use crate::api::{CacheRequest, PartitionRequest, ServiceRequest};

type Result<T = Admitted<'static>> = std::result::Result<T, Error>;

fn locate<'a>(
    admission: &mut Admission<'a>,
    (topic_id, partition): (u64, u32),
    action: Action,
) -> Result<(&'a TopicView, PartitionId)> {
    let topic = admission.identity.topic(admission.view, topic_id, action)?;
    if topic.kind != TopicKind::Cache {
        let message =
            format!("{} is not a cache; create one with: lockgate topic create NAME --kind cache", topic.name);
        return Err(invalid(message));
    }
    Ok((topic, find_partition(topic, partition)?))
}

pub(crate) fn execute(admission: &mut Admission<'_>, body: &proto::Cache) -> Result {
    let (target, is_write) = ((body.topic_id, body.partition), body.ops.iter().any(CacheOp::is_write));
    let (topic, partition) = locate(admission, target, if is_write { Action::Publish } else { Action::Subscribe })?;
    if is_write && body.ops.iter().any(CacheOp::is_read) {
        locate(admission, target, Action::Subscribe)?;
    }
    if body.ops.is_empty() {
        return Err(invalid("a cache request needs at least one operation"));
    }
    at_most("operations in one request", body.ops.len() as u64, MAX_OPS as u64)?;
    body.ops.iter().try_for_each(|op| check(op, topic, body.partition))?;
    let request = CacheRequest::Execute(body.ops.clone(), body.writer.filter(|_| is_write));
    Ok(Admitted::Partition(partition, PartitionRequest::Service(ServiceRequest::Cache(request))))
}

fn check(op: &CacheOp, topic: &TopicView, partition: u32) -> Result<()> {
    if CacheAction::try_from(op.action).is_err() {
        return Err(invalid(format!("unknown cache action {}; expected 0 to 5", op.action)));
    }
    at_most("bytes in a key", op.key.len() as u64, MAX_KEY_BYTES as u64)?;
    let (bytes, max) = (op.item_bytes() as u64, topic.config.max_batch_bytes.min(MAX_ITEM_BYTES as u64));
    if bytes > max && !op.value.is_empty() {
        let message = format!(
            "the key and value have {bytes} bytes, at most {max} are allowed; raise the topic's max_batch_bytes (up to \
             4MiB), or store less"
        );
        return Err(Error::new(ErrorKind::BatchTooLarge, message).with_limit(max));
    }
    match partition_of_key(&op.key, topic.partitions.len() as u32) {
        own if own == partition => Ok(()),
        own => Err(invalid(format!("a key belongs to partition {own}, but was sent to partition {partition}"))),
    }
}

pub(crate) fn scan(admission: &mut Admission<'_>, body: &proto::ScanCache) -> Result {
    let action = if body.limit == 0 { Action::View } else { Action::Subscribe };
    let (_, partition) = locate(admission, (body.topic_id, body.partition), action)?;
    at_most("keys in one scan", body.limit.into(), MAX_SCAN_KEYS.into())?;
    Ok(Admitted::Partition(
        partition,
        PartitionRequest::Service(ServiceRequest::Cache(CacheRequest::Scan(body.clone()))),
    ))
}

pub(crate) fn watch(admission: &mut Admission<'_>, body: &proto::WatchCache) -> Result {
    let (_, partition) = locate(admission, (body.topic_id, body.partition), Action::Subscribe)?;
    admission.long_poll(0, body.max_wait_ms)?;
    Ok(Admitted::Partition(
        partition,
        PartitionRequest::Service(ServiceRequest::Cache(CacheRequest::Watch(body.clone()))),
    ))
}
