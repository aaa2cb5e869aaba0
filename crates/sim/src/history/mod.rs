//! The history: the oracles' observations in order. It is the only input of the history invariants.
//!
//! A request without a response has an *unknown* outcome: it counts as neither failed nor applied.

mod accounting;
mod amqp;
mod backups;
mod cache;
mod facts;
mod frontends;
mod groups;
mod kafka_transactions;
mod losses;
mod redis;
mod table;

use lockgate_wire::error::ErrorKind;
use lockgate_wire::{GroupId, LogIndex, NodeId, PartitionId, ReplicaId, ShardId, Term, TopicId};

use crate::time::Time;

pub use accounting::{AccountingEvent, Drops, LetterRoute, MessageStep, QueueNo, QueueRules, QueueTotals};
pub use amqp::{AmqpEvent, AmqpQueue};
pub use backups::{BackupEvent, BackupLog};
pub use cache::{CacheCall, CacheEvent, TransferEvent};
pub use facts::{Facts, TopicFacts};
pub use frontends::{CounterEvent, KafkaEvent, KafkaRecord};
pub use groups::{
    Action, ClassicEvent, DeadLetter, GroupEvent, Instance, Job, Lease, MAX_ATTEMPTS, MessageNo, WorkEvent, WorkGroup,
};
pub use kafka_transactions::{KafkaTransaction, KafkaTransactionEvent, TransactionalRecord};
pub use losses::Losses;
pub use redis::{ChannelEvent, Collection, ListEvent, RedisEvent, StreamEvent};
pub use table::{TableEvent, TableWrite};

/// An oracle client of the run.
pub type ClientNo = u32;
/// A batch that an oracle created. Its values are unique in the run.
pub type BatchNo = u32;
/// One sequential read from a start position: a subscription, or a chain of fetches.
pub type ReaderNo = u32;
/// An operation on a cursor or on a topic.
pub type OperationNo = u32;

/// The stride between the process numbers of one cluster node.
const PROCESSES_APART: u32 = 100;

/// The broker process that an event concerns: the one at the other end of the observing connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Incarnation {
    /// The process number.
    pub process: u32,
    /// The number of power losses before it started.
    pub power_losses: u32,
}

impl Incarnation {
    /// The incarnation of a cluster node's process. Numbers are unique across nodes: the third process of node 2 is
    /// 302.
    pub fn of_node(node: NodeId, process: u32) -> Self {
        Self { process: PROCESSES_APART * process + node.0, power_losses: 0 }
    }

    /// The node of a cluster process.
    pub fn node(self) -> NodeId {
        NodeId(self.process % PROCESSES_APART)
    }
}

/// An observation or action of an oracle.
#[derive(Clone, Debug)]
pub struct Event {
    /// The simulated time.
    pub at: Time,
    /// The oracle, or [`WORLD`] for events of the node.
    pub client: ClientNo,
    /// The process it concerns.
    pub incarnation: Incarnation,
    /// The observation.
    pub observation: Observation,
}

/// Marks the chains of keyed records from the client library. There is one chain per producer and key.
pub const KEYED_CHAIN: u64 = 1 << 61;

/// The client number of events that the simulator itself reports.
pub const WORLD: ClientNo = u32::MAX;

/// A batch and its position in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlacedBatch {
    /// Offset of its first record.
    pub offset: u64,
    /// The number of records.
    pub records: u32,
    /// The batch.
    pub batch: BatchNo,
}

impl PlacedBatch {
    /// The offset after its last record.
    pub fn end(&self) -> u64 {
        self.offset + u64::from(self.records)
    }
}

/// A batch as stored on a node's disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoredBatch {
    /// Offset of its first record.
    pub offset: u64,
    /// The number of records.
    pub records: u32,
    /// The index of the Raft entry that contained it.
    pub index: LogIndex,
    /// That entry's term.
    pub term: Term,
    /// A hash of its bytes.
    pub digest: u64,
}

