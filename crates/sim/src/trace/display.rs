//! Formats trace steps: one line each, with sizes instead of contents, and the short names that the invariants use
//! (`partition 2-0`, `batch 17`, connection `c12`, request `#4`, file operation `f9`).

use std::fmt::{self, Debug, Display};

use lockgate_storage::disk::{DiskResult, FileOp};
use lockgate_storage::journal::JournalWrite;
use lockgate_wire::frame::HARD_MAX_FRAME_BYTES;
use lockgate_wire::replication::{self, Envelope, Message};
use lockgate_wire::{Error, FrameKind, Op, batch, proto};

use crate::history::{Observation, PlacedBatch};

/// The maximum number of batches listed for one read.
const LISTED_MAX: usize = 8;

/// A received frame.
pub(crate) struct Frame<'a>(pub(crate) &'a lockgate_wire::Frame);
/// An outgoing frame.
pub(crate) struct OutFrame<'a>(pub(crate) &'a lockgate_wire::OutFrame);
/// A Raft message between replicas.
struct RaftMessage<'a>(&'a Envelope);
/// The result of a disk operation.
pub(crate) struct IoResult<'a, T>(pub(crate) &'a DiskResult<T>);
/// A journal write.
pub(crate) struct Write<'a>(pub(crate) &'a JournalWrite);
/// A file operation.
pub(crate) struct Operation<'a>(pub(crate) &'a FileOp);
/// An oracle's observation.
pub(crate) struct Event<'a>(pub(crate) &'a Observation);

impl Display for Frame<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let frame = self.0;
        if frame.request_id != 0 {
            write!(f, "#{} ", frame.request_id)?;
        }
        f.write_str(&message(frame))?;
        if frame.op() == Some(Op::Replicate) {
            let envelopes = replication::decode(frame.payload.clone()).unwrap_or_default();
            return envelopes.iter().try_for_each(|envelope| write!(f, "; {}", RaftMessage(envelope)));
        }
        if !frame.payload.is_empty() {
            let batches = batch::split(frame.payload.clone()).count();
            write!(f, ", {batches} batches of {} bytes", frame.payload.len())?;
        }
        Ok(())
    }
}

impl Display for RaftMessage<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Envelope { group, from, to, term, message } = self.0;
        write!(f, "group {group}, {from} to {to} in {term}: ")?;
        match message {
            Message::Append { after, commit, entries } => {
                let (index, of) = (after.index, after.term);
                write!(f, "{} entries after {index} of {of}, {commit} is committed", entries.len())
            }
            Message::Snapshot { last, .. } => write!(f, "snapshot up to {} of {}", last.index, last.term),
            other => write!(f, "{other:?}"),
        }
    }
}

impl Display for OutFrame<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = self.0.to_bytes().as_ref().into();
        match lockgate_wire::Frame::decode(&mut bytes, HARD_MAX_FRAME_BYTES) {
            Ok(Some(frame)) => Display::fmt(&Frame(&frame), f),
            _ => write!(f, "{} unreadable bytes", self.0.size()),
        }
    }
}

