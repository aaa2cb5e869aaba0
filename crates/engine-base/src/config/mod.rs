//! The configuration that a shard receives at startup.

pub mod credential;
pub mod limits;
pub mod memory_budget;
pub mod placement;
pub mod resume_key;
pub mod settings;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use hmac::{Hmac, KeyInit, Mac};
use lockgate_catalog::access::ApiKey;
use lockgate_catalog::node::NodeProfile;
use lockgate_catalog::settings::TopicLimits;
use lockgate_storage::disk::Path;
use lockgate_storage::journal::{JournalConfig, JournalIdentity, JournalKind};
use lockgate_wire::{HostPort, NodeId, PartitionId, ShardId, Uid};
use sha2::Sha256;

use self::credential::PeerSecret;
use self::limits::Limits;
use self::resume_key::ResumeKey;

/// What all shards of a node share.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeConfig {
    /// This node.
    pub node: NodeId,
    /// The cluster it belongs to.
    pub cluster: Uid,
    /// How many shards the node has, 1 or more.
    pub shards: u16,
    /// The current journal set; incremented by every change of the shard count.
    pub journals: u32,
    /// Grows at every start.
    pub incarnation: u64,
    /// The machine's boot id; 0: unknown.
    pub boot: u64,
    /// Journal sizes.
    pub journal: JournalSettings,
    /// Background scrubbing of segments.
    pub scrub: ScrubSettings,
    /// The bounds.
    pub limits: Limits,
    /// The key that signs session resume tokens.
    pub resume_key: ResumeKey,
    /// Authentication settings.
    pub access: AccessSettings,
    /// Its cluster settings; `None`: the node is standalone.
    pub peers: Option<PeerSettings>,
    /// The build's version, for Hello.
    pub version: String,
    /// The least important lines that are logged, for the server.
    pub log_level: &'static str,
    /// How long the node serves on after SIGTERM, for the server.
    pub pre_drain_ms: u64,
    /// Where values of settings that may change at run time come from, if not from the defaults.
    pub origins: BTreeMap<&'static str, String>,
}

/// A cluster node's static configuration, known before it contacts any peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerSettings {
    /// The founders and their peer addresses, the same on each of them. Empty on a node that joined later.
    pub nodes: BTreeMap<NodeId, HostPort>,
    /// The secret that proves cluster membership.
    pub secret: PeerSecret,
    /// During a rotation, the secret that is being replaced. It is of the same kind, and is accepted too.
    pub previous_secret: Option<PeerSecret>,
    /// This node's disk id. A wiped node has the same node id but is a different node.
    pub disk: Uid,
    /// A random id for each recent incarnation on this disk, newest first. A copy of the disk has different ones.
    pub starts: Vec<u64>,
    /// Where the clients of each of this node's listeners reach it, by the listener's name.
    pub listeners: BTreeMap<String, Vec<String>>,
    /// This node's failure domain; empty: none.
    pub zone: String,
    /// Its build's feature bits, which determine compatibility with peers.
    pub features: Features,
    /// Which clients may learn its addresses.
    pub exposure: Exposure,
    /// How it joins, and what it offers.
    pub member: MemberSettings,
}

impl PeerSettings {
    /// Where other nodes connect to this one.
    pub fn own_address(&self, own: NodeId) -> String {
        match self.nodes.get(&own) {
            Some(listed) if self.member.profile.peer_address.is_empty() => listed.to_string(),
            _ => self.member.profile.peer_address.clone(),
        }
    }

    /// Whether this node may create the catalog.
    pub fn may_bootstrap(&self) -> bool {
        !self.nodes.is_empty() && self.member.seeds.is_empty()
    }
}

/// A node's settings for membership and placement.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MemberSettings {
    /// Peer addresses of members of a running cluster. A node that has any never creates a catalog.
    pub seeds: Vec<HostPort>,
    /// What it registers. An empty peer address stands for its entry in [`PeerSettings::nodes`].
    pub profile: NodeProfile,
    /// The regions, besides its own, to which it forwards and redirects clients; empty: all.
    pub allowed_regions: BTreeSet<String>,
    /// The cluster id in its journals, if it had another one as a standalone node or before it was cloned.
    pub journal_cluster: Option<Uid>,
    /// Its data directory was copied from another cluster.
    pub is_clone: bool,
    /// Whether `metadata.backend` is a database. Such a node never leads the catalog through Raft.
    pub uses_database: bool,
}

/// A node's visibility, and the scopes of its listeners.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Exposure {
    /// Only clients of internal listeners are given its addresses, and it never forwards.
    pub is_private: bool,
    /// The names of the listeners with `scope = "internal"`.
    pub internal_listeners: BTreeSet<String>,
}

/// The [feature](lockgate_catalog::features) bits of a build.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Features {
    /// What it supports.
    pub known: u64,
    /// What it uses whether or not the catalog has finalized it. It connects only to nodes that support these and the
    /// finalized ones.
    pub used: u64,
}