/// A reader's requested start position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Start {
    /// At the first retained record.
    Earliest,
    /// At the high watermark.
    Latest,
    /// At this offset.
    Offset(u64),
    /// At the first record of this time or later.
    Time(i64),
    /// This many records before the high watermark.
    Last(u64),
    /// At a cursor whose position is at least this.
    Cursor(u64),
}

/// The kinds of events.
#[derive(Clone, Debug)]
pub enum Observation {
    /// A topic exists.
    TopicCreated {
        /// Its id.
        topic: TopicId,
        /// Its properties.
        facts: TopicFacts,
    },
    /// The topic's deletion was requested, which ends all guarantees for it.
    TopicDeleting {
        /// Its id.
        topic: TopicId,
    },
    /// A batch was sent, for the first time or again.
    Sent {
        /// The batch.
        batch: BatchNo,
        /// The target partition.
        partition: PartitionId,
        /// Batches of one chain to one partition keep their order: an idempotent producer, or a plain connection.
        chain: u64,
        /// The partitioning version that it was sent under; 0 if unknown.
        version: u32,
    },
    /// Partitions were added to a topic.
    Expanded {
        /// The topic.
        topic: TopicId,
        /// The new partitioning version.
        version: u32,
        /// The offset at which that version starts in each existing partition.
        fences: Vec<u64>,
    },
    /// A batch was acknowledged.
    Acknowledged {
        /// The batch, at the offset given in the response.
        placed: PlacedBatch,
        /// The partition.
        partition: PartitionId,
        /// The response marked it as a duplicate.
        duplicate: bool,
    },
    /// The response reported a batch's append time.
    Stamped {
        /// The partition.
        partition: PartitionId,
        /// The offset of its first record.
        offset: u64,
        /// The append time.
        append_time_ms: i64,
    },
    /// An attempt was rejected definitively: it was not applied and never will be.
    Refused {
        /// The batch.
        batch: BatchNo,
        /// The error.
        kind: ErrorKind,
    },
    /// A reader got its start position.
    Opened {
        /// The reader.
        reader: ReaderNo,
        /// The partition.
        partition: PartitionId,
        /// The requested position.
        start: Start,
        /// The resolved offset.
        next: u64,
        /// First retained offset.
        earliest: u64,
        /// End of the readable records.
        high_watermark: u64,
    },
    /// A reader got batches.
    Read {
        /// The reader.
        reader: ReaderNo,
        /// The partition.
        partition: PartitionId,
        /// The batches, in delivery order.
        batches: Vec<PlacedBatch>,
        /// The next offset to read.
        next: u64,
        /// End of the readable records.
        high_watermark: u64,
    },
    /// A reader with a filter received some batches and skipped others.
    ReadFiltered {
        /// The reader.
        reader: ReaderNo,
        /// The partition.
        partition: PartitionId,
        /// The reader's previous position.
        from: u64,
        /// The next offset to read.
        next: u64,
        /// The filter matches exactly the batches with at least this many records.
        min_records: u32,
        /// The batches, in delivery order.
        batches: Vec<PlacedBatch>,
        /// End of the readable records.
        high_watermark: u64,
    },
    /// A response reported a partition's offset range.
    Bounds {
        /// The partition.
        partition: PartitionId,
        /// When the request was sent.
        sent_at: Time,
        /// First retained offset.
        earliest: u64,
        /// End of the readable records.
        high_watermark: u64,
    },
    /// A purge was requested.
    Purging {
        /// The partition.
        partition: PartitionId,
        /// Records below this offset are to be deleted.
        before: u64,
    },
    /// A purge is durable.
    Purged {
        /// The partition.
        partition: PartitionId,
        /// The new log start offset.
        earliest: u64,
    },
    /// An event of a cursor.
    Cursor {
        /// The cursor's number, unique in the run.
        cursor: u32,
        /// The event.
        observation: CursorEvent,
    },
    /// An event of a topic name.
    Topic {
        /// The name. Only its owning oracle changes the topic.
        name: String,
        /// The event.
        observation: TopicEvent,
    },
    /// An event of the cluster settings.
    Settings(SettingsEvent),
    /// An event of a tenant's signing keys.
    Keys(KeyEvent),
    /// The response to a tenant manager's request about an identity provider.
    Provider {
        /// The request.
        attempt: ProviderAttempt,
        /// Whether it succeeded; otherwise it was forbidden.
        was_allowed: bool,
    },
    /// An event of the group with Kafka's classic protocol.
    Classic(ClassicEvent),
    /// An event of the group that mixes Kafka's consumer and classic protocols.
    MixedGroup(GroupEvent),
    /// An event of a backup point or a restore.
    Backup(BackupEvent),
    /// An event of the cache.
    Cache(CacheEvent),
    /// An event of a transaction in the cache.
    Transfer(TransferEvent),
    /// An event of the compacted stream.
    Table(TableEvent),
    /// An event of a Kafka client, in this partition of its topic.
    Kafka(i32, KafkaEvent),
    /// An event of the Kafka transaction workload.
    KafkaTransaction(KafkaTransactionEvent),
    /// An event of a Redis client, on the counter with this number.
    Counter(u64, CounterEvent),
    /// An event of the Redis clients that use collections and Pub/Sub.
    Redis(RedisEvent),
    /// An event of the AMQP workload.
    Amqp(AmqpEvent),
    /// An event of the accounting workload.
    Accounting(AccountingEvent),
    /// An event of the queue and its work groups.
    Work(WorkEvent),
    /// An event of the consumer group.
    Group(GroupEvent),
    /// A partition was read completely after healing.
    Audited {
        /// The partition.
        partition: PartitionId,
        /// First retained offset.
        earliest: u64,
        /// End of the readable records.
        high_watermark: u64,
        /// All of its batches.
        batches: Vec<PlacedBatch>,
    },
    /// The node's process crashed.
    Crashed,
    /// The machine lost power.
    PowerLost,
    /// A shard's buffered journal failed. Nothing more in it becomes durable until a start recovers it.
    JournalStopped {
        /// The shard.
        shard: ShardId,
        /// The node's shard count.
        shards: u16,
    },
    /// A process adopted the wall clock without slewing: it started, or the clock jumped before all its partitions had
    /// read it. A cluster node may do so after any jump, for a partition whose leader it becomes.
    ClockAdopted {
        /// The clock's reading.
        wall_ms: i64,
    },
    /// From now on, no wall clock is further ahead of the true time than this.
    ClocksAhead {
        /// Negative if all are behind.
        ms: i64,
    },
    /// The disk is slow, and may complete nothing until the slowdown ends.
    DiskIsSlow {
        /// The end of the slowdown.
        until: Time,
    },
    /// A process has recovered its journals, so all of their contents are durable.
    Recovered,
    /// A node's disk has lost data, so its replicas may be rebuilt from now on.
    DiskDamaged {
        /// The node.
        node: NodeId,
    },
    /// A node that had a replica of a partition is assigned a new one.
    ReplicaRenewed {
        /// The partition.
        partition: PartitionId,
        /// The node.
        node: NodeId,
    },
    /// A node forwards requests, so its responses may come from other nodes' replicas.
    Forwards {
        /// The gateway.
        node: NodeId,
    },
    /// A node claims to lead a partition, or the catalog, which is topic 0.
    Leads {
        /// The partition.
        partition: PartitionId,
        /// The term.
        term: Term,
        /// The node.
        node: NodeId,
    },
    /// A replica votes for a candidate, possibly itself.
    Votes {
        /// The Raft group.
        group: GroupId,
        /// The voter.
        voter: ReplicaId,
        /// The term.
        term: Term,
        /// The candidate.
        candidate: ReplicaId,
    },
    /// A node has this version of the catalog.
    Viewed {
        /// The version.
        version: u64,
        /// A hash of its contents.
        digest: u64,
    },
    /// A partition on a node's disk after the final graceful shutdown.
    Stored {
        /// The node.
        node: NodeId,
        /// The partition.
        partition: PartitionId,
        /// Its whole log.
        batches: Vec<StoredBatch>,
        /// A hash of the state machine: producer sequences, cursors, purges and fences.
        state: u64,
    },
    /// A response, push or state that violates the protocol, with a description.
    Unexpected(String),
}