/// Formats the body of a frame.
fn message(frame: &lockgate_wire::Frame) -> String {
    fn text(message: Result<impl Debug, Error>) -> String {
        message.map_or_else(|error| error.to_string(), |message| short(&message))
    }
    macro_rules! describe {
        ($($op:ident $($ok:ident)?),+ $(,)?) => {
            match (frame.op(), frame.kind) {
                (_, FrameKind::Error) => text(frame.message::<proto::Error>()),
                $($((Some(Op::$op), FrameKind::Response) => text(frame.message::<proto::$ok>()),)?
                (Some(Op::$op), _) => text(frame.message::<proto::$op>()),)+
                (None, _) => format!("unknown op {}", frame.op),
            }
        };
    }
    describe!(
        Hello HelloOk, Ping PingOk, GoingAway, Reconcile ReconcileOk, Close CloseOk, Topology TopologyOk,
        TopologyUpdate, Backup BackupOk, ArchivePartition ArchivePartitionOk,
        Publish PublishOk,
        InitProducer InitProducerOk, Subscribe SubscribeOk, Deliver, Credit, Unsubscribe UnsubscribeOk,
        CommitCursor CommitCursorOk, GetCursor GetCursorOk, ListOffsets ListOffsetsOk, Fetch FetchOk,
        SubscriptionClosed, ListCursors ListCursorsOk, DeleteCursor DeleteCursorOk, CreateTopic CreateTopicOk,
        DeleteTopic DeleteTopicOk, DescribeTopic DescribeTopicOk, ListTopics ListTopicsOk, AlterTopic AlterTopicOk,
        Auth AuthOk, CreateUser CreateUserOk, SetPassword SetPasswordOk, CreateApiKey CreateApiKeyOk,
        DeletePrincipal DeletePrincipalOk, ListPrincipals ListPrincipalsOk, ChangeGrants ChangeGrantsOk,
        ProvisionPrincipal ProvisionPrincipalOk,
        ChangeAmqp ChangeAmqpOk, ListAmqp ListAmqpOk, AmqpReply AmqpReplyOk,
        ListSettings ListSettingsOk, ChangeSettings ChangeSettingsOk,
        ChangeIdentityProvider ChangeIdentityProviderOk, ListIdentityProviders ListIdentityProvidersOk,
        RotateSigningKey RotateSigningKeyOk, InspectNode InspectNodeOk,
        Search SearchOk, MeasureLag MeasureLagOk, ReadActivity ReadActivityOk, CloseConnection CloseConnectionOk,
        AdoptProducer AdoptProducerOk, ClassicGroup ClassicGroupOk, DeleteOffsets DeleteOffsetsOk,
        ConsumerHeartbeat ConsumerHeartbeatOk,
        Cache CacheOk, ScanCache ScanCacheOk, WatchCache WatchCacheOk, CacheTransaction CacheTransactionOk,
        ShareGroup ShareGroupOk, ShareWork ShareWorkOk, FetchGroups FetchGroupsOk,
        AppendMirror AppendMirrorOk, CheckpointMirror CheckpointMirrorOk,
        AwaitKeys AwaitKeysOk, Broadcast BroadcastOk, Listen ListenOk, ListChannels ListChannelsOk,
        ListNodes ListNodesOk, ListReplicas ListReplicasOk, ReplaceNode ReplaceNodeOk,
        WhoAmI WhoAmIOk, ChangeTenant ChangeTenantOk, ChangeNamespace ChangeNamespaceOk,
        ListTenants ListTenantsOk, ChangeRole ChangeRoleOk, ListRoles ListRolesOk,
        ChangeCertificateRule ChangeCertificateRuleOk,
        ListCertificateRules ListCertificateRulesOk,
        DescribeCluster DescribeClusterOk, ChangeNode ChangeNodeOk, ChangeReplication ChangeReplicationOk,
        MoveReplica MoveReplicaOk, AssignReplicas AssignReplicasOk,
        CancelMoves CancelMovesOk, RecoverPartition RecoverPartitionOk, RecoverCatalog RecoverCatalogOk,
        ExportCatalog ExportCatalogOk, ImportCatalog ImportCatalogOk,
        NodeHeartbeat NodeHeartbeatOk, WatchCatalog WatchCatalogOk,
        PartitionsAdded, AddPartitions AddPartitionsOk, Purge PurgeOk, PeerHello PeerHelloOk, PeerProof PeerProofOk,
        Replicate,
        AskController AskControllerOk, Led, DescribePartition DescribePartitionOk, Fenced, Lagging, CopyLog CopyLogOk,
        Forward, ForwardedSession ForwardedSessionOk,
        Lease LeaseOk, Settle SettleOk, Extend ExtendOk, DescribeWork DescribeWorkOk, ListMessages ListMessagesOk,
        Redrive RedriveOk, Compacted, CacheLimit,
        QuotaUsage, ChangeQuota ChangeQuotaOk, DescribeQuota DescribeQuotaOk, CheckQuota CheckQuotaOk,
        CheckTopic CheckTopicOk,
        ChangeTransaction ChangeTransactionOk, ListTransactions ListTransactionsOk, MarkTransaction MarkTransactionOk,
        ListProducers ListProducersOk, ReadIndex ReadIndexOk, RewindOffsets RewindOffsetsOk,
        Discard DiscardOk, ChangeWorkGroup ChangeWorkGroupOk, ListWorkGroups ListWorkGroupsOk, OpenGroups OpenGroupsOk,
        GroupHeartbeat GroupHeartbeatOk, LeaveGroup LeaveGroupOk, CommitOffsets CommitOffsetsOk,
        DescribeGroup DescribeGroupOk, ListGroups ListGroupsOk, DeleteGroup DeleteGroupOk, AskLeader AskLeaderOk
    )
}

/// The `Debug` form of a value, with the partition in its usual short form.
fn short(value: &impl Debug) -> String {
    let text = format!("{value:?}");
    let named = text.split_once("topic_id: ").and_then(|(before, rest)| {
        let (topic, rest) = rest.split_once(", partition: ")?;
        let end = rest.find(|c: char| !c.is_ascii_digit())?;
        Some(format!("{before}partition {topic}-{}{}", &rest[..end], &rest[end..]))
    });
    named.unwrap_or(text)
}

impl<T> Display for IoResult<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Ok(_) => f.write_str("done"),
            Err(error) => write!(f, "FAILED: {error}"),
        }
    }
}

impl Display for Write<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let JournalWrite { kind, path, open, offset, bytes, sync, last, .. } = self.0;
        let opens = open.as_ref().map(|open| format!("opens {} as ", open.free)).unwrap_or_default();
        let synced = if *sync { "synced" } else { "not synced" };
        write!(f, "{kind:?}: {opens}{path} at {offset}, {bytes} bytes up to record {}, {synced}", last.0)
    }
}