impl Features {
    /// This build's.
    pub const OWN: Self = Self { known: lockgate_catalog::features::SUPPORTED, used: 0 };
}

/// The secret shared by all nodes of a cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret(pub [u8; 32]);

impl ClusterSecret {
    /// Derives a key for one purpose, the same on every node of the cluster.
    pub fn derive(&self, purpose: &str) -> [u8; 32] {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.0).expect("keys of any length are taken");
        mac.update(purpose.as_bytes());
        mac.finalize().into_bytes().into()
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret")
    }
}

/// Access settings that are not in the catalog.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AccessSettings {
    /// Whether other machines can reach the node. If so, all clients must authenticate, regardless of the catalog.
    pub is_exposed: bool,
    /// The key created with the data directory. The catalog adopts it if it has no other yet.
    pub admin_key: Option<ApiKey>,
    /// The key that an operator has requested for this start, to regain access. The node adds it to the catalog once.
    pub recovery_key: Option<ApiKey>,
    /// The rounds of new SCRAM verifiers. `None`: the cluster's default.
    pub scram_iterations: Option<u32>,
}

/// Sizes of a shard's two journals.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JournalSettings {
    /// Size of a journal file.
    pub file_bytes: u64,
    /// Largest write, unless a single record is larger.
    pub max_write_bytes: u32,
    /// Most bytes of each journal. At the bound publishes are refused until older files can go.
    pub max_bytes: u64,
    /// The size of a bulk write. The thresholds for pacing and sharing are derived from it.
    pub external_min_bytes: u64,
    /// See [`JournalConfig::allocates_on_demand`].
    pub allocates_on_demand: bool,
    /// When journal files stay on as the storage of their batches.
    pub sharing: Sharing,
    /// Whether small records overtake bulk writes, which are paced while the device's bandwidth is the limit.
    pub is_paced: bool,
}

/// When logs refer to [shared files](lockgate_storage::shared) instead of writing their batches again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sharing {
    /// While the device's bandwidth is the limit.
    Auto,
    /// Whenever that is possible.
    Always,
    /// Not at all, and existing shared files are evacuated.
    Never,
}

impl JournalSettings {
    /// The size up to which a record, a message or a partition's waiting publishes may overtake bulk data.
    pub fn small_bytes(&self) -> usize {
        (self.external_min_bytes / 16) as usize
    }
}

impl Default for JournalSettings {
    fn default() -> Self {
        Self {
            file_bytes: 64 << 20,
            max_write_bytes: 4 << 20,
            max_bytes: 1 << 30,
            external_min_bytes: 128 << 10,
            allocates_on_demand: false,
            sharing: Sharing::Never,
            is_paced: false,
        }
    }
}

/// Background scrubbing of sealed segments, which finds damage before a reader does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScrubSettings {
    /// The maximum scrub rate per shard; 0 disables scrubbing.
    pub bytes_per_second: u64,
    /// The pause between passes. The first pass begins at startup.
    pub every_ms: u64,
}

impl Default for ScrubSettings {
    fn default() -> Self {
        Self { bytes_per_second: 4 << 20, every_ms: 7 * 24 * 3_600_000 }
    }
}

/// The name of the listener that the settings `listen` and `broker.advertise` describe.
pub const DEFAULT_LISTENER: &str = "default";
/// The listener name of the HTTP API's in-process connections. No configured listener can have it, so no broker has an
/// address for them: every node, even a private one, forwards their requests.
pub const HTTP_LISTENER: &str = "(http)";
/// The directory of the catalog's checkpoints.
pub const METADATA_DIRECTORY: &str = "metadata";
/// The directory of the catalog's copy on a node that follows it without voting.
pub const FOLLOWER_DIRECTORY: &str = "view";
/// The directory of the shards' journals; those of later sets have a number behind it.
const SHARDS_DIRECTORY: &str = "shards";
/// The directory that holds a directory for each partition.
pub const PARTITIONS_DIRECTORY: &str = lockgate_storage::shared::PARTITIONS_DIRECTORY;

impl NodeConfig {
    pub fn is_private(&self) -> bool {
        self.peers.as_ref().is_some_and(|peers| peers.exposure.is_private)
    }

    /// Whether this node is a clone, and the view still describes the cluster that it was copied from.
    pub fn is_source_view(&self, view: &lockgate_catalog::view::ClusterView) -> bool {
        let is_clone = self.peers.as_ref().is_some_and(|peers| peers.member.is_clone);
        is_clone && view.is_initialised() && view.cluster_id != self.cluster
    }

    pub fn uses_database(&self) -> bool {
        self.peers.as_ref().is_some_and(|peers| peers.member.uses_database)
    }

