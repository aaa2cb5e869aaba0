//! The slots of a Redis Cluster and their owners, from `CLUSTER NODES`.

use std::ops::RangeInclusive;

use lockgate_client::HostPort;

use super::{Connection, Reply, command};
use crate::fault::Fault;

pub(crate) const SLOTS: usize = 16_384;
/// The size that Redis Cluster is designed for.
const MAX_PRIMARIES: usize = 1000;

/// The CRC-16 of the key or of its hash tag, as the Redis Cluster specification defines it.
pub(crate) fn slot_of(key: &[u8]) -> usize {
    let rest = key.splitn(2, |byte| *byte == b'{').nth(1).unwrap_or_default();
    let tag = rest.iter().position(|byte| *byte == b'}').filter(|end| *end > 0).map_or(key, |end| &rest[..end]);
    let shift = |crc: u16, _| (crc << 1) ^ ((crc >> 15) * 0x1021);
    usize::from(tag.iter().fold(0, |crc: u16, byte| (0..8).fold(crc ^ (u16::from(*byte) << 8), shift))) % SLOTS
}

/// A line of `CLUSTER NODES`.
pub(super) struct Member {
    pub(super) id: String,
    address: HostPort,
    hostname: Option<String>,
    /// It is the node that has responded.
    pub(super) is_myself: bool,
    /// Even without slots, it can have keys from an aborted slot migration.
    is_live_primary: bool,
    /// Reveals a slot that has moved away and back.
    epoch: u64,
    slots: Vec<RangeInclusive<usize>>,
    /// A node lists only its own.
    migrating_slot: Option<usize>,
}

impl Member {
    fn parse(line: &str) -> Option<Self> {
        let words = Vec::from_iter(line.split_whitespace());
        let [id, endpoint, flags, _, _, _, epoch, _, ranges @ ..] = &words[..] else { return None };
        let (host, port) = endpoint.split('@').next()?.rsplit_once(':')?;
        let has_flag = |wanted: &str| flags.split(',').any(|flag| flag == wanted);
        let mut member = Self {
            id: (*id).into(),
            address: HostPort { host: host.into(), port: port.parse().ok()? },
            hostname: endpoint.split(',').nth(1).filter(|name| !name.is_empty()).map(String::from),
            is_myself: has_flag("myself"),
            is_live_primary: has_flag("master") && !has_flag("fail") && !has_flag("noaddr"),
            epoch: epoch.parse().ok()?,
            slots: Vec::new(),
            migrating_slot: None,
        };
        let slot = |text: &str| text.parse::<usize>().ok().filter(|slot| *slot < SLOTS);
        for range in ranges {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            match first.strip_prefix('[') {
                Some(migrating) => member.migrating_slot = Some(slot(migrating)?),
                None => member.slots.push(slot(first)?..=slot(last)?),
            }
        }
        Some(member)
    }

    /// A certificate is more likely to name the host than its IP address.
    pub(super) fn address(&self, uses_tls: bool) -> HostPort {
        let hostname = self.hostname.as_ref().filter(|_| uses_tls);
        HostPort { host: hostname.unwrap_or(&self.address.host).clone(), port: self.address.port }
    }
}

/// An assignment in which every slot has an owner, and none is migrating.
pub(super) struct SlotMap {
    /// Ordered by id.
    pub(super) primaries: Vec<Member>,
    /// For each slot, its owner's index in `primaries`.
    owners: Vec<usize>,
}

async fn read_primaries(node: &mut Connection) -> Result<Vec<Member>, Fault> {
    let reply = node.call(command("CLUSTER NODES")).await?;
    let Reply::Text(text) = &reply else { return Err(node.unexpected(&reply)) };
    let members: Option<Vec<_>> = String::from_utf8_lossy(text).lines().map(Member::parse).collect();
    let mut members = members.ok_or_else(|| node.unexpected(&reply))?;
    if let Some(slot) = members.iter().find_map(|member| member.migrating_slot) {
        let remedy = "try again after the resharding, or end an abandoned one with `redis-cli --cluster fix`";
        return Err(node.failure(&format!("slot {slot} is migrating; {remedy}")));
    }
    members.retain(|member| member.is_live_primary || !member.slots.is_empty());
    members.sort_by(|one, other| one.id.cmp(&other.id));
    Ok(members)
}

impl SlotMap {
    pub(super) async fn read(seed: &mut Connection) -> Result<Self, Fault> {
        let primaries = read_primaries(seed).await?;
        if primaries.len() > MAX_PRIMARIES {
            let problem = format!("its cluster has {} primaries, and the limit is {MAX_PRIMARIES}", primaries.len());
            return Err(seed.denial(&format!("{problem}; move the slots to fewer nodes")));
        }
        let mut owners = vec![None; SLOTS];
        for (at, primary) in primaries.iter().enumerate() {
            primary.slots.iter().cloned().flatten().for_each(|slot| owners[slot] = Some(at));
        }
        let owners = Vec::from_iter(owners.into_iter().flatten());
        if owners.len() < SLOTS {
            let problem = format!("its Redis Cluster serves {} of {SLOTS} slots", owners.len());
            return Err(seed.denial(&format!("{problem}; assign the others with `redis-cli --cluster fix`")));
        }
        Ok(Self { primaries, owners })
    }

    pub(super) fn owner_of(&self, key: &[u8]) -> usize {
        self.owners[slot_of(key)]
    }

    /// Fails unless `node` is the primary with this index, and agrees with the whole map.
    pub(super) async fn confirm(&self, at: usize, node: &mut Connection) -> Result<(), Fault> {
        let seen = read_primaries(node).await?;
        let agrees = |(new, old): (&Member, &Member)| new.id == old.id && new.slots == old.slots;
        let is_same = seen.len() == self.primaries.len() && seen.iter().zip(&self.primaries).all(agrees);
        if is_same && seen[at].is_myself && seen[at].epoch == self.primaries[at].epoch {
            return Ok(());
        }
        Err(node.slots_moved())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_tags_select_the_slot() {
        assert_eq!(slot_of(b"123456789"), 0x31c3);
        assert_eq!(slot_of(b"a{123456789}{b}"), 0x31c3);
    }

    #[test]
    fn members_are_parsed() {
        let member =
            Member::parse("a ::1:7000@17000,one.example myself,master - 0 0 3 connected 0-5 9 [9->-b]").unwrap();
        assert_eq!(member.address(false).to_string(), "[::1]:7000");
        assert_eq!(member.address(true).to_string(), "one.example:7000");
        assert_eq!((member.slots, member.migrating_slot), (vec![0..=5, 9..=9], Some(9)));
        assert!(Member::parse("a h:1@2 master - 0 0 3 connected 16384").is_none());
    }
}
