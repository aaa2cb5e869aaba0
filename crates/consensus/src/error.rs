//! Errors, each with the values that explain it.

use std::fmt;

use lockgate_storage::journal::{JournalKind, RecordKind, Sequence};
use lockgate_wire::{GroupId, LogIndex, ReplicaId, Term};

/// Why a proposal was rejected. It left no trace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProposeError {
    /// This replica does not lead the group.
    NotLeader,
    /// This host has no such group.
    NoSuchGroup,
    /// The shard's journal failed; proposals are rejected until a restart.
    Poisoned,
    /// It carries neither context nor data, which marks a leader's own first entry.
    Empty,
    /// A leadership transfer is in progress. It completes or aborts within 100 ms: hold the proposal until then.
    TransferInProgress,
    /// The group has reached its limit of uncommitted bytes.
    TooManyUncommitted {
        /// The group's uncommitted bytes.
        waiting_bytes: usize,
        /// The bytes of this proposal.
        bytes: usize,
        /// [`crate::UNCOMMITTED_BYTES_MAX`].
        limit_bytes: usize,
    },
}

impl fmt::Display for ProposeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader => write!(f, "this replica is not the group's leader"),
            Self::NoSuchGroup => write!(f, "this shard has no such group"),
            Self::Poisoned => write!(f, "the shard's journal failed; restart the node to recover"),
            Self::Empty => write!(f, "a proposal must carry a context or data"),
            Self::TransferInProgress => write!(f, "a leadership transfer is in progress; retry shortly"),
            Self::TooManyUncommitted { waiting_bytes, bytes, limit_bytes } => write!(
                f,
                "{bytes} bytes on top of the group's {waiting_bytes} uncommitted bytes exceed the limit of \
                 {limit_bytes}; wait for entries to commit"
            ),
        }
    }
}

impl std::error::Error for ProposeError {}

/// Why a membership change or leadership transfer was rejected. Nothing has changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeError {
    /// This replica does not lead the group, or has not committed anything yet.
    NotServing,
    /// Another change or transfer is in progress.
    InProgress,
    /// The replica lags too far behind, or is unresponsive.
    NotCaughtUp {
        /// The replica.
        replica: ReplicaId,
        /// Its match index.
        has: LogIndex,
        /// The leader's last index.
        last: LogIndex,
    },
    /// Replica ids only grow and are never reused; this one may have been a member before.
    Reused {
        /// The id.
        replica: ReplicaId,
        /// The group's highest id.
        newest: ReplicaId,
    },
    /// The replica's node is unknown.
    UnknownNode {
        /// The replica.
        replica: ReplicaId,
    },
    /// The requested membership is invalid.
    Invalid {
        /// The reason.
        what: &'static str,
    },
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotServing => write!(f, "this replica is not the group's leader, or is not serving yet"),
            Self::InProgress => write!(f, "a membership change is already in progress; wait until it completes"),
            Self::NotCaughtUp { replica, has, last } => {
                write!(f, "replica {replica} has the log up to {has} of {last}; wait until it has caught up")
            }
            Self::Reused { replica, newest } => {
                write!(f, "replica id {replica} is not above {newest}, the group's highest; ids are never reused")
            }
            Self::UnknownNode { replica } => write!(f, "the node of replica {replica} is unknown"),
            Self::Invalid { what } => write!(f, "invalid membership change: {what}"),
        }
    }
}

impl std::error::Error for ChangeError {}

/// Evidence that a replica, or its leader, lost acknowledged data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Damage {
    /// The log ends before an entry that this replica acknowledged.
    LogEnds {
        /// The index that it acknowledged, according to the leader.
        acknowledged: LogIndex,
        /// Its last entry.
        last: LogIndex,
    },
    /// The leader has a different entry at a committed index.
    Overwritten {
        /// The index.
        index: LogIndex,
        /// The term of the entry here.
        ours: Term,
        /// The term of the leader's entry.
        theirs: Term,
    },
    /// The leader was elected without this replica, by one in doubt, and has another entry at this index.
    PassedOver {
        /// The index.
        index: LogIndex,
    },
    /// A committed configuration does not follow the one before.
    Configuration {
        /// The configuration entry.
        index: LogIndex,
    },
}

impl Damage {
    /// Whether it may be the other replicas that have lost data.
    pub fn may_have_only_copy(&self) -> bool {
        matches!(self, Self::Overwritten { .. } | Self::PassedOver { .. })
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LogEnds { acknowledged, last } => {
                write!(f, "its log ends at {last}, but it had acknowledged entries up to {acknowledged}")
            }
            Self::Overwritten { index, ours, theirs } => {
                write!(f, "committed entry {index} has term {ours} here but term {theirs} on the leader")
            }
            Self::PassedOver { index } => {
                write!(f, "the leader lacks entry {index}, and was elected by a replica that may have lost it")
            }
            Self::Configuration { index } => {
                write!(f, "the configuration in entry {index} does not follow from the previous one")
            }
        }
    }
}

