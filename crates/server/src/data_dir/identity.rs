//! The `identity` file: the cluster, node and disk ids, the shard count, the journal set, and the incarnation.
//!
//! It is text so that an operator can read it, has a checksum so that edits are detected, and is replaced atomically.

use std::fmt;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use lockgate_storage::disk::{Disk, DiskError, DiskResult, FileOp};
use lockgate_wire::{NodeId, Uid};

use crate::random::random;

/// The file.
pub(super) const FILE: &str = "identity";
/// The format of an ordinary directory.
const FORMAT: u64 = 1;
/// The format of a cloned one. Older builds refuse it, because they would use the source cluster's addresses.
const CLONE_FORMAT: u64 = 2;
/// The format of one that has had shared files. Older builds would take their logs for damaged, and truncate them.
const SHARING_FORMAT: u64 = 3;
/// The format of one that may also have express files. Older builds would lose the records that only those have.
const EXPRESS_FORMAT: u64 = 4;
/// The spelling of booleans in the file.
const YES: &str = "yes";
const NO: &str = "no";
/// The unit that a device writes atomically.
const SECTOR_BYTES: usize = 512;
/// The number of start nonces retained. A stale copy of the directory remains detectable for this many restarts.
const NONCES_KEPT: usize = 8;
/// The size limit; a valid identity is much smaller.
const MAX_BYTES: usize = 4096;

/// The identity of a data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The cluster id. A standalone node has its own.
    pub cluster: Uid,
    /// The cluster id in its journals, if it had another one as a standalone node or before it was cloned.
    pub journal_cluster: Option<Uid>,
    /// Whether the directory was copied from another cluster.
    pub is_clone: bool,
    /// Whether the cluster may have other nodes.
    pub is_member: bool,
    /// The node id.
    pub node: NodeId,
    /// Generated with the directory, so that a wiped node is distinguishable from its predecessor with the same id.
    pub disk: Uid,
    /// Shards whose journals the directory holds.
    pub shards: u16,
    /// The current journal set, incremented by every resharding.
    pub journals: u32,
    /// The number of starts so far, including this one.
    pub incarnation: u64,
    /// Whether its logs may refer to shared files.
    pub has_shared_files: bool,
    /// Whether its journals may have express files, or its partitions shard files.
    pub has_express_files: bool,
    /// A random nonce for each recent start, newest first. A node started from a copy of the directory has different
    /// ones.
    pub starts: Vec<u64>,
}

/// How a node becomes a member of its cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BootstrapMode {
    /// It creates the cluster alone, from an empty directory or a standalone one.
    SoleFounder,
    /// It is on a list of nodes that create the cluster together.
    Founder,
    /// It joins a running cluster.
    Joiner,
}

/// Why an identity cannot be used.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum IdentityError {
    /// The directory belongs to another node.
    WrongNode {
        /// In the file.
        found: NodeId,
        /// Configured.
        configured: NodeId,
    },
    /// The directory belongs to a node of another cluster.
    OtherCluster {
        /// In the file.
        found: Uid,
        /// Of the secret.
        configured: Uid,
    },
    /// The directory belongs to a standalone node, but peers are configured.
    Standalone,
    /// The directory belongs to a member of this cluster, but no cluster is configured.
    InCluster(Uid),
    /// A format that this build does not support.
    UnknownFormat(u64),
    /// The file is malformed; the text describes the defect.
    Damaged(String),
    /// The file could not be read or written.
    Disk(DiskError),
    /// `getrandom` failed with this errno.
    NoEntropy(i32),
}

impl Identity {
    /// The first identity of a new node, which is standalone if `cluster` is `None`.
    pub(super) fn new(node: NodeId, shards: u16, cluster: Option<Uid>) -> Result<Self, IdentityError> {
        let (is_member, disk) = (cluster.is_some(), random_uid()?);
        let cluster = cluster.map_or_else(random_uid, Ok)?;
        let starts = with_new_nonce(Vec::new())?;
        Ok(Self {
            cluster,
            journal_cluster: None,
            is_clone: false,
            is_member,
            node,
            disk,
            shards,
            journals: 0,
            incarnation: 1,
            has_shared_files: false,
            has_express_files: false,
            starts,
        })
    }

