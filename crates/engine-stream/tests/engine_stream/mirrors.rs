//! Mirrors: appends at given offsets, through a gateway.

use std::ops::Range;

use bytes::Bytes;
use lockgate_engine_testkit::*;
use lockgate_wire::batch::Producer;
use lockgate_wire::proto::{self, MirrorProgress, TopicKind};
use lockgate_wire::{Error, ErrorKind, ProducerId, Reason};

const ORDERS: (&str, u32) = ("orders", 0);
/// A timestamp in 1970.
const OLD: i64 = 1_000;

struct Rig {
    brokers: Brokers,
    topic_id: u64,
}

fn at(offset: u64, batch: &Bytes) -> Vec<u8> {
    [&offset.to_be_bytes(), &batch[8..]].concat()
}

impl Rig {
    fn new(settings: &[(&str, &str)]) -> Self {
        let mut brokers = Brokers::new(Layout::Gateway);
        let topic_id = brokers.create("orders", TopicKind::Stream, 1, &[settings, &[("mirror", "source")]].concat());
        Self { brokers, topic_id }
    }

    fn append(&mut self, offsets: Range<u64>, batches: &[Vec<u8>]) -> Result<(), ErrorKind> {
        let append = proto::AppendMirror {
            topic_id: self.topic_id,
            partition: 0,
            offset: offsets.start,
            end_offset: offsets.end,
        };
        self.brokers.call_with(ORDERS, &append, batches.concat().into()).map(drop).map_err(|error| error.kind)
    }

    fn publish(&mut self) -> Result<u64, Error> {
        let response = self.brokers.call_with(ORDERS, &publish(self.topic_id, 0), batch(&["own"]))?;
        Ok(response.message::<proto::PublishOk>().unwrap().base_offset)
    }

    fn set_mirror(&mut self, value: &str) -> Result<proto::AlterTopicOk, Error> {
        self.brokers.manage(&proto::AlterTopic {
            name: "orders".into(),
            set: pairs(&[("mirror", value)]),
            if_version: None,
        })
    }

    fn offsets(&mut self) -> proto::ListOffsetsOk {
        self.brokers.call(ORDERS, &proto::ListOffsets { topic_id: self.topic_id, ..Default::default() }).unwrap()
    }

    fn checkpoint(&mut self, copied_end: Option<u64>) -> Option<u64> {
        let progress = copied_end.map(|copied_end| MirrorProgress { copied_end, ..Default::default() });
        let request = proto::CheckpointMirror { topic_id: self.topic_id, partition: 0, progress };
        self.brokers.call::<_, proto::CheckpointMirrorOk>(ORDERS, &request).unwrap().progress.map(|one| one.copied_end)
    }
}

#[test]
fn records_and_progress_survive_restarts() {
    const FAR: u64 = 10 << 32;
    let mut rig = Rig::new(&[]);
    rig.append(0..FAR + 9, &[at(FAR, &batch(&["a", "b"])), at(FAR + 5, &batch(&["c"]))]).unwrap();
    assert_eq!([None, Some(FAR), Some(3)].map(|end| rig.checkpoint(end)), [None, Some(FAR), Some(FAR)]);
    rig.brokers.crash_all(100);
    rig.brokers.restart_gracefully();
    let fetch = proto::Fetch { topic_id: rig.topic_id, ..Default::default() };
    let fetched = records(rig.brokers.call_with(ORDERS, &fetch, Bytes::new()).unwrap().payload);
    assert_eq!(fetched, [(FAR, "a".into()), (FAR + 1, "b".into()), (FAR + 5, "c".into())]);
    assert_eq!((rig.offsets().high_watermark, rig.offsets().records_end), (FAR + 9, Some(FAR + 6)));
    assert_eq!(rig.checkpoint(None), Some(FAR));
}

#[test]
fn rejects_appends_that_do_not_continue_the_log() {
    use ErrorKind::{BadBatch, InvalidRequest, VersionMismatch};
    let mut rig = Rig::new(&[]);
    let two = batch(&["a", "b"]);
    let numbered = numbered_batch(&["a"], Some(Producer { id: ProducerId(5), epoch: 0, base_sequence: 0 }));
    rig.append(0..2, &[at(0, &two)]).unwrap();
    for (offsets, batches, kind) in [
        (0..2, vec![at(0, &two)], VersionMismatch),
        (3..5, vec![at(3, &two)], VersionMismatch),
        (2..3, vec![at(2, &two)], InvalidRequest),
        (2..9, vec![at(2, &two), at(3, &two)], InvalidRequest),
        (2..9, vec![at(u64::MAX, &two)], InvalidRequest),
        (2..2, vec![], InvalidRequest),
        (2..1 << 50, vec![], InvalidRequest),
        (2..9, vec![at(2, &numbered)], BadBatch),
        (2..9, vec![at(2, &two.slice(..65))], BadBatch),
    ] {
        assert_eq!(rig.append(offsets.clone(), &batches), Err(kind), "{offsets:?}");
    }
    assert_eq!(rig.offsets().high_watermark, 2);
}

#[test]
fn opening_replaces_the_copier_with_producers_for_good() {
    let mut rig = Rig::new(&[]);
    rig.append(0..7, &[]).unwrap();
    assert_eq!(rig.publish().unwrap_err().reason(), Some(Reason::Mirror));
    rig.set_mirror("").unwrap();
    assert_eq!((rig.publish(), rig.append(8..9, &[])), (Ok(7), Err(ErrorKind::VersionMismatch)));
    assert_eq!(rig.set_mirror("source").unwrap_err().kind, ErrorKind::InvalidSetting);
}

#[test]
fn records_expire_by_their_timestamps_once_opened() {
    let mut rig = Rig::new(&[("retention_ms", "1d")]);
    rig.append(0..1, &[at(0, &batch_at(&["old"], None, OLD))]).unwrap();
    rig.append(1..2, &[at(1, &batch_at(&["untimed"], None, -1))]).unwrap();
    rig.brokers.advance(60_000);
    assert_eq!(rig.offsets().earliest_offset, 0);
    rig.set_mirror("").unwrap();
    rig.brokers.advance(60_000);
    assert_eq!(rig.offsets().earliest_offset, 1);
}

#[test]
fn a_full_tenant_neither_extends_nor_trims_a_mirror() {
    let mut rig = Rig::new(&[("retention_bytes", "1MiB")]);
    let large = batch(&[&"x".repeat(100_000)]);
    (0..30).for_each(|offset| rig.append(offset..offset + 1, &[at(offset, &large)]).unwrap());
    let tenant = proto::ChangeTenant { name: "default".into(), create: true, ..Default::default() };
    let _: proto::ChangeTenantOk = rig.brokers.manage(&tenant).unwrap();
    let set = [("stored_bytes".into(), 2 << 20)].into();
    let _: proto::ChangeQuotaOk = rig
        .brokers
        .manage(&proto::ChangeQuota { tenant: "default".into(), set, remove: vec![], ..Default::default() })
        .unwrap();
    rig.brokers.advance(60_000);
    assert_eq!(
        (rig.append(30..31, &[at(30, &large)]), rig.offsets().earliest_offset),
        (Err(ErrorKind::QuotaExceeded), 0)
    );
}
