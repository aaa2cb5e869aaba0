//! The catalog's record of backups and restores, and its changes. These types are also their stored form.

use std::collections::BTreeMap;

use lockgate_wire::group::GROUPS_TOPIC;
use lockgate_wire::{Error, ErrorKind, TopicId, WallMs};
use prost::{Message, Oneof};

use crate::change::ClusterChange;
use crate::features::STAGED_RESTORES;
use crate::work_group::WorkGroup;
use crate::{ClusterView, Command, TopicView};

/// The most notes of one restore.
pub const MAX_NOTES: usize = 100;
/// The most objects that one restore skips.
pub const MAX_SKIPPED: usize = 1_000;
/// The most lost objects that an archive records.
pub const MAX_LOSSES: usize = 100;
/// The most earlier archives whose losses are recorded.
const MAX_DAMAGED_ARCHIVES: usize = 16;
/// The ids of restored work groups start here. No catalog index gets this far.
const RESTORED_GROUP_IDS: u64 = 1 << 52;

/// See the module.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Backups {
    /// Use [`ClusterView::archive`], which ignores that of a clone's source.
    #[prost(message, optional, tag = "1")]
    pub archive: Option<Archive>,
    /// It may be in an earlier archive.
    #[prost(message, optional, tag = "2")]
    pub last_point: Option<CompletedPoint>,
    /// The latest restore.
    #[prost(message, optional, tag = "3")]
    pub restore: Option<Restore>,
    /// The topics whose retention is on hold, each with whether it is still being restored.
    #[prost(btree_map = "uint64, bool", tag = "4")]
    pub holds: BTreeMap<u64, bool>,
    /// The id of the last clone whose topics were put on hold.
    #[prost(bytes = "vec", tag = "5")]
    pub held_clone: Vec<u8>,
    /// The catalog index of each topic's last release. Topic 0 stands for all.
    #[prost(btree_map = "uint64, uint64", tag = "6")]
    pub releases: BTreeMap<u64, u64>,
    /// When that clone was put on hold; 0: unknown. This and the rest need [`STAGED_RESTORES`].
    #[prost(int64, tag = "7")]
    pub cloned_ms: i64,
    /// The held topics that were restored under another name.
    #[prost(uint64, repeated, tag = "8")]
    pub copies: Vec<u64>,
}

/// A cluster's directory in its object store.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Archive {
    /// Its name.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The cluster that opened it.
    #[prost(bytes = "vec", tag = "2")]
    pub cluster: Vec<u8>,
    /// This cluster has written no point with a higher number.
    #[prost(uint64, tag = "3")]
    pub reserved: u64,
    /// Where each node ran when it last took part in a point. This and the rest need [`STAGED_RESTORES`].
    #[prost(btree_map = "uint32, message", tag = "4")]
    pub sites: BTreeMap<u32, Site>,
    /// The points up to this number were written elsewhere, perhaps by a cluster of which this one is a copy.
    #[prost(uint64, optional, tag = "5")]
    pub inherited: Option<u64>,
    /// The objects that retained points need, and that could not be read.
    #[prost(message, optional, tag = "6")]
    pub losses: Option<Losses>,
    /// Those of the cluster's earlier archives, whose points are still listed. The newest is first.
    #[prost(message, repeated, tag = "7")]
    pub earlier_losses: Vec<Losses>,
}

impl Archive {
    /// The losses of this archive and of earlier ones.
    pub fn all_losses(&self) -> impl Iterator<Item = &Losses> {
        self.losses.iter().chain(&self.earlier_losses)
    }

    pub(crate) fn record_losses(&mut self, losses: &Losses) {
        if losses.archive == self.id {
            self.losses = Some(losses.clone());
            return;
        }
        self.earlier_losses.retain(|other| other.archive != losses.archive);
        if !losses.objects.is_empty() {
            self.earlier_losses.insert(0, losses.clone());
            self.earlier_losses.truncate(MAX_DAMAGED_ARCHIVES);
        }
    }
}

/// See [`Archive::losses`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Losses {
    /// Their archive.
    #[prost(fixed64, tag = "1")]
    pub archive: u64,
    /// At most [`MAX_LOSSES`], the latest findings first.
    #[prost(message, repeated, tag = "2")]
    pub objects: Vec<LostObject>,
}

/// See [`Losses`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LostObject {
    /// Its key.
    #[prost(string, tag = "1")]
    pub key: String,
    /// Otherwise it is damaged, which a listing does not show.
    #[prost(bool, tag = "2")]
    pub is_missing: bool,
    /// The store's error.
    #[prost(string, tag = "3")]
    pub message: String,
}