/// An event of a cursor. Only one client at a time changes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CursorEvent {
    /// A commit was sent; `None` is a deletion.
    Sent {
        /// The operation.
        operation: OperationNo,
        /// The partition, which determines the cursor's durability.
        partition: PartitionId,
        /// The new position.
        to: Option<u64>,
        /// Whether the cursor may move backwards.
        force: bool,
    },
    /// The operation is durable.
    Done {
        /// The operation.
        operation: OperationNo,
    },
    /// The operation was rejected.
    Refused {
        /// The operation.
        operation: OperationNo,
        /// Whether the reason was a backward move without force.
        backwards: bool,
    },
    /// A read of the cursor returned.
    Seen {
        /// When the request was sent.
        sent_at: Time,
        /// The returned position.
        position: Option<u64>,
    },
}

/// An event of a topic name. Only one client at a time changes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TopicEvent {
    /// A change was sent.
    Sent {
        /// The operation.
        operation: OperationNo,
        /// The resulting state.
        to: TopicState,
    },
    /// The change is durable.
    Done {
        /// The operation.
        operation: OperationNo,
        /// The topic's id, if the response included it.
        topic: Option<TopicId>,
    },
    /// The change was rejected.
    Refused {
        /// The operation.
        operation: OperationNo,
    },
    /// A read of the topic returned.
    Seen {
        /// When the request was sent.
        sent_at: Time,
        /// The returned state.
        state: TopicState,
        /// The topic, if there is one.
        topic: Option<TopicId>,
    },
}

