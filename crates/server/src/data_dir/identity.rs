//! The `identity` file: cluster, node, disk, shard count and journals, and the incarnation that grows at every start.
//!
//! Text, so that an operator can read it; with a checksum, so that nobody edits it without noticing; replaced as a whole.

use std::fmt;

use bytes::Bytes;
use lockgate_storage::disk::{Disk, DiskError, DiskResult, FileOp};
use lockgate_wire::{NodeId, Uid};
use rustix::rand::{GetRandomFlags, getrandom};

/// The file.
pub(super) const FILE: &str = "identity";
/// The format of an ordinary directory.
const FORMAT: u64 = 1;
/// The format of a cloned one. Older builds refuse it, because they would use the source cluster's addresses.
const CLONE_FORMAT: u64 = 2;
/// What the file says of something that is so, or is not.
const YES: &str = "yes";
const NO: &str = "no";
/// What a device writes as a whole.
const SECTOR_BYTES: usize = 512;
/// How many starts the file remembers: an older copy of the directory that is begun again and again is told apart for as long.
const STARTS_KEPT: usize = 8;
/// Larger files are not ours.
const MAX_BYTES: usize = 4096;

/// Who a data directory belongs to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The cluster; a node that stands alone is one of its own.
    pub cluster: Uid,
    /// The cluster id in its journals, if it had another one as a standalone node or before it was cloned.
    pub journal_cluster: Option<Uid>,
    /// Whether the directory was copied from another cluster.
    pub is_clone: bool,
    /// Whether the cluster may have other nodes.
    pub is_member: bool,
    /// The node's number.
    pub node: NodeId,
    /// The disk, made with the directory: a wiped node is another one under the same number.
    pub disk: Uid,
    /// Shards whose journals the directory holds.
    pub shards: u16,
    /// Which set of journals counts: one more with every change of the shard count.
    pub journals: u32,
    /// Starts so far, this one included.
    pub incarnation: u64,
    /// A random number for each of the last starts, this one first: what starts from a copy of the directory has others.
    pub starts: Vec<u64>,
}

/// How a node becomes a member of its cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Entry {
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
    /// The directory belongs to a node that stands alone, and was given other nodes.
    StandsAlone,
    /// The directory belongs to a node of this cluster, and was given none.
    InCluster(Uid),
    /// A format of another build.
    UnknownFormat(u64),
    /// The file does not say what it should; the text says where.
    Damaged(String),
    /// The file could not be read or written.
    Disk(DiskError),
    /// The machine gave no random bits.
    NoEntropy(i32),
}

