//! Protocol errors: a message for people (the problem, the value, the limit) and a code, kind and
//! advice for programs.
//!
//! The kind determines the code and the advice, so a client may branch on any of them. The set of kinds is closed, and
//! a new cause gets a [`Reason`].

mod reason;

pub use self::reason::{Reason, received_reason};
use crate::proto;

/// How a client should react to an error.
pub use crate::proto::Advice;

macro_rules! kinds {
    ($($(#[$doc:meta])* $variant:ident = $name:literal, $code:literal, $advice:ident);+ $(;)?) => {
        /// The cause of an error. Names are stable; code and advice follow from the kind.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub enum ErrorKind { $($(#[$doc])* $variant),+ }

        impl ErrorKind {
            /// Every kind.
            pub const ALL: &'static [ErrorKind] = &[$(ErrorKind::$variant),+];
            /// The stable name on the wire.
            pub fn name(self) -> &'static str { match self { $(ErrorKind::$variant => $name),+ } }
            /// The code, which has the same meaning as the HTTP status code.
            pub fn code(self) -> u16 { match self { $(ErrorKind::$variant => $code),+ } }
            /// How a client should react.
            pub fn advice(self) -> Advice { match self { $(ErrorKind::$variant => Advice::$advice),+ } }
            /// The kind with this name, if this build knows it.
            pub fn from_name(name: &str) -> Option<ErrorKind> {
                match name { $($name => Some(ErrorKind::$variant),)+ _ => None }
            }
        }
    };
}

kinds! {
    /// A request field is missing, malformed or out of range.
    InvalidRequest = "invalid_request", 400, Terminal;
    /// The broker does not know this operation number.
    UnknownOp = "unknown_op", 400, Terminal;
    /// The bytes are not a valid frame.
    BadFrame = "bad_frame", 400, Terminal;
    /// A record batch is malformed: its layout, checksum, counts or codec.
    BadBatch = "bad_batch", 400, Terminal;
    /// A name violates the naming rules.
    InvalidName = "invalid_name", 400, Terminal;
    /// A setting is unknown or its value is out of range.
    InvalidSetting = "invalid_setting", 400, Terminal;
    /// This build or cluster does not support the request (a topic kind, a replication factor).
    NotSupported = "not_supported", 400, Terminal;
    /// The first frame of a connection was not Hello, or Hello was sent twice.
    HelloRequired = "hello_required", 400, Terminal;
    /// Credentials are missing or invalid.
    Unauthenticated = "unauthenticated", 401, Terminal;
    /// The principal lacks the required permission.
    Forbidden = "forbidden", 403, Terminal;
    /// The topic does not exist.
    TopicNotFound = "topic_not_found", 404, Terminal;
    /// The topic has no such partition.
    PartitionNotFound = "partition_not_found", 404, Terminal;
    /// The session has no such subscription.
    SubscriptionNotFound = "subscription_not_found", 404, Terminal;
    /// The user or API key does not exist.
    PrincipalNotFound = "principal_not_found", 404, Terminal;
    /// A user or API key with this name already exists.
    PrincipalExists = "principal_exists", 409, Terminal;
    /// The change would leave no principal that can manage the cluster.
    LastManager = "last_manager", 409, Terminal;
    /// A topic with this name already exists.
    TopicExists = "topic_exists", 409, Terminal;
    /// The publish used a stale partitioning version.
    StalePartitioning = "stale_partitioning", 409, Retry;
    /// Another node leads the partition; the error carries its address.
    NotLeader = "not_leader", 409, Redirect;
    /// The offset is outside the retained, committed range.
    OffsetOutOfRange = "offset_out_of_range", 410, Terminal;
    /// The current version differs from the version in the request.
    VersionMismatch = "version_mismatch", 412, Terminal;
    /// A producer's batch arrived before an earlier batch that is still missing.
    SequenceAhead = "sequence_ahead", 412, Retry;
    /// A producer's sequence number is neither a valid successor nor a known duplicate.
    SequenceInvalid = "sequence_invalid", 412, Terminal;
    /// The producer's state has expired or never existed; it needs a new producer id.
    ProducerUnknown = "producer_unknown", 412, Terminal;
    /// A newer epoch of this producer exists.
    ProducerFenced = "producer_fenced", 412, Terminal;
    /// A cursor would move backwards without `force`.
    CursorBackwards = "cursor_backwards", 412, Terminal;
    /// The batch exceeds the topic's `max_batch_bytes`.
    BatchTooLarge = "batch_too_large", 413, Terminal;
    /// The request body exceeds the size limit; the connection stays open.
    RequestTooLarge = "request_too_large", 413, Terminal;
    /// A frame exceeds the connection's limit, which closes the connection; or the next batch of a
    /// subscription or fetch exceeds the client's limit, which ends only that subscription or
    /// fetch.
    FrameTooLarge = "frame_too_large", 413, Terminal;
    /// The listener requires TLS but received plaintext; the connection is closed.
    TlsRequired = "tls_required", 426, Terminal;
    /// A limit on a count (connections, subscriptions, cursors, producers, topics) is reached.
    LimitReached = "limit_reached", 429, Retry;
    /// A bug in the broker. The request may have been applied.
    Internal = "internal", 500, Unknown;
    /// The log is corrupt at this position and cannot be read; the node's log gives the location.
    LogDamaged = "log_damaged", 500, Terminal;
    /// The partition currently has no available leader.
    LeaderUnknown = "leader_unknown", 503, Retry;
    /// The partition is still recovering.
    Recovering = "recovering", 503, Retry;
    /// The node is shutting down.
    ShuttingDown = "shutting_down", 503, Retry;
    /// The partition's storage failed; the node needs operator attention and a restart.
    StorageFailed = "storage_failed", 503, Retry;
    /// The broker is at a memory or queue limit and could not wait any longer.
    Overloaded = "overloaded", 503, Retry;
    /// The connection timed out: the peer sent or read nothing for too long. In-flight requests may
    /// have been applied.
    ConnectionLost = "connection_lost", 504, Unknown;
    /// The request was accepted, but its outcome is unknown.
    OutcomeUnknown = "outcome_unknown", 504, Unknown;
    /// Free disk space is below the reserve; writes are rejected until space is freed.
    StorageFull = "storage_full", 507, Retry;
    /// The work group or consumer group does not exist.
    GroupNotFound = "group_not_found", 404, Terminal;
    /// The consumer group has members, so it cannot be reset or deleted.
    GroupNotEmpty = "group_not_empty", 409, Terminal;
    /// The member has left the consumer group or timed out; it owns nothing and may join again.
    MemberUnknown = "member_unknown", 412, Terminal;
    /// A newer instance of this static member has joined the consumer group.
    MemberFenced = "member_fenced", 412, Terminal;
    /// The member does not own a partition whose offset it commits.
    PartitionNotOwned = "partition_not_owned", 412, Terminal;
    /// The cache has no such key, or no coordinator has the transactional id to abort.
    KeyNotFound = "key_not_found", 404, Terminal;
    /// The cache partition is at its `max_bytes`.
    CacheFull = "cache_full", 507, Retry;
    /// A resent cache write may have been applied, but the partition no longer has its result.
    ResultForgotten = "result_forgotten", 504, Unknown;
    /// The tenant is at its quota of stored bytes or partitions.
    QuotaExceeded = "quota_exceeded", 403, Terminal;
}

/// An error as sent on the wire.
#[derive(Clone, PartialEq, Debug)]
pub struct Error {
    /// The cause.
    pub kind: ErrorKind,
    /// The problem, with the value, the limit and the remedy.
    pub message: String,
    /// Machine-readable details. Boxed to keep `Result` small.
    pub details: Box<Details>,
}

/// Optional values attached to an error.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Details {
    /// The limit that was exceeded.
    pub limit: Option<u64>,
    /// The first offset that can be read.
    pub earliest_offset: Option<u64>,
    /// The end of the readable range.
    pub high_watermark: Option<u64>,
    /// The minimum delay before a retry.
    pub retry_after_ms: Option<u32>,
    /// The sequence number that the broker expects next.
    pub expected_sequence: Option<i32>,
    /// The leader's address.
    pub leader_address: Option<String>,
    /// The current version.
    pub version: Option<u64>,
    /// The specific cause, where its kind has several.
    pub reason: Option<Reason>,
}

impl Error {
    /// An error of this kind with a message and no details.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), details: Box::default() }
    }
    /// Adds the limit that was exceeded.
    pub fn with_limit(mut self, limit: u64) -> Self {
        self.details.limit = Some(limit);
        self
    }
    /// Adds the specific cause.
    pub fn with_reason(mut self, reason: Reason) -> Self {
        self.details.reason = Some(reason);
        self
    }
    /// The specific cause, where its kind has several.
    pub fn reason(&self) -> Option<Reason> {
        self.details.reason
    }
    /// How a client should react.
    pub fn advice(&self) -> Advice {
        self.kind.advice()
    }
    /// Converts the error to its protobuf message.
    pub fn to_proto(&self) -> proto::Error {
        let d = &self.details;
        proto::Error {
            code: self.kind.code().into(),
            kind: self.kind.name().into(),
            advice: self.kind.advice() as i32,
            message: self.message.clone(),
            limit: d.limit,
            earliest_offset: d.earliest_offset,
            high_watermark: d.high_watermark,
            retry_after_ms: d.retry_after_ms,
            expected_sequence: d.expected_sequence,
            leader_address: d.leader_address.clone(),
            version: d.version,
            reason: d.reason.map(Reason::name).or(has_legacy_phrases(self.kind).then_some("")).map(str::to_owned),
        }
    }
    /// Converts from the protobuf message. An unknown kind maps to the nearest kind with the same
    /// advice; unknown advice is treated as an unknown outcome.
    pub fn from_proto(e: proto::Error) -> Self {
        let advice = Advice::try_from(e.advice).unwrap_or(Advice::Unknown);
        let kind = ErrorKind::from_name(&e.kind).unwrap_or(match advice {
            Advice::Retry => ErrorKind::Overloaded,
            Advice::Redirect => ErrorKind::NotLeader,
            Advice::Unknown => ErrorKind::OutcomeUnknown,
            Advice::Terminal => ErrorKind::InvalidRequest,
        });
        let reason = received_reason(e.reason.as_deref(), if has_legacy_phrases(kind) { &e.message } else { "" });
        Self {
            kind,
            message: e.message,
            details: Box::new(Details {
                limit: e.limit,
                earliest_offset: e.earliest_offset,
                high_watermark: e.high_watermark,
                retry_after_ms: e.retry_after_ms,
                expected_sequence: e.expected_sequence,
                leader_address: e.leader_address,
                version: e.version,
                reason,
            }),
        }
    }
}

/// Whether an absent reason is inferred from the message, so that an error without one has to send an empty name.
fn has_legacy_phrases(kind: ErrorKind) -> bool {
    kind == ErrorKind::LimitReached
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({} {})", self.message, self.kind.code(), self.kind.name())
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests;