    /// The identity in the configured cluster. A standalone node may found one; a member never leaves its own.
    pub(super) fn in_cluster(self, configured: Option<(Uid, BootstrapMode)>) -> Result<Self, IdentityError> {
        match configured {
            None if self.is_member => Err(IdentityError::InCluster(self.cluster)),
            Some((cluster, BootstrapMode::SoleFounder)) if !self.is_member => {
                let journal_cluster = Some(self.cluster).filter(|own| *own != cluster);
                Ok(Self { cluster, journal_cluster, is_member: true, ..self })
            }
            Some(_) if !self.is_member => Err(IdentityError::Standalone),
            Some((configured, _)) if configured != self.cluster => {
                Err(IdentityError::OtherCluster { found: self.cluster, configured })
            }
            _ => Ok(self),
        }
    }

    /// The identity of the next incarnation. Fails if the directory belongs to another node.
    pub(super) fn next_incarnation(self, node: NodeId) -> Result<Self, IdentityError> {
        if self.node != node {
            return Err(IdentityError::WrongNode { found: self.node, configured: node });
        }
        let incarnation = self
            .incarnation
            .checked_add(1)
            .ok_or_else(|| IdentityError::Damaged("the incarnation counter is exhausted".into()))?;
        Ok(Self { incarnation, starts: with_new_nonce(self.starts)?, ..self })
    }

    /// The identity of a copy that belongs to another cluster. Its journals keep the id that they were created with.
    pub(super) fn cloned_into(self, cluster: Uid) -> Self {
        let journal_cluster = Some(self.journal_cluster.unwrap_or(self.cluster)).filter(|own| *own != cluster);
        Self { cluster, journal_cluster, is_clone: true, ..self }
    }

    /// The identity with this shard count and the next journal set.
    pub(crate) fn with_shards(&self, shards: u16) -> Result<Self, IdentityError> {
        let journals = self.journals.checked_add(1);
        let journals = journals.ok_or_else(|| IdentityError::Damaged("the journal set counter is exhausted".into()))?;
        Ok(Self { shards, journals, ..self.clone() })
    }

    /// The identity on the disk; `None` if there is none.
    pub fn read(disk: &dyn Disk) -> Result<Option<Self>, IdentityError> {
        let bytes = match disk.read(FILE, 0, MAX_BYTES) {
            Ok(bytes) => bytes,
            Err(error) if error.is_missing() => return Ok(None),
            Err(error) => return Err(IdentityError::Disk(error)),
        };
        Self::parse(&bytes).map(Some)
    }

    pub(super) fn write(&self, disk: &dyn Disk) -> Result<(), IdentityError> {
        let text = Bytes::from(self.to_text());
        let op = FileOp::Replace { path: FILE.into(), pieces: vec![text.clone()] };
        match op.execute(disk) {
            // Only an existing file is overwritten: a new one has no blocks yet, and a partial one would look corrupt.
            Err(error) if error.is_full() && disk.size(FILE).is_ok() => self.overwrite(disk, text),
            other => other.map(drop),
        }
        .map_err(IdentityError::Disk)
    }

    /// Overwrites the file in place on a full disk, because a node that cannot start could never free space. The text
    /// fits in one sector, which a device writes atomically. The file size is not part of that sector, so the file is
    /// extended and synced first. It may stay longer than the text: bytes after the checksum are ignored.
    fn overwrite(&self, disk: &dyn Disk, text: Bytes) -> DiskResult<()> {
        debug_assert!(text.len() <= SECTOR_BYTES, "an identity of {} bytes", text.len());
        let bytes = text.len() as u64;
        if disk.size(FILE)? < bytes {
            disk.truncate(FILE, bytes)?;
            disk.sync(FILE)?;
        }
        disk.write(FILE, 0, &[text])?;
        disk.sync(FILE)?;
        // The process that last replaced the file may have crashed before the rename was durable.
        disk.sync_directory("")
    }

