//! Kafka's `OffsetCommitKey`, `OffsetCommitValue`, `GroupMetadataKey` and `GroupMetadataValue`.
//!
//! The values have version 3, the last without tagged fields, which readers have understood since Kafka 2.3.

use bytes::{BufMut, Bytes, BytesMut};
use lockgate_wire::batch::Record;
use lockgate_wire::proto::{GroupRecord, RecordedCommit, RecordedRoster};

/// A key starts with its type.
const COMMIT_KEY: i16 = 1;
const GROUP_KEY: i16 = 2;
const VALUE_VERSION: i16 = 3;
const NO_LEADER_EPOCH: i32 = -1;

/// `group` is Kafka's id of the record's group.
pub(super) fn record(group: &str, record: &GroupRecord) -> Record {
    let mut key = BytesMut::new();
    key.put_i16(if record.topic.is_empty() { GROUP_KEY } else { COMMIT_KEY });
    put_string(&mut key, group);
    if !record.topic.is_empty() {
        put_string(&mut key, &record.topic);
        key.put_u32(record.partition);
    }
    let roster = || record.roster.as_ref().map(|roster| group_value(roster, record.timestamp_ms));
    let value = record.commit.as_ref().map(commit_value).or_else(roster);
    Record { key: Some(key.freeze()), value, headers: Vec::new(), timestamp_ms: record.timestamp_ms }
}

fn commit_value(commit: &RecordedCommit) -> Bytes {
    let mut out = BytesMut::new();
    out.put_i16(VALUE_VERSION);
    out.put_i64(commit.offset);
    out.put_i32(NO_LEADER_EPOCH);
    put_string(&mut out, &commit.metadata);
    out.put_i64(commit.committed_ms);
    out.freeze()
}

fn group_value(roster: &RecordedRoster, timestamp_ms: i64) -> Bytes {
    let mut out = BytesMut::new();
    out.put_i16(VALUE_VERSION);
    put_string(&mut out, &roster.protocol_type);
    out.put_i32(roster.generation as i32);
    put_nullable(&mut out, &roster.protocol);
    put_nullable(&mut out, &roster.leader);
    out.put_i64(timestamp_ms);
    out.put_u32(roster.members.len() as u32);
    for member in &roster.members {
        put_string(&mut out, &member.member);
        put_nullable(&mut out, &member.instance_id);
        put_string(&mut out, &member.client_id);
        put_string(&mut out, &format!("/{}", member.client_host));
        out.put_u32(member.rebalance_timeout_ms);
        out.put_u32(member.session_timeout_ms);
        for bytes in [&member.subscription, &member.assignment] {
            out.put_u32(bytes.len() as u32);
            out.put_slice(bytes);
        }
    }
    out.freeze()
}

/// A flexible request can carry a longer string than this format.
fn put_string(out: &mut BytesMut, text: &str) {
    let text = &text[..text.floor_char_boundary(i16::MAX as usize)];
    out.put_u16(text.len() as u16);
    out.put_slice(text.as_bytes());
}

fn put_nullable(out: &mut BytesMut, text: &str) {
    if text.is_empty() { out.put_i16(-1) } else { put_string(out, text) }
}
