//! Moves a share group forward and then back. After the faults, exactly the records from its last offset are unsettled.

use lockgate_wire::batch::{BatchBuilder, Codec, Record};
use lockgate_wire::partitioner::ANY_PARTITIONING;
use lockgate_wire::proto::{self, ShareTerms, ShareWork, ShareWorkOk, TopicKind};

use super::removals::Remover;
use crate::oracle::program::Host;
use crate::time::WALL_START_MS;

const STREAM: &str = "shared-stream";
const GROUP: &str = "restarted";
const RECORDS: u64 = 8;
const OFFSETS: [u64; 2] = [6, 2];

pub(super) async fn run(host: Host) {
    check(&mut Remover::new(host)).await;
}

/// `None`: a fault has left the expected state unknown.
async fn check(client: &mut Remover) -> Option<()> {
    let topic_id = client.create(STREAM, TopicKind::Stream, 1, &[("max_batch_bytes", "8KiB")]).await?;
    let share = Some(ShareTerms { lease_ms: 30_000, max_attempts: 5, starts: vec![4] });
    let create =
        proto::ChangeWorkGroup { topic: STREAM.into(), group: GROUP.into(), create: true, share, ..Default::default() };
    client.native.call::<proto::ChangeWorkGroupOk>(&create).await?;
    client.repeat::<proto::ListOffsetsOk>(&proto::ListOffsets { topic_id, ..Default::default() }).await.0?;
    let mut batch = BatchBuilder::new(Codec::None);
    let record = Record { key: None, value: None, headers: Vec::new(), timestamp_ms: WALL_START_MS };
    for _ in 0..RECORDS {
        batch.push(&record).expect("the batch is small");
    }
    let publish = proto::Publish {
        topic_id,
        partition: 0,
        ack: proto::Ack::Quorum as i32,
        partitioning_version: ANY_PARTITIONING,
    };
    client.native.call_with::<proto::PublishOk>(&publish, vec![batch.build(None)]).await?;
    for offset in OFFSETS {
        let restart = ShareWork { topic_id, group: GROUP.into(), start_at: Some(offset), ..Default::default() };
        let (Some(ShareWorkOk { .. }), false) = client.repeat(&restart).await else { return None };
    }
    client.await_settling().await;
    let describe = proto::DescribeWork { topic_id, group: GROUP.into(), ..Default::default() };
    let work: proto::DescribeWorkOk = client.repeat(&describe).await.0?;
    let is_right = (work.first_unsettled, work.ready) == (OFFSETS[1], RECORDS - OFFSETS[1]);
    client.check(
        is_right,
        "share group restarts",
        format!("after restarts at {OFFSETS:?}, a share group has {work:?}"),
    );
    Some(())
}