/// An event of the setting under test. Several clients change it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SettingsEvent {
    /// A change was acknowledged.
    Changed {
        /// The version that it required.
        from: u64,
        /// The resulting version.
        version: u64,
        /// The new value.
        value: u64,
    },
    /// A read of the setting returned.
    Seen {
        /// When the request was sent.
        sent_at: Time,
        /// The version of the settings.
        version: u64,
        /// The value.
        value: u64,
    },
}

/// A tenant manager's request about an identity provider.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProviderAttempt {
    /// Set a provider that gives the tenant's roles.
    GiveTenantRoles,
    /// Set a provider that gives cluster roles.
    GiveClusterRoles,
    /// Change the issuer of the operators' provider, which gives cluster roles.
    Edit,
    /// Replace the operators' provider with one that gives the tenant's roles.
    TakeOver,
    /// Delete the operators' provider.
    Delete,
    /// Revoke the keys that sign the operators' tokens.
    RevokeKeys,
}

/// A response to the only client that rotates a tenant's signing keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KeyEvent {
    /// A rotation was acknowledged.
    Rotated {
        /// Whether it revoked the previous keys.
        revokes: bool,
    },
    /// The ids of the keys that verify tokens, oldest first.
    Listed(Vec<u64>),
}

/// The properties of a topic that its owning oracle changes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TopicState {
    /// No topic of that name.
    Absent,
    /// One with this `max_batch_bytes`.
    Present {
        /// The setting under test.
        max_batch_bytes: u32,
    },
}

impl Event {
    /// The batch positions that this event asserts.
    pub fn claims(&self) -> (Option<PartitionId>, &[PlacedBatch]) {
        match &self.observation {
            Observation::Acknowledged { placed, partition, .. } => (Some(*partition), std::slice::from_ref(placed)),
            Observation::Read { partition, batches, .. }
            | Observation::ReadFiltered { partition, batches, .. }
            | Observation::Audited { partition, batches, .. } => (Some(*partition), batches),
            _ => (None, &[]),
        }
    }
}
