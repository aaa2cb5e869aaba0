//! What a shard wants done. The server carries outputs out in order and decides nothing about them.

use std::sync::Arc;

use lockgate_catalog::view::ClusterView;
use lockgate_storage::disk::{DiskError, FileOp, Path};
use lockgate_storage::journal::JournalWrite;
use lockgate_wire::proto::LinkClass;
use lockgate_wire::{ConnectionId, HostPort, NodeId, OutFrame, PartitionId, ShardId};

use super::database;
use super::mesh::MeshFrame;
use super::secrets::{SecretJob, SecretToken};
use crate::config::NodeConfig;

/// Ties a [`FileDone`](crate::Input::FileDone) to its operation; never reused while the process lives.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct FileToken(pub u64);

/// Which queue a file operation takes. The queues work side by side.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Lane {
    /// Reads for clients; any order, several at a time.
    Read,
    /// What the journals need (the next file, a sync of the buffered one): one at a time, in the order given.
    Journal,
    /// Everything else: one at a time, in the order given.
    Background,
}

/// How loud a log line is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Level {
    /// Somebody has to act.
    Error,
    /// Worth a look.
    Warn,
    /// The node's life.
    Info,
    /// For whoever follows one thing.
    Debug,
}

/// What happened, for those who follow a node's events.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EventKind {
    /// A partition does not serve.
    PartitionFailed,
    /// Something on the disk is not what was synced.
    DamageFound,
    /// The disk has no room for the journal's next file.
    DiskFull,
    /// It has room again.
    DiskHasRoom,
    /// A journal takes nothing more until a restart.
    JournalFailed,
    /// A journal is at its bound.
    JournalAtBound,
    /// A partition may have lost acknowledged records.
    PossibleLoss,
    /// Partitions, or the catalog, have had no leader for long.
    Leaderless,
    /// Nothing waits for a leader any more.
    HasLeaders,
    /// A topic's new partitions wait for an old one that does not serve.
    GrowthHeldUp,
    /// The catalog's settings changed.
    SettingsChanged,
    /// No public broker is reachable.
    NoPublicBroker,
    /// A node joined, changed its state or was removed.
    MembershipChanged,
}

/// How this node stands with another one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// They can speak to each other.
    Connected,
    /// It does not answer, or not as it should: it may yet come.
    Away,
    /// One of the two does not take the other for a node of its cluster: somebody has to mend that.
    Refused,
    /// The same, as they have different secrets.
    Foreign,
}

/// What a line of the log is about.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct About {
    /// Set where somebody may wait for it.
    pub event: Option<EventKind>,
    /// The partition.
    pub partition: Option<PartitionId>,
    /// The file and the operating system's number, for what a disk refused.
    pub disk: Option<(Path, i32)>,
    /// Another node, where the line says how this one stands with it.
    pub peer: Option<(NodeId, Standing)>,
}

impl About {
    /// Something that happened.
    pub(crate) fn event(event: EventKind) -> Self {
        Self { event: Some(event), ..Self::default() }
    }

    /// A disk that refused something.
    pub(crate) fn disk(error: &DiskError) -> Self {
        Self { disk: Some((error.path.clone(), error.errno)), ..Self::default() }
    }

    /// How it stands with another node.
    pub(crate) fn peer(node: NodeId, standing: Standing) -> Self {
        Self { peer: Some((node, standing)), ..Self::default() }
    }

    pub(crate) fn of(self, partition: PartitionId) -> Self {
        Self { partition: Some(partition), ..self }
    }

    pub(crate) fn with_event(self, event: EventKind) -> Self {
        Self { event: Some(event), ..self }
    }
}

/// A connection that a shard keeps to another node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PeerLink {
    /// The node.
    pub node: NodeId,
    /// What the connection carries.
    pub class: LinkClass,
}

/// One thing to be done.
#[derive(Debug)]
pub enum Output {
    /// Send a frame. In order per connection; the bytes come back as [`Written`](crate::Input::Written).
    Send {
        /// The connection; one that is gone by now is no error.
        connection: ConnectionId,
        /// The frame.
        frame: OutFrame,
    },
    /// The connection [may be read](crate::Shard::may_read) again: go on with what is buffered, then with the socket.
    ResumeReading {
        /// The connection.
        connection: ConnectionId,
    },
    /// Send what was given so far, then close. Not flushed within `flush_ms`: close anyway.
    Close {
        /// The connection.
        connection: ConnectionId,
        /// How long the flush may take.
        flush_ms: u32,
    },
    /// Open a connection to another node, for a shard of that node; its address is looked up anew each time. Answered by
    /// [`PeerOpened`](crate::Input::PeerOpened) or [`DialFailed`](crate::Input::DialFailed), within
    /// [`DIAL_MS`](crate::limits::DIAL_MS).
    Dial {
        /// The link.
        link: PeerLink,
        /// Where it listens for other nodes.
        address: HostPort,
        /// The shard that is to have the connection. If the node has no such shard, it goes to one that it has.
        shard: ShardId,
    },
    /// A frame for another shard of this node: in order per pair of shards, never dropped. Their number in flight is
    /// bounded by the engine.
    Mesh {
        /// The target.
        to: ShardId,
        /// The frame.
        frame: MeshFrame,
    },
    /// Carry out a journal write; at most one per journal is in flight. Answered by
    /// [`JournalWritten`](crate::Input::JournalWritten).
    Journal(JournalWrite),
    /// Carry out a file operation. Answered by [`FileDone`](crate::Input::FileDone).
    File {
        /// The queue.
        lane: Lane,
        /// Comes back with the answer.
        token: FileToken,
        /// The operation.
        op: FileOp,
    },
    /// Do work on a secret, away from the shard's thread; one job after another, in the order given. Answered by
    /// [`SecretDone`](crate::Input::SecretDone).
    Secret {
        /// Comes back with the answer.
        token: SecretToken,
        /// The work.
        job: SecretJob,
    },
    /// Send a request to the metadata database (only from shard 0); at most one is in flight. Answered by
    /// [`DatabaseDone`](crate::Input::DatabaseDone).
    Database(database::Request),
    /// A newer view of the cluster for all other shards (only from shard 0).
    View(Arc<ClusterView>),
    /// All replicas that this shard has are open and serve (once, or after a failed one was said in a log line).
    Ready,
    /// The node's configuration cannot work in this cluster: end the process with this reason.
    StartRefused(String),
    /// The node was removed from its cluster: shut down gracefully, or refuse to start, with this reason.
    Removed(String),
    /// The stop is complete: this shard wants nothing more of anybody. Others may still want something of it, and are refused: go
    /// on giving it inputs until all shards of the node have stopped, at most until [`drained_by`](crate::Shard::drained_by).
    Stopped,
    /// The catalog's settings changed: the node's configuration as it holds now (only from shard 0).
    Settings(Arc<NodeConfig>),
    /// A line for the log.
    Log {
        /// How loud.
        level: Level,
        /// What it is about, for machines.
        about: About,
        /// The text, with its values.
        message: String,
    },
}