/// Hashes of what a copy of a data directory does not take along.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Site {
    /// The directory's identity in its file system. A copy of the files changes it, but a snapshot does not.
    #[prost(fixed64, tag = "1")]
    pub directory: u64,
    /// The host and the directory's path.
    #[prost(fixed64, tag = "2")]
    pub location: u64,
}

/// See [`BackupAction::Locate`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Sites {
    /// By node id.
    #[prost(btree_map = "uint32, message", tag = "1")]
    pub nodes: BTreeMap<u32, Site>,
}

/// See [`BackupAction::Skip`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SkippedObject {
    /// Its key.
    #[prost(string, tag = "1")]
    pub key: String,
    /// What is lost with it.
    #[prost(string, tag = "2")]
    pub note: String,
}

/// A point that is whole in the store.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct CompletedPoint {
    /// Its archive.
    #[prost(fixed64, tag = "1")]
    pub archive: u64,
    /// Its number there.
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// It has everything that was acknowledged before this time…
    #[prost(int64, tag = "3")]
    pub time_ms: i64,
    /// …and for large caches, before this one.
    #[prost(int64, tag = "4")]
    pub cache_time_ms: i64,
    /// The operator asked for it.
    #[prost(bool, tag = "5")]
    pub is_manual: bool,
}

/// A restore, which each catalog leader continues until it is done.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Restore {
    /// The id of the job that started it.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The store's URL; empty: the cluster's own.
    #[prost(string, tag = "2")]
    pub source: String,
    /// The key of the point's root object.
    #[prost(string, tag = "3")]
    pub root: String,
    /// The full name of the one topic to restore; empty: the whole cluster.
    #[prost(string, tag = "4")]
    pub topic: String,
    /// That topic's new full name.
    #[prost(string, tag = "5")]
    pub name: String,
    /// The new id of each topic that has been created, by its id in the point; 0: it was left out.
    #[prost(btree_map = "uint64, uint64", tag = "6")]
    pub topics: BTreeMap<u64, u64>,
    /// It has ended.
    #[prost(bool, tag = "7")]
    pub is_done: bool,
    /// It was cancelled, or a topic was left out.
    #[prost(bool, tag = "8")]
    pub has_failed: bool,
    /// What differs from the source.
    #[prost(string, repeated, tag = "9")]
    pub notes: Vec<String>,
    /// Whether all its names and definitions exist. Absent, like the rest, without [`STAGED_RESTORES`].
    #[prost(bool, optional, tag = "10")]
    pub is_defined: Option<bool>,
    /// The keys of the lost objects that the operator has given up.
    #[prost(string, repeated, tag = "11")]
    pub skipped: Vec<String>,
}

/// Requires [`BACKUPS`](crate::features::BACKUPS).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct BackupChange {
    /// Always present in a decoded command.
    #[prost(oneof = "BackupAction", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17")]
    pub action: Option<BackupAction>,
}

/// See [`BackupChange`].
#[derive(Clone, PartialEq, Eq, Oneof)]
pub enum BackupAction {
    /// Continues in the archive with this id.
    #[prost(fixed64, tag = "1")]
    Open(u64),
    /// Reserves a point's number, which has to be a new one.
    #[prost(uint64, tag = "2")]
    Reserve(u64),
    /// Records a point.
    #[prost(message, tag = "3")]
    Complete(CompletedPoint),
    /// Starts a restore, unless one is running.
    #[prost(message, boxed, tag = "4")]
    StartRestore(Box<Restore>),
    /// Creates a topic, which takes no requests until its data is restored.
    #[prost(message, boxed, tag = "5")]
    CreateTopic(Box<RestoredTopic>),
    /// This topic's data is restored.
    #[prost(uint64, tag = "6")]
    FinishTopic(u64),
    /// Ends the restore. Topics that are not finished are deleted.
    #[prost(message, tag = "7")]
    EndRestore(()),
    /// The same at the operator's request.
    #[prost(message, tag = "8")]
    CancelRestore(()),
    /// Puts every topic on hold, once for the clone with this id.
    #[prost(bytes = "vec", tag = "9")]
    HoldClone(Vec<u8>),
    /// Ends this topic's hold; 0: every topic's.
    #[prost(uint64, tag = "10")]
    Release(u64),
    /// Changes nothing, and fails unless this is the last reserved number. Its commit proves that no later leader was
    /// elected before it was proposed.
    #[prost(uint64, tag = "11")]
    CheckReserved(u64),
    /// All names and definitions of the restore with this id exist. This and the rest need [`STAGED_RESTORES`].
    #[prost(fixed64, tag = "12")]
    Defined(u64),
    /// Takes over the source's [defaults](crate::defaults), on which its clients rely.
    #[prost(uint32, tag = "13")]
    AdoptDefaults(u32),
    /// The restore goes on without this object, and ends as incomplete.
    #[prost(message, tag = "14")]
    Skip(SkippedObject),
    /// Records where these nodes run. Unless one of them is known to have stayed, the archive's points become inherited.
    #[prost(message, tag = "15")]
    Locate(Sites),
    /// The operator confirms that no other cluster needs the earlier points. These sites replace the recorded ones.
    #[prost(message, tag = "16")]
    Claim(Sites),
    /// Replaces the losses of an archive.
    #[prost(message, tag = "17")]
    RecordLosses(Losses),
}

