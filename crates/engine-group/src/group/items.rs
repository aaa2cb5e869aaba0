//! The stored form of a coordinator's groups in a snapshot.

use std::collections::BTreeMap;
use std::iter::once;

use lockgate_engine_service::PER_ITEM;
use lockgate_wire::proto::{self, GroupOffset};
use prost::Message;

use super::emptied::Emptied;
use super::state::{Group, Member};
use super::usage::Usage;

/// A part of a consumer group.
#[derive(Clone, PartialEq, Message)]
pub struct GroupItem {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(uint64, tag = "2")]
    pub(super) generation: u64,
    /// A member that appears again has further partitions.
    #[prost(btree_map = "string, message", tag = "3")]
    pub(super) members: BTreeMap<String, Member>,
    #[prost(message, repeated, tag = "4")]
    pub(super) offsets: Vec<GroupOffset>,
    /// If set, the item has only a pending offset of this producer's transaction, whose rank is in `generation`.
    #[prost(int64, optional, tag = "9")]
    pub(super) producer: Option<i64>,
    /// If set, the item has only this part of a share group.
    #[prost(message, optional, tag = "10")]
    pub(super) share: Option<proto::ShareGroupOk>,
    #[prost(bool, tag = "11")]
    pub(super) was_consumer: bool,
    /// If set, the item has only this record.
    #[prost(message, optional, tag = "12")]
    pub(super) emptied: Option<Emptied>,
    #[prost(message, optional, tag = "13")]
    pub(super) usage: Option<Usage>,
}

pub(super) fn group_items(name: String, group: &Group) -> impl Iterator<Item = GroupItem> + use<> {
    let usage = Some(group.usage).filter(|usage| *usage != Usage::default());
    let item = GroupItem {
        name,
        usage,
        generation: group.generation,
        was_consumer: group.was_consumer,
        ..GroupItem::default()
    };
    let members = group.members.clone().into_iter().flat_map(|(id, member)| {
        let bare = Member { owned: Vec::new(), ..Member::clone(&member) };
        let parts: Vec<_> = member.owned.chunks(PER_ITEM).map(<[_]>::to_vec).collect();
        once(Vec::new()).chain(parts).map(move |owned| [(id.clone(), Member { owned, ..bare.clone() })].into())
    });
    let offsets = group.offsets.frozen().map(|(_, offset)| (BTreeMap::new(), vec![offset]));
    let parts = members.map(|members| (members, Vec::new())).chain(offsets);
    parts.map(move |(members, offsets)| GroupItem { members, offsets, ..item.clone() })
}