impl Display for Operation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sum = |pieces: &[bytes::Bytes]| pieces.iter().map(bytes::Bytes::len).sum::<usize>();
        match self.0 {
            FileOp::Read { path, offset, len } => write!(f, "read {path} at {offset}, {len} bytes"),
            FileOp::Reread { path, offset, len } => write!(f, "read {path} again at {offset}, {len} bytes"),
            FileOp::Write { path, offset, pieces } => write!(f, "write {path} at {offset}, {} bytes", sum(pieces)),
            FileOp::Overwrite { path, offset, pieces } => {
                write!(f, "overwrite {path} at {offset}, {} bytes", sum(pieces))
            }
            FileOp::Share { path, offset, pieces, .. } => write!(f, "share {path} at {offset}, {} bytes", sum(pieces)),
            FileOp::Replace { path, pieces } => write!(f, "replace {path} by {} bytes", sum(pieces)),
            FileOp::ReplaceSector { path, bytes } => write!(f, "replace {path} by {} bytes", bytes.len()),
            FileOp::Rename { from, to } => write!(f, "rename {from} to {to}"),
            FileOp::Truncate { path, bytes } => write!(f, "truncate {path} to {bytes} bytes"),
            FileOp::Zero { path, bytes, .. } => write!(f, "make {path} of {bytes} bytes"),
            other => write!(f, "{other:?}"),
        }
    }
}

impl Display for Event<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Observation::Sent { batch, partition, chain, version } => {
                write!(f, "sends batch {batch} to partition {partition} (chain {chain:x}, version {version})")
            }
            Observation::Acknowledged { placed, partition, duplicate } => {
                let again = if *duplicate { ", a duplicate" } else { "" };
                write!(f, "partition {partition} has {}{again}", Position(placed))
            }
            Observation::Refused { batch, kind } => write!(f, "batch {batch} is refused: {kind:?}"),
            Observation::Opened { reader, partition, start, next, earliest, high_watermark } => write!(
                f,
                "reader {reader} opens partition {partition} from {start:?} at {next} ({earliest} to {high_watermark})"
            ),
            Observation::Read { reader, partition, batches, next, high_watermark } => {
                write!(f, "reader {reader} reads partition {partition} up to {next} of {high_watermark}:")?;
                places(f, batches)
            }
            Observation::ReadFiltered { reader, partition, from, next, min_records, batches, .. } => {
                write!(
                    f,
                    "reader {reader} scans partition {partition} from {from} to {next}, {min_records} records match:"
                )?;
                places(f, batches)
            }
            Observation::Bounds { partition, sent_at, earliest, high_watermark } => {
                let sent_at = *sent_at as f64 / 1e9;
                write!(f, "partition {partition} has {earliest} to {high_watermark} (requested at {sent_at:.6} s)")
            }
            Observation::Audited { partition, earliest, high_watermark, batches } => {
                write!(f, "the audit reads partition {partition}, {earliest} to {high_watermark}:")?;
                places(f, batches)
            }
            Observation::Stored { node, partition, batches, .. } => {
                write!(f, "node {node} has {} batches of partition {partition}", batches.len())
            }
            Observation::Cursor { cursor, observation } => write!(f, "cursor {cursor}: {observation:?}"),
            Observation::Topic { name, observation } => write!(f, "topic {name}: {observation:?}"),
            Observation::Settings(observation) => write!(f, "settings: {observation:?}"),
            other => write!(f, "{other:?}"),
        }
    }
}

struct Position<'a>(&'a PlacedBatch);

impl Display for Position<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PlacedBatch { offset, records, batch } = self.0;
        write!(f, "batch {batch} at {offset} ({records} records)")
    }
}

fn places(f: &mut fmt::Formatter<'_>, batches: &[PlacedBatch]) -> fmt::Result {
    batches.iter().take(LISTED_MAX).try_for_each(|placed| write!(f, " {},", Position(placed)))?;
    match batches.len().saturating_sub(LISTED_MAX) {
        0 => Ok(()),
        more => write!(f, " and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use lockgate_wire::PartitionId;
    use lockgate_wire::ids::TopicId;

    use super::*;

    #[test]
    fn a_publish_shows_its_partition_but_not_its_payload() {
        let body = proto::Publish { topic_id: 2, partition: 0, ack: 1, partitioning_version: 1 };
        let frame = lockgate_wire::OutFrame::new(FrameKind::Request, 4, &body, vec![Bytes::from(vec![7; 900])]);
        let text = OutFrame(&frame).to_string();
        assert!(text.starts_with("#4 Publish { partition 2-0, "), "{text}");
        assert!(text.ends_with("of 900 bytes") && text.len() < 120, "{text}");
    }

    #[test]
    fn a_read_of_many_batches_is_one_short_line() {
        let batches = (0..100).map(|batch| PlacedBatch { offset: u64::from(batch), records: 1, batch }).collect();
        let partition = PartitionId { topic: TopicId(1), partition: 3 };
        let text =
            Event(&Observation::Read { reader: 5, partition, batches, next: 100, high_watermark: 100 }).to_string();
        assert!(
            text.starts_with("reader 5 reads partition 1-3 up to 100 of 100: batch 0 at 0 (1 records), "),
            "{text}"
        );
        assert!(text.ends_with(" and 92 more") && text.len() < 400, "{text}");
    }
}
