//! Operations: their wire numbers and their message types.

use bytes::{Bytes, BytesMut};

use crate::ids::PartitionId;
use crate::proto;
use crate::typed::{Request, Response};

macro_rules! ops {
    ($($(#[$doc:meta])* $name:ident = $number:literal),+ $(,)?) => {
        /// The operation of a request or response frame. The discriminant is the wire number.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[repr(u16)]
        pub enum Op { $($(#[$doc])* $name = $number),+ }

        impl Op {
            /// Every operation, in numeric order.
            pub const ALL: &'static [Op] = &[$(Op::$name),+];

            /// The operation with this number, if there is one.
            pub fn from_number(number: u16) -> Option<Op> {
                match number { $($number => Some(Op::$name),)+ _ => None }
            }
            /// The operation's name, for logs and metrics.
            pub fn name(self) -> &'static str {
                match self { $(Op::$name => stringify!($name)),+ }
            }
            /// The number on the wire.
            pub fn number(self) -> u16 {
                self as u16
            }
            /// The largest body of a request. Only a cache request has values in its body.
            pub fn max_request_body_bytes(self) -> usize {
                match self {
                    Op::Cache | Op::CacheTransaction => crate::cache::MAX_REQUEST_BYTES,
                    Op::Broadcast | Op::Listen | Op::AwaitKeys | Op::ListChannels => {
                        crate::cache::MAX_TRANSACTION_REQUEST_BYTES
                    }
                    _ => crate::frame::MAX_REQUEST_BODY_BYTES,
                }
            }
        }
    };
}

ops! {
    /// Opens a connection.
    Hello = 1,
    /// Authenticates the connection.
    Auth = 2,
    /// Checks liveness; any response counts.
    Ping = 3,
    /// Push: the broker is shutting down.
    GoingAway = 4,
    /// After a resume: determines which subscriptions continue, and from which offsets.
    Reconcile = 5,
    /// Closes the session gracefully.
    Close = 6,
    /// Returns brokers and partition leaders.
    Topology = 16,
    /// Push: partition leadership changed.
    TopologyUpdate = 17,
    /// Publishes one batch to one partition.
    Publish = 32,
    /// Allocates a producer id and epoch.
    InitProducer = 33,
    /// Lets a partition accept an unknown producer at one sequence.
    AdoptProducer = 34,
    /// Lists a partition's producers, with their open transactions.
    ListProducers = 35,
    /// Appends another cluster's batches to a mirror, at their offsets.
    AppendMirror = 36,
    /// Reads or stores a copier's progress in a mirror.
    CheckpointMirror = 37,
    /// Subscribes to a partition.
    Subscribe = 48,
    /// Push: batches of a subscription.
    Deliver = 49,
    /// Grants a subscription more credit, in bytes; has no response.
    Credit = 50,
    /// Ends a subscription.
    Unsubscribe = 51,
    /// Commits a cursor.
    CommitCursor = 52,
    /// Reads a cursor.
    GetCursor = 53,
    /// Returns the first and last offsets, or the offset for a timestamp.
    ListOffsets = 54,
    /// Reads a range of offsets once.
    Fetch = 55,
    /// Push: a subscription ended.
    SubscriptionClosed = 56,
    /// Lists a partition's cursors.
    ListCursors = 57,
    /// Deletes a cursor.
    DeleteCursor = 58,
    /// Push: partitions were added to a topic.
    PartitionsAdded = 59,
    /// Searches a part of a partition for records.
    Search = 60,
    /// Returns how far an offset is behind, in records and time.
    MeasureLag = 61,
    /// Returns a leader's applied index and bounds to a follower that serves readers.
    ReadIndex = 62,
    /// Moves the offsets of a coordinator's groups back to where a partition has lost records.
    RewindOffsets = 63,
    /// Leases messages of a work group once.
    Lease = 64,
    /// Acknowledges, requeues, retries or fails leased messages.
    Settle = 65,
    /// Moves the deadline of leases.
    Extend = 66,
    /// Returns a work group's counts in one partition.
    DescribeWork = 67,
    /// Lists a work group's unsettled messages in one partition.
    ListMessages = 68,
    /// Removes messages from a work group.
    Discard = 69,
    /// Creates, configures, pauses, resumes or deletes a work group.
    ChangeWorkGroup = 70,
    /// Lists a topic's work groups.
    ListWorkGroups = 71,
    /// Moves dead letters back to their source topic.
    Redrive = 72,
    /// Creates the system topic of consumer groups.
    OpenGroups = 80,
    /// Joins a consumer group, stays in it, and returns the member's assignment.
    GroupHeartbeat = 81,
    /// Leaves a consumer group.
    LeaveGroup = 82,
    /// Commits a consumer group's offsets.
    CommitOffsets = 83,
    /// Returns a consumer group's members and offsets.
    DescribeGroup = 84,
    /// Lists a coordinator's consumer groups.
    ListGroups = 85,
    /// Deletes an empty consumer group.
    DeleteGroup = 86,
    /// Joins, syncs, stays in or leaves a group of Kafka's classic protocol.
    ClassicGroup = 87,
    /// Deletes some of a consumer group's offsets.
    DeleteOffsets = 88,
    /// Joins, stays in or leaves a group of Kafka's consumer protocol.
    ConsumerHeartbeat = 89,
    /// Joins, describes or administers one of Kafka's share groups.
    ShareGroup = 90,
    /// Waits for, acknowledges or resets a share group's messages in one partition.
    ShareWork = 91,
    /// Reads a coordinator's consumer groups as a compacted log.
    FetchGroups = 92,
    /// Starts, extends or ends a Kafka transaction.
    ChangeTransaction = 93,
    /// Lists a coordinator's transactional ids.
    ListTransactions = 94,
    /// Starts or ends a transaction in one of its partitions.
    MarkTransaction = 95,
    /// Reads and writes keys of one cache partition.
    Cache = 96,
    /// Lists the keys of a cache partition.
    ScanCache = 97,
    /// Waits for changes in a cache partition.
    WatchCache = 98,
    /// Runs Redis transactions and scripts in a cache partition.
    CacheTransaction = 99,
    /// Waits until a collection of a cache partition has elements.
    AwaitKeys = 100,
    /// Publishes messages to the channels of a cache.
    Broadcast = 101,
    /// Changes a session's channels, and waits for their messages.
    Listen = 102,
    /// Lists a cache's channels, or counts their subscribers.
    ListChannels = 103,
    /// Creates a topic.
    CreateTopic = 128,
    /// Deletes a topic and its data.
    DeleteTopic = 129,
    /// Returns a topic's settings and partitions.
    DescribeTopic = 130,
    /// Lists topics.
    ListTopics = 131,
    /// Changes a topic's settings.
    AlterTopic = 132,
    /// Adds partitions to a topic.
    AddPartitions = 133,
    /// Deletes the records below an offset.
    Purge = 134,
    /// Validates a change of a topic without applying it.
    CheckTopic = 135,
    /// Declares or deletes an AMQP exchange, queue or binding.
    ChangeAmqp = 136,
    /// Lists AMQP exchanges, queues or bindings.
    ListAmqp = 137,
    /// Relays a direct reply to an AMQP connection on any node.
    AmqpReply = 138,
    /// Creates a user.
    CreateUser = 160,
    /// Changes a user's password.
    SetPassword = 161,
    /// Creates an API key.
    CreateApiKey = 162,
    /// Deletes a user or an API key.
    DeletePrincipal = 163,
    /// Lists users or API keys with their grants.
    ListPrincipals = 164,
    /// Grants and revokes permissions.
    ChangeGrants = 165,
    /// Report the connection's principal and grants.
    WhoAmI = 166,
    /// Register, describe or delete a tenant.
    ChangeTenant = 167,
    /// Create or delete a namespace.
    ChangeNamespace = 168,
    /// List tenants with their namespaces, paginated.
    ListTenants = 169,
    /// Create, change or delete a role.
    ChangeRole = 170,
    /// List roles with grants, paginated.
    ListRoles = 171,
    /// Map a client certificate to a principal, or remove that rule.
    ChangeCertificateRule = 172,
    /// List certificate rules, paginated.
    ListCertificateRules = 173,
    /// Sets or removes a tenant's quotas.
    ChangeQuota = 174,
    /// Returns a tenant's quotas and their usage.
    DescribeQuota = 175,
    /// Lists the runtime settings.
    ListSettings = 176,
    /// Changes runtime settings.
    ChangeSettings = 177,
    /// Fails if a request for a topic would be throttled now.
    CheckQuota = 178,
    /// Creates, replaces or deletes a tenant's identity provider.
    ChangeIdentityProvider = 180,
    /// Lists a tenant's identity providers and signing keys.
    ListIdentityProviders = 181,
    /// Gives a tenant a new signing key.
    RotateSigningKey = 182,
    /// Changes a principal's grants or one of its SCRAM verifiers, creating the user if necessary.
    ProvisionPrincipal = 183,
    /// Lists the cluster's nodes.
    ListNodes = 192,
    /// Lists the partition replicas on a node.
    ListReplicas = 193,
    /// Replaces the replicas of a node that lost its data.
    ReplaceNode = 194,
    /// The state of the nodes and of placement.
    DescribeCluster = 195,
    /// Drains, resumes or removes a node.
    ChangeNode = 196,
    /// Sets a topic's replication factor.
    ChangeReplication = 197,
    /// Cancels replica moves.
    CancelMoves = 198,
    /// Continues a partition from a minority of its replicas.
    RecoverPartition = 199,
    /// Continues the catalog from one node's copy.
    RecoverCatalog = 200,
    /// Returns a node's traffic, problems and connections.
    InspectNode = 201,
    /// Moves a replica to another node.
    MoveReplica = 202,
    /// Returns a node's rates, sizes and lag, or their history.
    ReadActivity = 203,
    /// Closes a client's connection on any node.
    CloseConnection = 204,
    /// Places partitions on the given nodes, or undoes that.
    AssignReplicas = 205,
    /// Opens a connection between two nodes.
    PeerHello = 224,
    /// Proves that the connecting node belongs to the cluster.
    PeerProof = 225,
    /// Carries replication messages.
    Replicate = 226,
    /// Forwards a request to the controller's node.
    AskController = 227,
    /// Announces the partitions that a node now leads.
    Led = 228,
    /// Requests a partition's description from its leader.
    DescribePartition = 229,
    /// Reports the fence of an existing partition during a partition expansion.
    Fenced = 230,
    /// Tells a replica that it lags beyond the leader's in-memory log.
    Lagging = 231,
    /// Requests a chunk of a snapshot transfer from the leader.
    CopyLog = 232,
    /// Carries one frame of a forwarded session between a gateway and an owner.
    Forward = 233,
    /// Opens a forwarded session on an owner.
    ForwardedSession = 234,
    /// Carries a broker's own request to a partition's leader.
    AskLeader = 235,
    /// A node's liveness report.
    NodeHeartbeat = 236,
    /// A follower's long poll for catalog changes.
    WatchCatalog = 237,
    /// Reports how far a replica has compacted its log.
    Compacted = 238,
    /// Reports the size that a cache replica has memory for.
    CacheLimit = 239,
    /// Reports what tenants use of their quotas.
    QuotaUsage = 250,
    /// Returns a node's copy of the catalog.
    ExportCatalog = 270,
    /// Continues the catalog from an export, or restores one into a new cluster.
    ImportCatalog = 271,
    /// Creates, lists, verifies or restores backups.
    Backup = 272,
    /// Carries a step of a backup or a restore to a partition's leader.
    ArchivePartition = 273,
}

/// A feature bit of Hello: the client follows no redirect, so the broker forwards every partition request.
pub const ALWAYS_FORWARD: u64 = 1;
/// The feature bit of a client whose subscriptions accept offset gaps and sparse batches.
pub const ACCEPTS_GAPS: u64 = 2;
/// The feature bit of a frontend within the broker whose clients may authenticate again, as any principal.
pub const SWITCHES_PRINCIPAL: u64 = 4;
/// A feature bit of Hello, honored only for the broker's own frontends: the sender has authorized each publish by its
/// AMQP exchange.
pub const ROUTES_PUBLISHES: u64 = 16;
/// The feature bit of a client that decodes [long bodies](crate::frame::MAX_BODY_BYTES).
pub const ACCEPTS_LONG_BODIES: u64 = 8;

/// The payload of a pushed Ping while a tenant's rate delays the connection's requests.
pub const THROTTLED_PING: &[u8] = b"throttled";

/// Ties a message to its operation, so that a body can only be sent under the number it belongs to.
pub trait Body: prost::Message + Default {
    /// The operation whose frames carry this message.
    const OP: Op;

    /// The partition whose leader must serve this request; `None` if any broker can.
    fn partition(&self) -> Option<PartitionId> {
        None
    }

    /// This message as a typed request; `None` if it is not a client request.
    fn to_request(&self, _payload: Bytes) -> Option<Request> {
        None
    }

    /// This message and its payload; `None` if the response has another type.
    fn from_response(_response: Response) -> Option<(Self, Vec<Bytes>)> {
        None
    }

    /// Whether this response reports metadata that the broker could not confirm with the catalog leader.
    fn may_be_stale(&self) -> bool {
        false
    }

    #[doc(hidden)]
    fn encode_body(&self, out: &mut BytesMut) {
        self.encode_raw(out);
    }

    #[doc(hidden)]
    fn decode_body(bytes: Bytes) -> Result<Self, prost::DecodeError> {
        Self::decode(bytes)
    }
}

/// Compiles a message's codec here, once. The codecs are generic, so every crate that uses one would compile it again.
macro_rules! codec {
    () => {
        fn encode_body(&self, out: &mut bytes::BytesMut) {
            prost::Message::encode_raw(self, out);
        }

        fn decode_body(bytes: Bytes) -> Result<Self, prost::DecodeError> {
            prost::Message::decode(bytes)
        }
    };
}
pub(crate) use codec;

macro_rules! bodies {
    ($($op:ident: $($message:ident),+);+ $(;)?) => {
        $($(impl Body for proto::$message {
            const OP: Op = Op::$op;
        })+)+
    };
}

// Pushes and peer messages. The tables in `typed` implement `Body` for client requests and for responses.
bodies! {
    GoingAway: GoingAway;
    TopologyUpdate: TopologyUpdate;
    Deliver: Deliver;
    SubscriptionClosed: SubscriptionClosed;
    PartitionsAdded: PartitionsAdded;
    PeerHello: PeerHello, PeerHelloOk;
    PeerProof: PeerProof, PeerProofOk;
    Replicate: Replicate;
    AskController: AskController;
    Led: Led;
    DescribePartition: DescribePartition;
    Fenced: Fenced;
    Lagging: Lagging;
    Compacted: Compacted;
    CacheLimit: CacheLimit;
    QuotaUsage: QuotaUsage;
    CopyLog: CopyLog;
    Forward: Forward;
    ForwardedSession: ForwardedSession;
    AskLeader: AskLeader, AskLeaderOk;
    NodeHeartbeat: NodeHeartbeat, NodeHeartbeatOk;
    WatchCatalog: WatchCatalog, WatchCatalogOk;
}

#[cfg(test)]
mod tests;