    fn to_text(&self) -> String {
        let Self {
            cluster,
            journal_cluster,
            is_clone,
            is_member,
            node,
            disk,
            shards,
            journals,
            incarnation,
            starts,
            ..
        } = self;
        let newest = if self.has_express_files { EXPRESS_FORMAT } else { SHARING_FORMAT };
        let format = match (self.has_shared_files || self.has_express_files, is_clone) {
            (true, true) => format!("{newest}\nclone = {YES}"),
            (true, false) => newest.to_string(),
            (false, true) => CLONE_FORMAT.to_string(),
            (false, false) => FORMAT.to_string(),
        };
        let member = if *is_member { YES } else { NO };
        let starts: Vec<String> = starts.iter().map(|start| format!("{start:016x}")).collect();
        let starts = starts.join(" ");
        let journal_cluster = journal_cluster.map(|id| format!("journal_cluster = {id}\n")).unwrap_or_default();
        let text = format!(
            "# Node identity. Generated by the node; an edited file is rejected.\n\
             format = {format}\ncluster = {cluster}\n{journal_cluster}member = {member}\nnode = {node}\ndisk = {disk}\nshards = {shards}\njournals = {journals}\n\
             incarnation = {incarnation}\nstarts = {starts}\n"
        );
        format!("{text}crc32c = {:08x}\n", crc32c::crc32c(text.as_bytes()))
    }

    fn parse(bytes: &[u8]) -> Result<Self, IdentityError> {
        let damaged = |what: &str| IdentityError::Damaged(what.to_owned());
        let text = std::str::from_utf8(bytes).map_err(|_| damaged("it is not text"))?;
        let value = |key: &str| {
            let found = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(" = "));
            found.ok_or_else(|| IdentityError::Damaged(format!("{key} is missing")))
        };
        let number = |key: &str| {
            let text = value(key)?;
            text.parse::<u64>().map_err(|_| IdentityError::Damaged(format!("{key} = {text:?} is not a number")))
        };
        // Check the format first: another format may use another checksum.
        let format = number("format")?;
        if ![FORMAT, CLONE_FORMAT, SHARING_FORMAT, EXPRESS_FORMAT].contains(&format) {
            return Err(IdentityError::UnknownFormat(format));
        }
        let checked =
            text.find("crc32c = ").and_then(|at| text.get(..at)).ok_or_else(|| damaged("crc32c is missing"))?;
        if value("crc32c")? != format!("{:08x}", crc32c::crc32c(checked.as_bytes())) {
            return Err(damaged("its checksum does not match"));
        }
        let uid = |key: &str| {
            Uid::parse(value(key)?).ok_or_else(|| IdentityError::Damaged(format!("{key} is not 32 hexadecimal digits")))
        };
        // Absent in files written before resharding existed.
        let journals = if value("journals").is_ok() { number("journals")? } else { 0 };
        // Absent in files written before multi-node clusters existed.
        let is_member = match value("member").unwrap_or(NO) {
            YES => true,
            NO => false,
            other => return Err(IdentityError::Damaged(format!("member = {other:?} is neither {YES} nor {NO}"))),
        };
        // Absent in files written before start nonces existed.
        let starts = value("starts").unwrap_or_default().split_whitespace();
        let starts: Result<Vec<u64>, _> = starts.map(|start| u64::from_str_radix(start, 16)).collect();
        let out_of_range = |key: &str| IdentityError::Damaged(format!("{key} is out of range"));
        Ok(Self {
            cluster: uid("cluster")?,
            journal_cluster: value("journal_cluster").ok().map(|_| uid("journal_cluster")).transpose()?,
            is_clone: format == CLONE_FORMAT || value("clone").is_ok_and(|clone| clone == YES),
            has_shared_files: format >= SHARING_FORMAT,
            has_express_files: format >= EXPRESS_FORMAT,
            is_member,
            node: NodeId(u32::try_from(number("node")?).map_err(|_| out_of_range("node"))?),
            disk: uid("disk")?,
            shards: u16::try_from(number("shards")?).map_err(|_| out_of_range("shards"))?,
            journals: u32::try_from(journals).map_err(|_| out_of_range("journals"))?,
            incarnation: number("incarnation")?,
            starts: starts.map_err(|_| damaged("starts are not hexadecimal numbers"))?,
        })
    }
}