impl BackupAction {
    /// The command.
    pub fn at(self, time: WallMs) -> Command {
        Command::ChangeCluster { change: ClusterChange::Backup(BackupChange { action: Some(self) }), time }
    }
}

/// See [`BackupAction::CreateTopic`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RestoredTopic {
    /// Its id in the point.
    #[prost(uint64, tag = "1")]
    pub source: u64,
    /// An encoded [`Command::CreateTopic`]; empty: the topic is left out.
    #[prost(bytes = "vec", tag = "2")]
    pub creation: Vec<u8>,
    /// The fences of each partition expansion, oldest first.
    #[prost(message, repeated, tag = "3")]
    pub expansions: Vec<Fences>,
    /// With the ids of [`TopicView::restored_groups`].
    #[prost(btree_map = "string, message", tag = "4")]
    pub work_groups: BTreeMap<String, WorkGroup>,
    /// For the restore's notes.
    #[prost(string, repeated, tag = "5")]
    pub notes: Vec<String>,
    /// Its AMQP declaration. Requires [`AMQP`](crate::features::AMQP).
    #[prost(message, optional, tag = "6")]
    pub amqp: Option<crate::amqp::QueueDeclaration>,
}

/// See [`Growth::fences`](crate::Growth).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Fences {
    /// One per partition before the expansion.
    #[prost(uint64, repeated, tag = "1")]
    pub offsets: Vec<u64>,
}

impl Backups {
    /// The restore that is running.
    #[inline]
    pub fn running_restore(&self) -> Option<&Restore> {
        self.restore.as_ref().filter(|restore| !restore.is_done)
    }

    fn defining_restore(&self) -> Option<&Restore> {
        self.running_restore().filter(|restore| restore.is_defined == Some(false))
    }

    /// Whether a restore of the whole cluster has yet to create some topic, binding or group offset.
    pub fn is_defining(&self) -> bool {
        self.defining_restore().is_some_and(|restore| restore.topic.is_empty())
    }

    /// Fails with a transient error while that is so.
    pub fn check_defined(&self) -> Result<(), Error> {
        if self.is_defining() { Err(undefined("the cluster")) } else { Ok(()) }
    }

    /// The same if a restore may yet create a topic with this full name.
    pub fn check_unreserved(&self, name: &str) -> Result<(), Error> {
        match self.defining_restore() {
            Some(restore) if restore.name == name => Err(undefined(&format!("topic {name}"))),
            _ if name == GROUPS_TOPIC => Ok(()),
            _ => self.check_defined(),
        }
    }

    /// Whether this topic's data is still being restored.
    #[inline]
    pub fn is_restoring(&self, topic: TopicId) -> bool {
        self.holds.get(&topic.0) == Some(&true)
    }

    /// Whether the operator has released this topic after a catalog version.
    pub fn is_released_since(&self, topic: TopicId, version: u64) -> bool {
        [0, topic.0].iter().any(|id| self.releases.get(id).is_some_and(|at| *at > version))
    }
}

fn undefined(what: &str) -> Error {
    Error::new(
        ErrorKind::Recovering,
        format!("{what} is being restored; retry shortly, or see `lockgate backup status`"),
    )
}

impl ClusterView {
    /// Whether every node knows [`STAGED_RESTORES`]. A standalone broker finalizes no features, and uses all.
    pub fn stages_restores(&self) -> bool {
        self.uses_features(STAGED_RESTORES)
    }

    /// The archive that this cluster writes to.
    pub fn archive(&self) -> Option<&Archive> {
        self.backups.archive.as_ref().filter(|archive| archive.cluster == self.cluster_id.0)
    }
}

impl TopicView {
    /// Whether a work group with this id was created no later than this version of the topic.
    pub fn has_seen_group(&self, id: u64) -> bool {
        id <= self.version || id >= RESTORED_GROUP_IDS
    }

    /// Its work groups as a restored copy has them. Their own ids could recur as indexes of the other catalog.
    pub fn restored_groups(&self) -> BTreeMap<String, WorkGroup> {
        let renumber = |((name, group), id): ((&String, &WorkGroup), u64)| {
            (name.clone(), WorkGroup { id: if group.id == 0 { 0 } else { id }, ..group.clone() })
        };
        self.work_groups.iter().zip(RESTORED_GROUP_IDS..).map(renumber).collect()
    }
}
