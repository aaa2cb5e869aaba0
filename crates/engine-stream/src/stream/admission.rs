//! Admission of requests about records, cursors and producers.

use bytes::Bytes;
use lockgate_catalog::access::Action;
use lockgate_catalog::access::quota::Quota;
use lockgate_catalog::access::tenant::tenant_of;
use lockgate_catalog::features::{DURABLE_LEASES, KAFKA, MONITORING, TRANSACTIONS};
use lockgate_catalog::settings::MinAck;
use lockgate_consensus::LARGE_ENTRY_BYTES;
use lockgate_engine_base::admission::{
    Admission, Admitted, Source, at_most, check_feature, check_node_limit, check_open, check_writable, find_partition,
    invalid, page, with_records,
};
use lockgate_engine_base::api::{PartitionRequest, SearchLimits, Start, StreamRequest};
use lockgate_engine_base::config::limits::READ_RATE_PART;
use lockgate_engine_group::transaction::admission::check_kind;
use lockgate_wire::filter::Filter;
use lockgate_wire::name::check_cursor_name;
use lockgate_wire::proto::start_position::At;
use lockgate_wire::proto::{self, Ack};
use lockgate_wire::search::{MAX_MATCHES, Matcher};
use lockgate_wire::{Error, ErrorKind, Offset, PartitionId, ProducerId, ReplicaId, TopicId, WallMs};

use super::dedup::{ID_BYTES, PAIR_BYTES_MAX};
use super::inspection::inspect;

pub fn publish(
    admission: &mut Admission<'_>,
    body: &proto::Publish,
    batch: &Bytes,
) -> Result<Admitted<'static>, Error> {
    let is_routed = matches!(admission.source, Source::Router | Source::Gateway);
    let topic = with_records(admission.identity.destination(admission.view, body.topic_id, is_routed)?)?;
    let partition = find_partition(topic, body.partition)?;
    check_writable(topic)?;
    let ack = Ack::try_from(body.ack)
        .map_err(|_| invalid(format!("unknown acknowledgement level {}; expected 0, 1 or 2", body.ack)))?;
    // A dead letter is larger than its original, and has nowhere else to go.
    let max = if admission.source == Source::Broker { u64::MAX } else { topic.config.max_batch_bytes };
    let (header, mut ids) = inspect(topic, batch, u32::try_from(max).unwrap_or(u32::MAX))?;
    check_node_limit(admission, "a batch", batch.len() as u64)?;
    // A field that was never filled in: every batch but the first would count as a duplicate.
    if header.producer_id == 0 {
        let message = "producer id 0 is invalid; use -1 for a non-idempotent batch, or the id from InitProducer";
        return Err(Error::new(ErrorKind::BadBatch, message));
    }
    if header.is_transactional() {
        check_feature(admission, TRANSACTIONS)?;
        check_kind(topic)?;
        // The id of an aborted record would suppress its retry.
        ids.clear();
    }
    if !ids.is_empty() {
        check_feature(admission, DURABLE_LEASES)?;
        let max = (admission.node.journal.max_write_bytes as usize / 2)
            .min(PAIR_BYTES_MAX - batch.len().min(LARGE_ENTRY_BYTES))
            / ID_BYTES;
        if ids.len() > max {
            let message =
                format!("a batch has {} deduplication ids, at most {max} fit with it; send smaller batches", ids.len());
            return Err(Error::new(ErrorKind::BatchTooLarge, message).with_limit(max as u64));
        }
    }
    if ack != Ack::Quorum && header.producer().is_some() {
        return Err(invalid("a batch from an idempotent producer requires acknowledgement level quorum"));
    }
    // Raised, not rejected: a client that waits for no response would never learn that its records are lost.
    let ack = match (topic.config.min_ack, ack) {
        (MinAck::Quorum, _) => Ack::Quorum,
        (MinAck::Leader, Ack::None) => Ack::Leader,
        _ => ack,
    };
    let partitioning_version = body.partitioning_version;
    let batch = batch.clone();
    Ok(stream(partition, StreamRequest::Publish { ack, partitioning_version, header, ids: ids.into(), batch }))
}

