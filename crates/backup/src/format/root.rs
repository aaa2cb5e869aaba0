//! A point: the catalog, and for each partition a range of its manifest with a snapshot of its state.

use std::collections::BTreeSet;

use bytes::Bytes;
use lockgate_wire::proto::GroupOffset;
use lockgate_wire::{PartitionId, TopicId};
use prost::Message;

use super::packs::located;
use super::{Location, Manifest, PointName, state_key};

const FORMAT: u32 = 1;
/// The format of a point that may have packs. Older builds would report their members as missing.
const PACKS_FORMAT: u32 = 2;

/// See the module.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Root {
    #[prost(uint32, tag = "1")]
    format: u32,
    /// A snapshot of the catalog. It may have topics without parts, which are not in the point.
    #[prost(bytes = "bytes", tag = "2")]
    pub catalog: Bytes,
    /// Ordered by partition.
    #[prost(message, repeated, tag = "3")]
    pub parts: Vec<Part>,
    /// The root's key of the last point that was complete before this one; empty: the archive had none. 0.5.0 and
    /// earlier neither set nor read it.
    #[prost(string, optional, tag = "4")]
    pub previous: Option<String>,
}

impl Root {
    /// A root in this build's format.
    pub fn new(catalog: Bytes, parts: Vec<Part>) -> Self {
        Self { format: FORMAT, catalog, parts, previous: None }
    }

    /// Names its predecessor, if it has one.
    pub fn after(self, previous: Option<PointName>) -> Self {
        Self { previous: Some(previous.map(|point| point.key()).unwrap_or_default()), ..self }
    }

    /// Marks it as one that may refer to packs.
    pub fn allow_packs(&mut self) {
        self.format = PACKS_FORMAT;
    }

    /// `None`: this build cannot read it.
    pub fn read(object: Bytes) -> Option<Self> {
        Self::decode(object)
            .ok()
            .filter(|root| [FORMAT, PACKS_FORMAT].contains(&root.format) && root.parts.is_sorted_by_key(Part::id))
    }

    /// The topics in the point.
    pub fn topics(&self) -> BTreeSet<u64> {
        self.parts.iter().map(|part| part.topic).collect()
    }

    /// A topic's parts; none if it is not in the point.
    pub fn parts_of(&self, topic: TopicId) -> &[Part] {
        let before = |id| self.parts.partition_point(|part| part.topic < id);
        &self.parts[before(topic.0)..before(topic.0.saturating_add(1))]
    }
}

/// One partition in a point.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Part {
    /// The topic's id.
    #[prost(uint64, tag = "1")]
    pub topic: u64,
    /// The partition's number.
    #[prost(uint32, tag = "2")]
    pub partition: u32,
    /// Of its manifest; 0: it has none.
    #[prost(fixed64, tag = "3")]
    pub generation: u64,
    /// The log's first offset.
    #[prost(uint64, tag = "4")]
    pub start: u64,
    /// The offset after its last record. The manifest may go further.
    #[prost(uint64, tag = "5")]
    pub end: u64,
    /// The id in the keys of its [`Piece`]s.
    #[prost(fixed64, tag = "6")]
    pub snapshot: u64,
    /// Their number, which is 0 for a partition that was never used.
    #[prost(uint32, tag = "7")]
    pub pieces: u32,
    /// About the size of all its objects.
    #[prost(uint64, tag = "8")]
    pub bytes: u64,
    /// The term of the leader that wrote it.
    #[prost(uint64, tag = "9")]
    pub term: u64,
    /// Within that term, it changes whenever the partition does; 0: the partition changed while it was captured.
    #[prost(uint64, tag = "10")]
    pub version: u64,
    /// It has everything that was acknowledged before this time.
    #[prost(int64, tag = "11")]
    pub time_ms: i64,
    /// The newest partitioning version in its log.
    #[prost(uint32, tag = "12")]
    pub fence_version: u32,
    /// Set if its first piece is in a pack.
    #[prost(message, optional, tag = "13")]
    pub location: Option<Location>,
}

impl Part {
    /// Its partition.
    pub fn id(&self) -> PartitionId {
        PartitionId { topic: TopicId(self.topic), partition: self.partition }
    }

    /// The key of one of its pieces.
    pub fn piece_key(&self, archive: u64, number: u32) -> String {
        located(state_key(archive, self.id(), self.snapshot, number), self.location.filter(|_| number == 0))
    }
}

/// A part of a partition's state.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Piece {
    /// In the first piece of a partition that has records.
    #[prost(message, optional, tag = "1")]
    pub manifest: Option<Manifest>,
    /// As in a checkpoint. For the consumer groups' topic, each is a [`SavedOffsets`].
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub chunks: Vec<Bytes>,
}

/// Committed offsets. A group may appear several times.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SavedOffsets {
    /// The groups.
    #[prost(message, repeated, tag = "1")]
    pub groups: Vec<SavedGroup>,
}

/// Some offsets of one consumer group.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SavedGroup {
    /// Its full name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The offsets.
    #[prost(message, repeated, tag = "2")]
    pub offsets: Vec<GroupOffset>,
    /// The epoch and the configuration of a share group, instead of offsets.
    #[prost(message, optional, tag = "3")]
    pub share: Option<SavedShare>,
}

/// A share group without its members. Its progress is that of its work groups.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SavedShare {
    /// 0: it only has a configuration.
    #[prost(uint32, tag = "1")]
    pub epoch: u32,
    /// By Kafka's names.
    #[prost(btree_map = "string, string", tag = "2")]
    pub configs: std::collections::BTreeMap<String, String>,
}