/// Records in the identity that the directory is about to get shared files.
pub(super) fn note_sharing(disk: &dyn Disk) -> DiskResult<()> {
    update(disk, |identity| Identity { has_shared_files: true, ..identity })
}

/// The same for express files, or shard files.
pub(crate) fn note_express_files(disk: &dyn Disk) -> DiskResult<()> {
    update(disk, |identity| Identity { has_express_files: true, ..identity })
}

fn update(disk: &dyn Disk, change: fn(Identity) -> Identity) -> DiskResult<()> {
    // The file workers of all shards get here, but rarely.
    static UPDATING: Mutex<()> = Mutex::new(());
    let _updating = UPDATING.lock().unwrap_or_else(PoisonError::into_inner);
    let noted = Identity::read(disk).and_then(|identity| match identity {
        Some(identity) if change(identity.clone()) == identity => Ok(()),
        Some(identity) => change(identity).write(disk),
        None => Err(IdentityError::Damaged("it is missing".into())),
    });
    noted.map_err(|error| DiskError { stage: "write", path: FILE.into(), errno: 0, message: error.to_string() })
}

/// Prepends a fresh start nonce, dropping the oldest if necessary.
fn with_new_nonce(mut starts: Vec<u64>) -> Result<Vec<u64>, IdentityError> {
    starts.insert(0, random().map(u64::from_le_bytes).map_err(IdentityError::NoEntropy)?);
    starts.truncate(NONCES_KEPT);
    Ok(starts)
}

fn random_uid() -> Result<Uid, IdentityError> {
    random().map(Uid).map_err(IdentityError::NoEntropy)
}

impl fmt::Display for IdentityError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WrongNode { found, configured } => write!(
                f,
                "it belongs to node {found}, but node.id is {configured}; set node.id = {found}, or use the directory \
                 of node {configured} (an empty one if that node has never been ready)"
            ),
            Self::OtherCluster { found, configured } => write!(
                f,
                "it belongs to a node of cluster {found}, but cluster.secret_file has the secret of cluster \
                 {configured}; use its own cluster's secret, or an empty directory for a new node of the other cluster"
            ),
            Self::Standalone => f.write_str(
                "it belongs to a standalone node, which cannot join other nodes with its data; use an empty directory \
                 for a new cluster node or, to keep the data, start it as node 1 with --cluster-secret-file but without \
                 --join or cluster.nodes, and let the other nodes join it",
            ),
            Self::InCluster(cluster) => write!(
                f,
                "it belongs to a node of cluster {cluster}, which cannot start standalone; set cluster.secret_file \
                 and, if the cluster has other nodes, cluster.join"
            ),
            Self::UnknownFormat(format) => {
                write!(
                    f,
                    "its identity has format {format}, this build supports up to {EXPRESS_FORMAT}; use the build that wrote it, or \
                     a newer one"
                )
            }
            Self::Damaged(what) => write!(f, "its identity file is damaged: {what}; restore it from a backup"),
            Self::Disk(error) => write!(f, "its identity file: {error}"),
            Self::NoEntropy(errno) => write!(f, "cannot get random bytes from the operating system (errno {errno})"),
        }
    }
}
impl std::error::Error for IdentityError {}
