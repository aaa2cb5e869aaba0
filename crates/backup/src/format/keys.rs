//! The keys of objects. They say enough for a listing to show points, and to find garbage.

use std::ops::Range;

use lockgate_wire::{PartitionId, TopicId, WallMs};

use super::Member;

/// The directory of all archives' roots.
pub const POINTS: &str = "points";
/// What a confirmation's key adds to its root's.
const CONFIRMATION: &str = "-ok";

/// The directory of an archive's other objects.
pub fn archive_directory(archive: u64) -> String {
    format!("{archive:016x}")
}

/// The object that exists before any other of its archive.
pub fn marker_key(archive: u64) -> String {
    format!("{archive:016x}/marker")
}

/// The marker that has to exist beside this object. `None`: it is a marker itself, or belongs to no archive.
pub fn required_marker(key: &str) -> Option<String> {
    let archive = match PointName::parse(key).or_else(|| PointName::parse_confirmation(key)) {
        Some(point) => point.archive,
        None => {
            let (directory, _) = key.split_once('/')?;
            hex(directory).filter(|archive| archive_directory(*archive) == directory)?
        }
    };
    Some(marker_key(archive)).filter(|marker| marker != key)
}

/// The directory of an archive's lists of retained points.
pub fn retained_directory(archive: u64) -> String {
    format!("{archive:016x}/retained")
}

/// One of those lists.
pub fn retained_key(archive: u64, id: u64) -> String {
    format!("{}/{id:016x}", retained_directory(archive))
}

/// A piece of a partition's state.
pub fn state_key(archive: u64, partition: PartitionId, snapshot: u64, number: u32) -> String {
    format!("{archive:016x}/{}-{}/state-{snapshot:016x}-{number}", partition.topic, partition.partition)
}

/// The id by which operators name a point.
pub fn point_id(archive: u64, number: u64) -> String {
    format!("{archive:016x}-{number}")
}

/// What the key of a root says.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PointName {
    /// The point's archive.
    pub archive: u64,
    /// Later points of an archive have higher numbers.
    pub number: u64,
    /// The point has everything that was acknowledged before this time.
    pub time: WallMs,
    /// The operator asked for it.
    pub is_manual: bool,
}

impl PointName {
    /// The root's key.
    pub fn key(&self) -> String {
        let kind = if self.is_manual { 'm' } else { 'a' };
        format!("{POINTS}/{:016x}-{:012}-{}-{kind}", self.archive, self.number, self.time.0.max(0))
    }

    /// The key of the object without which the root does not count.
    pub fn confirmation_key(&self) -> String {
        self.key() + CONFIRMATION
    }

    /// The point that a key confirms. `None`: it is another key.
    pub fn parse_confirmation(key: &str) -> Option<Self> {
        Self::parse(key.strip_suffix(CONFIRMATION)?)
    }

    /// See [`point_id`].
    pub fn id(&self) -> String {
        point_id(self.archive, self.number)
    }

    /// `None`: it is another key.
    pub fn parse(key: &str) -> Option<Self> {
        let [archive, number, time, kind] = fields(key.strip_prefix(POINTS)?.strip_prefix('/')?)?;
        let (number, time) = (number.parse().ok()?, WallMs(time.parse().ok()?));
        Some(Self { archive: hex(archive)?, number, time, is_manual: kind == "m" }).filter(|name| name.key() == key)
    }
}

/// What the key of a partition's object says.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ObjectName {
    /// Records, or a page that lists them.
    Extent {
        /// Its manifest's.
        generation: u64,
        /// The offsets.
        range: Range<u64>,
    },
    /// A piece of the snapshot with this id.
    State(u64),
}

impl ObjectName {
    /// `None`: it is another key.
    pub fn parse(key: &str) -> Option<(PartitionId, Self)> {
        let key = Member::parse(key).map_or(key, |member| member.name);
        let (directory, name) = key.split_once('/')?.1.split_once('/')?;
        let [topic, partition] = fields(directory)?;
        let partition = PartitionId { topic: TopicId(topic.parse().ok()?), partition: partition.parse().ok()? };
        if let Some(["state", snapshot, _]) = fields(name) {
            return Some((partition, Self::State(hex(snapshot)?)));
        }
        let [generation, base, end, _] = fields(name)?;
        Some((partition, Self::Extent { generation: hex(generation)?, range: base.parse().ok()?..end.parse().ok()? }))
    }
}

fn fields<const N: usize>(name: &str) -> Option<[&str; N]> {
    name.split('-').collect::<Vec<_>>().try_into().ok()
}

fn hex(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::{Extent, Manifest};

    #[test]
    fn keys_are_parsed_back_and_foreign_ones_are_not() {
        let point = PointName { archive: 0xab, number: 7, time: WallMs(1_700), is_manual: true };
        assert_eq!(PointName::parse(&point.key()), Some(point));
        assert_eq!(PointName::parse_confirmation(&point.confirmation_key()), Some(point));
        assert_eq!(PointName::parse(&point.confirmation_key()).or(PointName::parse_confirmation(&point.key())), None);
        let partition = PartitionId { topic: TopicId(3), partition: 4 };
        assert_eq!(ObjectName::parse(&state_key(1, partition, 0xcd, 2)), Some((partition, ObjectName::State(0xcd))));
        let manifest = Manifest { topic: 3, partition: 4, generation: 9, ..Manifest::default() };
        let key = manifest.key(&Extent { base: 5, end: 8, ..Extent::default() });
        assert_eq!(ObjectName::parse(&key), Some((partition, ObjectName::Extent { generation: 9, range: 5..8 })));
        for foreign in [&marker_key(1), &retained_key(1, 2), "points/readme", "points/1-2-3-x", "1/3-4/notes-a-b-c"] {
            assert_eq!((PointName::parse(foreign), ObjectName::parse(foreign)), (None, None), "{foreign}");
        }
    }
}