pub fn subscribe(admission: &mut Admission<'_>, body: &proto::Subscribe) -> Result<Admitted<'static>, Error> {
    let subscription = admission.subscription_id(body.subscription_id)?;
    let partition = admission.locate(body.topic_id, body.partition, Action::Subscribe)?;
    let start = start(body)?;
    let credit = body.credit_bytes;
    let filter = Filter::new(body.filter.clone())?;
    Ok(stream(partition, StreamRequest::Subscribe { subscription, start, credit, filter }))
}

pub fn fetch(admission: &mut Admission<'_>, body: &proto::Fetch) -> Result<Admitted<'static>, Error> {
    let partition = admission.locate(body.topic_id, body.partition, Action::Subscribe)?;
    let max_bytes = admission.long_poll(body.max_bytes, body.max_wait_ms)?;
    let max_wait_ms = body.max_wait_ms;
    let offset = Offset(body.offset);
    let isolation = isolation(body.isolation)?;
    Ok(stream(
        partition,
        StreamRequest::Fetch { offset, max_bytes, max_wait_ms, isolation, known_epoch: body.known_epoch },
    ))
}

pub fn read_index(admission: &Admission<'_>, body: &proto::ReadIndex) -> Result<Admitted<'static>, Error> {
    if admission.source != Source::Broker {
        return Err(Error::new(ErrorKind::Forbidden, "only brokers send ReadIndex; use ListOffsets"));
    }
    let partition = PartitionId { topic: TopicId(body.topic_id), partition: body.partition };
    Ok(Admitted::Partition(partition, PartitionRequest::ReadIndex(ReplicaId(body.replica))))
}

pub fn search(admission: &mut Admission<'_>, body: &proto::Search) -> Result<Admitted<'static>, Error> {
    let partition = admission.locate(body.topic_id, body.partition, Action::Subscribe)?;
    check_feature(admission, MONITORING)?;
    at_most("records", body.max_records.into(), MAX_MATCHES.into())?;
    let max_records = if body.max_records == 0 { MAX_MATCHES } else { body.max_records } as usize;
    let matcher = Box::new(Matcher::new(&body.query.clone().unwrap_or_default())?);
    let offsets = Offset(body.offset)..Offset(body.end_offset.unwrap_or(u64::MAX));
    let view = admission.view;
    let tenant = view.topic(partition.topic).and_then(|topic| view.access.tenants.get(tenant_of(&topic.name)?));
    let of_tenant = tenant.and_then(|tenant| tenant.quotas.get(Quota::ReadRate.name()).copied());
    let own =
        admission.identity.principal().and_then(|own| view.access.quotas.limit(own.kind, &own.name, Quota::ReadRate));
    let max_scanned_bytes = own.into_iter().chain(of_tenant).min().map_or(u64::MAX, |rate| rate / READ_RATE_PART);
    Ok(stream(
        partition,
        StreamRequest::Search { matcher, offsets, limits: SearchLimits { max_records, max_scanned_bytes } },
    ))
}

pub fn measure_lag(admission: &mut Admission<'_>, body: &proto::MeasureLag) -> Result<Admitted<'static>, Error> {
    let partition = admission.locate(body.topic_id, body.partition, Action::Subscribe)?;
    check_feature(admission, MONITORING)?;
    Ok(stream(partition, StreamRequest::MeasureLag { offset: Offset(body.offset), may_read: body.may_read }))
}

pub fn adopt_producer(admission: &mut Admission<'_>, body: &proto::AdoptProducer) -> Result<Admitted<'static>, Error> {
    let partition = admission.locate(body.topic_id, body.partition, Action::Publish)?;
    check_feature(admission, KAFKA)?;
    let producer = ProducerId(body.producer_id);
    let sequence = body.sequence;
    Ok(stream(partition, StreamRequest::AdoptProducer { producer, sequence }))
}

pub fn list_offsets(admission: &mut Admission<'_>, body: &proto::ListOffsets) -> Result<Admitted<'static>, Error> {
    let time = body.timestamp_ms.map(WallMs);
    let isolation = isolation(body.isolation)?;
    let action = if body.is_monitor { Action::View } else { Action::Subscribe };
    let topic = check_open(admission.view, admission.identity.topic(admission.view, body.topic_id, action)?)?;
    let partition = find_partition(with_records(topic)?, body.partition)?;
    Ok(stream(partition, StreamRequest::ListOffsets { time, isolation, known_epoch: body.known_epoch }))
}

pub fn commit_cursor(admission: &mut Admission<'_>, body: &proto::CommitCursor) -> Result<Admitted<'static>, Error> {
    let request = StreamRequest::CommitCursor {
        name: cursor_name(&body.name)?,
        offset: Offset(body.offset),
        force: body.force,
        after_epoch: body.after_epoch,
    };
    read(admission, body.topic_id, body.partition, request)
}

pub fn get_cursor(admission: &mut Admission<'_>, body: &proto::GetCursor) -> Result<Admitted<'static>, Error> {
    let name = cursor_name(&body.name)?;
    read(admission, body.topic_id, body.partition, StreamRequest::GetCursor { name })
}

pub fn list_cursors(admission: &mut Admission<'_>, body: &proto::ListCursors) -> Result<Admitted<'static>, Error> {
    let after = body.after.clone();
    let limit = page(body.limit);
    read(admission, body.topic_id, body.partition, StreamRequest::ListCursors { after, limit })
}

pub fn delete_cursor(admission: &mut Admission<'_>, body: &proto::DeleteCursor) -> Result<Admitted<'static>, Error> {
    let name = cursor_name(&body.name)?;
    read(admission, body.topic_id, body.partition, StreamRequest::DeleteCursor { name })
}

pub fn purge(admission: &mut Admission<'_>, body: &proto::Purge) -> Result<Admitted<'static>, Error> {
    let partition = admission.locate(body.topic_id, body.partition, Action::Delete)?;
    Ok(stream(partition, StreamRequest::Purge { before: body.before.map(Offset) }))
}

fn read(
    admission: &mut Admission<'_>,
    topic_id: u64,
    partition: u32,
    request: StreamRequest,
) -> Result<Admitted<'static>, Error> {
    Ok(stream(admission.locate(topic_id, partition, Action::Subscribe)?, request))
}

pub(super) fn stream(partition: PartitionId, request: StreamRequest) -> Admitted<'static> {
    Admitted::Partition(partition, PartitionRequest::Stream(request))
}

fn isolation(level: i32) -> Result<proto::Isolation, Error> {
    level.try_into().map_err(|_| invalid(format!("unknown isolation level {level}; expected 0, 1 or 2")))
}

fn cursor_name(name: &str) -> Result<String, Error> {
    check_cursor_name(name)?;
    Ok(name.to_owned())
}

fn start(body: &proto::Subscribe) -> Result<Start, Error> {
    Ok(match body.start.as_ref().and_then(|start| start.at.as_ref()) {
        None => return Err(invalid("a subscription needs a start position")),
        Some(At::Earliest(_)) => Start::Earliest,
        Some(At::Latest(_)) => Start::Latest,
        Some(At::Offset(offset)) => Start::Offset(Offset(*offset), body.after_epoch),
        Some(At::TimestampMs(time)) => Start::Time(WallMs(*time)),
        Some(At::Last(count)) => Start::Last(*count),
        Some(At::Cursor(name)) => Start::Cursor(cursor_name(name)?),
    })
}
