//! Packs: small objects of many partitions in one stored object, so that a point takes few uploads.
//!
//! Each *member* is encrypted by itself under its usual key, and read with a ranged request. To its readers it is an
//! object whose key ends with its [`Location`].

use std::ops::Range;

use prost::Message;

/// What encryption adds to an object or a member.
pub const SEAL_BYTES: usize = 61;

/// Where a member is.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Location {
    /// The pack's id in the member's archive.
    #[prost(fixed64, tag = "1")]
    pub pack: u64,
    /// The member's first byte in the stored pack.
    #[prost(uint32, tag = "2")]
    pub offset: u32,
    /// Its stored size.
    #[prost(uint32, tag = "3")]
    pub bytes: u32,
}

/// The key of a pack.
pub fn pack_key(archive: u64, pack: u64) -> String {
    format!("{archive:016x}/packs/{pack:016x}")
}

/// The id in a pack's key. `None`: it is another key.
pub fn parse_pack_key(key: &str) -> Option<u64> {
    let (archive, pack) = key.split_once("/packs/")?;
    let [archive, pack] = [archive, pack].map(|id| u64::from_str_radix(id, 16).ok());
    pack.filter(|pack| archive.is_some_and(|archive| pack_key(archive, *pack) == key))
}

/// The key by which an object is read, if it is a member or not.
pub(super) fn located(key: String, location: Option<Location>) -> String {
    match location {
        Some(Location { pack, offset, bytes }) => format!("{key}/{pack:016x}-{offset}-{bytes}"),
        None => key,
    }
}

/// What a member's key says.
#[derive(PartialEq, Eq, Debug)]
pub struct Member<'a> {
    /// The key under which it is encrypted.
    pub name: &'a str,
    /// The key of its pack.
    pub pack: String,
    /// Its bytes in there.
    pub range: Range<u64>,
}

impl<'a> Member<'a> {
    /// `None`: it is another key.
    pub fn parse(key: &'a str) -> Option<Self> {
        let (name, location) = key.rsplit_once('/').filter(|(name, _)| name.matches('/').count() == 2)?;
        let [pack, offset, bytes] = location.split('-').collect::<Vec<_>>().try_into().ok()?;
        let [archive, pack] = [name.split_once('/')?.0, pack].map(|id| u64::from_str_radix(id, 16).ok());
        let [offset, bytes] = [offset, bytes].map(|number| number.parse::<u32>().ok().map(u64::from));
        Some(Self { name, pack: pack_key(archive?, pack?), range: offset?..offset? + bytes? })
    }
}

/// The key of the stored object that has this one.
pub fn stored_key(key: &str) -> String {
    Member::parse(key).map_or_else(|| key.to_owned(), |member| member.pack)
}

/// Whether these keys name an object, or its pack.
pub fn is_among(keys: &[String], key: &str) -> bool {
    keys.iter().any(|other| other == key) || (!keys.is_empty() && keys.contains(&stored_key(key)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_key_names_its_pack_and_range() {
        let name = "00000000000000ab/3-4/state-00000000000000cd-0";
        let key = located(name.into(), Some(Location { pack: 7, offset: 100, bytes: 70 }));
        assert_eq!(Member::parse(&key), Some(Member { name, pack: pack_key(0xab, 7), range: 100..170 }));
        assert_eq!(parse_pack_key(&stored_key(&key)), Some(7));
        assert!(is_among(&[pack_key(0xab, 7)], &key) && !is_among(&[pack_key(0xab, 8)], &key));
        assert_eq!((Member::parse(name), parse_pack_key(name), parse_pack_key("ab/packs/7")), (None, None, None));
    }
}
