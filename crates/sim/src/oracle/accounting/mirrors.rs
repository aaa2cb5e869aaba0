//! Fills a mirror as two careless copiers would, beside a producer. After the faults, it has exactly the source's records
//! at their offsets and the copier's progress, and no copied offset has replaced a newer one.

use bytes::Bytes;
use lockgate_wire::batch::{self, BatchBuilder, Codec, Record};
use lockgate_wire::group::{GROUPS_TOPIC, coordinator_of};
use lockgate_wire::name::TopicName;
use lockgate_wire::partitioner::ANY_PARTITIONING;
use lockgate_wire::proto::{self, AppendMirror, CheckpointMirror, CheckpointMirrorOk, MirrorProgress, TopicKind};

use super::PAUSE;
use super::native::body_of;
use super::removals::Remover;
use crate::oracle::program::Host;
use crate::rng::Rng;
use crate::time::WALL_START_MS;

const STREAM: &str = "mirrored-stream";
const GROUP: &str = "mirrored";
const SOURCE_END: u64 = 400;

pub(super) async fn run(host: Host, mut rng: Rng) {
    let mut client = Remover::new(host);
    let settings = [("max_batch_bytes", "8KiB"), ("mirror", "source"), ("retention_ms", "1s")];
    let Some(topic_id) = client.create(STREAM, TopicKind::Stream, 1, &settings).await else { return };
    let (acknowledged, stored) = copy(&mut client, &mut rng, topic_id).await;
    check_offsets(&mut client, topic_id).await;
    client.await_settling().await;
    let (found, end) = read(&mut client, topic_id).await;
    let expected = Vec::from_iter((0..end).filter_map(|offset| Some((offset, source(offset)?))));
    let offsets = Vec::from_iter(found.iter().map(|(offset, _)| offset));
    let failure = format!("a mirror that was copied up to {acknowledged} ends at {end}, and has {offsets:?}");
    client.check(end >= acknowledged && found == expected, "mirrors", failure);
    let found = client.repeat::<CheckpointMirrorOk>(&CheckpointMirror { topic_id, ..Default::default() }).await.0;
    let is_kept = !stored || found.is_some_and(|ok| ok.progress == progress());
    client.check(is_kept, "mirrors", format!("a mirror's progress is {found:?}"));
}

/// The source's record at an offset. The timestamps are out of order, and older than the retention.
fn source(offset: u64) -> Option<Record> {
    let (value, timestamp_ms) = (Some(offset.to_string().into()), WALL_START_MS - 9_000 + (offset * 7 % 50) as i64);
    (offset % 7 > 2).then(|| Record { value, timestamp_ms, ..Record::default() })
}

fn batch_at(offset: u64) -> Option<Bytes> {
    let mut builder = BatchBuilder::new(Codec::None);
    builder.push(&source(offset)?).expect("the batch is small");
    Some([&offset.to_be_bytes()[..], &builder.build(None)[8..]].concat().into())
}

fn progress() -> Option<MirrorProgress> {
    Some(MirrorProgress { source_end: SOURCE_END, ..Default::default() })
}

/// Returns the end of the acknowledged appends, and whether the progress was stored.
async fn copy(client: &mut Remover, rng: &mut Rng, topic_id: u64) -> (u64, bool) {
    let (mut acknowledged, mut stored) = (0, false);
    while acknowledged < SOURCE_END && !client.host.is_settling() {
        client.host.sleep(rng.below(2 * PAUSE)).await;
        let bounds =
            client.attempt::<proto::ListOffsetsOk>(&proto::ListOffsets { topic_id, ..Default::default() }).await;
        let Ok(proto::ListOffsetsOk { high_watermark, .. }) = bounds else { continue };
        let mut requests = Vec::new();
        for offset in [high_watermark, high_watermark + rng.below(4)] {
            let append = AppendMirror { topic_id, partition: 0, offset, end_offset: offset + 1 + rng.below(6) };
            let batches = (offset..append.end_offset).filter_map(batch_at).collect();
            requests.push((client.native.send(&append, batches).await, append.end_offset));
        }
        if rng.per_mille(100) {
            let publish = proto::Publish { topic_id, partitioning_version: ANY_PARTITIONING, ..Default::default() };
            requests.push((client.native.send(&publish, batch_at(3).into_iter().collect()).await, 0));
        }
        for (request, end) in requests {
            if let Some(Ok(_)) = client.native.response(request).await {
                acknowledged = acknowledged.max(end);
            }
        }
        let checkpoint = CheckpointMirror { topic_id, partition: 0, progress: progress() };
        stored = stored || client.attempt::<CheckpointMirrorOk>(&checkpoint).await.is_ok();
    }
    (acknowledged, stored)
}

/// Returns the records and the log's end.
async fn read(client: &mut Remover, topic_id: u64) -> (Vec<(u64, Record)>, u64) {
    let (mut records, mut offset) = (Vec::new(), 0);
    loop {
        let request = client.native.send(&proto::Fetch { topic_id, offset, ..Default::default() }, Vec::new()).await;
        let Some(frame) = client.native.success(request).await else { continue };
        let fetched: proto::FetchOk = body_of(&frame);
        for decoded in batch::split(frame.payload).map(|one| batch::decode(one?, 1 << 20)) {
            records.extend(decoded.expect("batches are valid").records.into_iter().map(|(at, record)| (at.0, record)));
        }
        offset = fetched.next_offset;
        if offset >= fetched.high_watermark {
            return (records, offset);
        }
    }
}

/// Commits two copies and then an ordinary offset, each followed by copies that have to be rejected.
async fn check_offsets(client: &mut Remover, mirror: u64) {
    let Some(topic_id) = client.host.catalog().topic_by_name(GROUPS_TOPIC).map(|topic| topic.id.0) else { return };
    let partition = coordinator_of(&TopicName::parse(GROUP).expect("the name is valid"));
    let commit = |copy_number| {
        let offsets = vec![proto::GroupOffset { topic_id: mirror, copy_number, ..Default::default() }];
        proto::CommitOffsets { topic_id, partition, group: GROUP.into(), offsets, ..Default::default() }
    };
    // It finds the coordinator.
    let describe = proto::DescribeGroup { topic_id, partition, group: GROUP.into(), offsets_from: None };
    client.repeat::<proto::DescribeGroupOk>(&describe).await;
    for (number, stale) in [(1, [1, 3]), (2, [1, 2]), (0, [1, 3])] {
        let Ok(proto::CommitOffsetsOk {}) = client.attempt(&commit(number)).await else { return };
        for other in stale {
            let result = client.attempt::<proto::CommitOffsetsOk>(&commit(other)).await;
            client.check(
                result.is_err(),
                "copied offsets",
                format!("copy {other} of an offset replaced copy {number}"),
            );
            if result != Err(lockgate_wire::ErrorKind::VersionMismatch) {
                return;
            }
        }
    }
}