/// Why a group cannot be bootstrapped, recovered or opened. Such a replica is suspect: it must not serve.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConsensusError {
    /// The host has this group already.
    GroupExists {
        /// The group.
        group: GroupId,
    },
    /// The shard's journal failed; no group can be opened until a restart.
    Poisoned,
    /// Replica ids are 1 or more.
    InvalidReplica {
        /// The group.
        group: GroupId,
    },
    /// This build serves groups whose only voter is the replica itself.
    NotSoleVoter {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
        /// The voters that its configuration names.
        voters: usize,
    },
    /// An entry holds an invalid configuration.
    ConfigurationChange {
        /// The group.
        group: GroupId,
        /// The entry.
        index: LogIndex,
    },
    /// A record's body is malformed for its kind.
    BadRecord {
        /// The group.
        group: GroupId,
        /// The journal that holds it.
        journal: JournalKind,
        /// The record's number.
        sequence: Sequence,
        /// The record's kind.
        kind: RecordKind,
        /// The defect.
        what: &'static str,
    },
    /// Two records written in the same term hold different entries for one index.
    Conflict {
        /// The group.
        group: GroupId,
        /// The index.
        index: LogIndex,
        /// The term in which both were written.
        written_in: Term,
    },
    /// A later hard state has a lower term than an earlier one.
    TermFell {
        /// The group.
        group: GroupId,
        /// The earlier term.
        from: Term,
        /// The later one.
        to: Term,
    },
    /// A replica has records, but its bootstrap record is missing.
    NoBootstrap {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// Two replicas of one group, neither removed.
    TwoReplicas {
        /// The group.
        group: GroupId,
        /// One replica.
        first: ReplicaId,
        /// The other.
        second: ReplicaId,
    },
    /// The log has a gap.
    Hole {
        /// The group.
        group: GroupId,
        /// The last entry before the hole.
        after: LogIndex,
        /// The first entry after it.
        next: LogIndex,
    },
    /// An entry's term is below its predecessor's, or above the group's.
    TermOrder {
        /// The group.
        group: GroupId,
        /// The entry.
        index: LogIndex,
        /// Its term.
        term: Term,
    },
    /// The state machine's checkpoint is ahead of the log: durable entries are missing.
    AppliedAboveLog {
        /// The group.
        group: GroupId,
        /// The checkpoint's index.
        applied: LogIndex,
        /// The log's last index.
        last: LogIndex,
    },
    /// The state machine's checkpoint was made from another log.
    AppliedTermDiffers {
        /// The group.
        group: GroupId,
        /// The checkpoint's index.
        applied: LogIndex,
        /// The checkpoint's term.
        applied_term: Term,
        /// The log's term at that index.
        log_term: Term,
    },
    /// The recorded configuration contradicts itself.
    Configuration {
        /// The group.
        group: GroupId,
        /// The contradiction.
        what: &'static str,
    },
    /// The group has used up its terms: they must fit the 31 bits of a batch's leader epoch.
    TermsExhausted {
        /// The group.
        group: GroupId,
        /// The term.
        term: Term,
    },
}

impl fmt::Display for ConsensusError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::GroupExists { group } => write!(f, "group {group} is already open"),
            Self::Poisoned => write!(f, "the shard's journal failed; restart the node to recover"),
            Self::InvalidReplica { group } => write!(f, "group {group}: replica id 0; ids are 1 or more"),
            Self::NotSoleVoter { group, replica, voters } => write!(
                f,
                "group {group}: replica {replica} is not the only member ({voters} voters); this build serves groups of \
                 one replica"
            ),
            Self::ConfigurationChange { group, index } => write!(
                f,
                "group {group}: entry {index} has a configuration that this build does not support; use a newer build"
            ),
            Self::BadRecord { group, journal, sequence, kind, what } => {
                write!(f, "group {group}: record {sequence} of the {journal} journal is a bad {kind:?}: {what}")
            }
            Self::Conflict { group, index, written_in } => {
                write!(f, "group {group}: two different entries {index} written in term {written_in}")
            }
            Self::TermFell { group, from, to } => write!(f, "group {group}: the term decreased from {from} to {to}"),
            Self::NoBootstrap { group, replica } => {
                write!(f, "group {group}: replica {replica} has records and no bootstrap record")
            }
            Self::TwoReplicas { group, first, second } => {
                write!(f, "group {group}: replicas {first} and {second} are both here and neither was removed")
            }
            Self::Hole { group, after, next } => {
                write!(f, "group {group}: entries are missing after {after} and before {next}")
            }
            Self::TermOrder { group, index, term } => {
                write!(f, "group {group}: entry {index} has term {term}, out of order with its neighbours or the group")
            }
            Self::AppliedAboveLog { group, applied, last } => write!(
                f,
                "group {group}: the checkpoint is at {applied} but the log ends at {last}: durable entries are missing"
            ),
            Self::AppliedTermDiffers { group, applied, applied_term, log_term } => write!(
                f,
                "group {group}: the checkpoint at {applied} has term {applied_term}, but the log entry has term \
                 {log_term}"
            ),
            Self::Configuration { group, what } => write!(f, "group {group}: invalid configuration: {what}"),
            Self::TermsExhausted { group, term } => {
                write!(f, "group {group}: term {term} is the last that fits a leader epoch")
            }
        }
    }
}

impl std::error::Error for ConsensusError {}