    /// How long a connection may wait before its first byte. `own` is this configuration without the view's settings.
    pub fn unused_timeout_ms(&self, own: &Self, view: &lockgate_catalog::view::ClusterView) -> u64 {
        const NAME: &str = "sessions.hello_timeout";
        let is_set = own.origins.contains_key(NAME) || view.settings.values.contains_key(NAME);
        if is_set { self.limits.hello_timeout_ms } else { limits::UNUSED_MS }
    }

    pub fn has_broker_role(&self) -> bool {
        self.peers.as_ref().is_none_or(|peers| !peers.member.profile.lacks_broker_role)
    }

    pub fn has_controller_role(&self) -> bool {
        self.peers.as_ref().is_none_or(|peers| !peers.member.profile.lacks_controller_role)
    }

    pub fn is_internal(&self, listener: &str) -> bool {
        self.peers.as_ref().is_some_and(|peers| peers.exposure.internal_listeners.contains(listener))
    }

    /// Whether this node's addresses are withheld from the listener's clients.
    pub fn hides(&self, listener: &str) -> bool {
        self.is_private() && !self.is_internal(listener)
    }

    /// The addresses of this node that other nodes may give to the listener's clients.
    pub fn advertised(&self, listener: &str) -> &[String] {
        let addresses = self.peers.as_ref().and_then(|peers| peers.listeners.get(listener));
        addresses.filter(|_| !self.hides(listener)).map_or(&[], Vec::as_slice)
    }

    pub fn finalizes_features(&self) -> bool {
        !self.limits.hold_features
    }

    /// Whether other nodes may have the catalog too.
    pub fn shares_catalog(&self) -> bool {
        self.peers.is_some()
    }

    /// Whether the other voters form a majority, from which this node can rebuild a lost catalog replica.
    pub fn can_be_replaced(&self) -> bool {
        self.peers.as_ref().is_some_and(|peers| peers.nodes.len() > 2 || !peers.member.seeds.is_empty())
    }

    /// The largest batch that this node's frames and journal can carry, whatever a topic allows.
    /// Without the feature "large values", a follower stores no entry that exceeds one journal write.
    pub fn topic_limits(&self, has_large_values: bool) -> TopicLimits {
        let large = if has_large_values { self.journal.max_bytes / TopicLimits::ENTRIES_PER_JOURNAL } else { 0 };
        TopicLimits {
            max_frame_bytes: self.limits.max_frame_bytes.into(),
            max_entry_bytes: large.max(u64::from(self.journal.max_write_bytes)),
        }
    }

    /// A standalone node uses every feature without finalizing it, unless the operator postpones that. So does a sole
    /// founder, which may have been one.
    pub fn uses_all_features(&self) -> bool {
        self.peers.as_ref().is_none_or(|peers| peers.nodes.len() == 1) && !self.limits.hold_features
    }

    /// The directory of all shards' journals.
    pub fn journals_directory(&self) -> Path {
        match self.journals {
            0 => SHARDS_DIRECTORY.into(),
            later => format!("{SHARDS_DIRECTORY}-{later}").into(),
        }
    }

    /// The configuration of one journal of a shard.
    pub fn journal(&self, shard: ShardId, kind: JournalKind) -> JournalConfig {
        let name = match kind {
            JournalKind::Synced => "journal",
            JournalKind::Buffered => "buffered",
        };
        let cluster = self.peers.as_ref().and_then(|peers| peers.member.journal_cluster).unwrap_or(self.cluster);
        let identity = JournalIdentity { cluster, node: self.node, shard };
        let directory = format!("{}/{shard}/{name}", self.journals_directory());
        let mut config = JournalConfig::new(kind, directory, identity);
        config.file_bytes = self.journal.file_bytes;
        config.max_write_bytes = self.journal.max_write_bytes;
        config.max_bytes = self.journal.max_bytes;
        config.allocates_on_demand = self.journal.allocates_on_demand;
        config
    }
}

/// Whether a name in the data directory is that of a set of journals.
pub fn is_journals_directory(name: &str) -> bool {
    journal_set_of(name).is_some()
}

/// The number of the set of journals that has this name in the data directory.
pub fn journal_set_of(name: &str) -> Option<u32> {
    match name.strip_prefix(SHARDS_DIRECTORY)? {
        "" => Some(0),
        rest => rest.strip_prefix('-')?.parse().ok().filter(|set: &u32| *set > 0 && rest == format!("-{set}")),
    }
}

/// The directory of a partition's segments and checkpoints.
pub fn partition_directory(partition: PartitionId) -> Path {
    format!("{PARTITIONS_DIRECTORY}/{partition}").into()
}

/// The marker file of a snapshot transfer into a directory, whose contents may then be ahead of the journal.
pub fn copying_file(directory: &str) -> Path {
    format!("{directory}/copying").into()
}

/// The partition whose directory has this name, if it is one.
pub fn partition_of_directory(name: &str) -> Option<PartitionId> {
    let (topic, partition) = name.split_once('-')?;
    Some(PartitionId { topic: topic.parse::<u64>().ok()?.into(), partition: partition.parse().ok()? })
}