impl Identity {
    /// A new node's first identity. Without a cluster it stands alone.
    pub(super) fn new(node: NodeId, shards: u16, cluster: Option<Uid>) -> Result<Self, IdentityError> {
        let (is_member, disk) = (cluster.is_some(), random_uid()?);
        let cluster = cluster.map_or_else(random_uid, Ok)?;
        let starts = one_more(Vec::new())?;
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
            starts,
        })
    }

    /// The identity in the configured cluster. A standalone node may found one; a member never leaves its own.
    pub(super) fn in_cluster(self, configured: Option<(Uid, Entry)>) -> Result<Self, IdentityError> {
        match configured {
            None if self.is_member => Err(IdentityError::InCluster(self.cluster)),
            Some((cluster, Entry::SoleFounder)) if !self.is_member => {
                let journal_cluster = Some(self.cluster).filter(|own| *own != cluster);
                Ok(Self { cluster, journal_cluster, is_member: true, ..self })
            }
            Some(_) if !self.is_member => Err(IdentityError::StandsAlone),
            Some((configured, _)) if configured != self.cluster => {
                Err(IdentityError::OtherCluster { found: self.cluster, configured })
            }
            _ => Ok(self),
        }
    }

    /// The identity for one more start, if it is this node's.
    pub(super) fn next_start(self, node: NodeId) -> Result<Self, IdentityError> {
        if self.node != node {
            return Err(IdentityError::WrongNode { found: self.node, configured: node });
        }
        let incarnation = self
            .incarnation
            .checked_add(1)
            .ok_or_else(|| IdentityError::Damaged("the incarnation counter is exhausted".into()))?;
        Ok(Self { incarnation, starts: one_more(self.starts)?, ..self })
    }

    /// The identity of a copy that belongs to another cluster. Its journals keep the id that they were created with.
    pub(super) fn cloned_into(self, cluster: Uid) -> Self {
        let journal_cluster = Some(self.journal_cluster.unwrap_or(self.cluster)).filter(|own| *own != cluster);
        Self { cluster, journal_cluster, is_clone: true, ..self }
    }

    /// The identity with as many shards, and the next set of journals.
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
            // A first one has no room yet, and a half of it would be taken for damage.
            Err(error) if error.is_full() && disk.size(FILE).is_ok() => self.overwrite(disk, text),
            other => other.map(drop),
        }
        .map_err(IdentityError::Disk)
    }

    /// On a full disk, into the room that the file has: it is within one sector, which a device writes as a whole, and
    /// a node that could not start would never make room. The file's size is no part of that sector. So it is as long as the text
    /// before that comes, and may stay longer: what is behind the checksum says nothing.
    fn overwrite(&self, disk: &dyn Disk, text: Bytes) -> DiskResult<()> {
        debug_assert!(text.len() <= SECTOR_BYTES, "an identity of {} bytes", text.len());
        let bytes = text.len() as u64;
        if disk.size(FILE)? < bytes {
            disk.truncate(FILE, bytes)?;
            disk.sync(FILE)?;
        }
        disk.write(FILE, 0, &[text])?;
        disk.sync(FILE)?;
        // Whoever replaced it last may have died before its name was durable.
        disk.sync_directory("")
    }

    fn to_text(&self) -> String {
        let Self { cluster, journal_cluster, is_clone, is_member, node, disk, shards, journals, incarnation, starts } =
            self;
        let format = if *is_clone { CLONE_FORMAT } else { FORMAT };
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
        // The format comes first: another one may be checked in another way.
        let format = number("format")?;
        if ![FORMAT, CLONE_FORMAT].contains(&format) {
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
        // Written before there could be another set than the first.
        let journals = if value("journals").is_ok() { number("journals")? } else { 0 };
        // Written before there were clusters of several nodes.
        let is_member = match value("member").unwrap_or(NO) {
            YES => true,
            NO => false,
            other => return Err(IdentityError::Damaged(format!("member = {other:?} is neither {YES} nor {NO}"))),
        };
        // Written before starts had numbers of their own.
        let starts = value("starts").unwrap_or_default().split_whitespace();
        let starts: Result<Vec<u64>, _> = starts.map(|start| u64::from_str_radix(start, 16)).collect();
        let out_of_range = |key: &str| IdentityError::Damaged(format!("{key} is out of range"));
        Ok(Self {
            cluster: uid("cluster")?,
            journal_cluster: value("journal_cluster").ok().map(|_| uid("journal_cluster")).transpose()?,
            is_clone: format == CLONE_FORMAT,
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

/// These starts with one more.
fn one_more(mut starts: Vec<u64>) -> Result<Vec<u64>, IdentityError> {
    starts.insert(0, random().map(u64::from_le_bytes).map_err(IdentityError::NoEntropy)?);
    starts.truncate(STARTS_KEPT);
    Ok(starts)
}

fn random_uid() -> Result<Uid, IdentityError> {
    random().map(Uid).map_err(IdentityError::NoEntropy)
}

/// Random bytes from the machine, or its error number.
pub(crate) fn random<const N: usize>() -> Result<[u8; N], i32> {
    let mut bytes = [0; N];
    // Requests this small are filled whole or not at all.
    getrandom(&mut bytes, GetRandomFlags::empty()).map_err(|error| error.raw_os_error())?;
    Ok(bytes)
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
            Self::StandsAlone => f.write_str(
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
                    "its identity has format {format}, this build supports up to {CLONE_FORMAT}; use the build that wrote it, or \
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
