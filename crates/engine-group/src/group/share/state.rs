//! The replicated members and configurations of one coordinator's share groups.

use std::collections::BTreeMap;
use std::iter::once;
use std::sync::Arc;

use lockgate_backup::format::{SavedGroup, SavedShare};
use lockgate_engine_service::PagedMap;
use lockgate_wire::display::count;
use lockgate_wire::proto::{self, ShareGroupOk, ShareMember, ShareStep};
use lockgate_wire::{Error, ErrorKind, Reason};
use prost::Message;

/// The sizes of all groups, of one group, and of its configuration. Replicas have to agree on them.
pub(crate) const MAX_BYTES: usize = 64 << 20;
const MAX_GROUP_BYTES: usize = 2 << 20;
const MAX_CONFIG_BYTES: usize = 4 << 10;
/// What a group or a member counts beyond its texts.
const OVERHEAD_BYTES: usize = 512;

#[derive(Clone, Default)]
pub(crate) struct ShareGroup {
    /// Counts the changes of its members. 0: it only has a configuration.
    pub(super) epoch: u32,
    pub(super) members: BTreeMap<String, Arc<ShareMember>>,
    pub(super) configs: BTreeMap<String, String>,
}

pub(super) fn not_found(name: &str) -> Error {
    Error::new(ErrorKind::GroupNotFound, format!("share group {name} does not exist"))
}

fn member_bytes(member: &ShareMember) -> usize {
    OVERHEAD_BYTES + member.encoded_len() + size_of_val(&member.topics[..])
}

impl ShareGroup {
    fn config_bytes(&self) -> usize {
        self.configs.iter().map(|(name, value)| name.len() + value.len() + size_of::<[String; 2]>()).sum()
    }

    fn bytes(&self) -> usize {
        let own = if self.epoch > 0 || !self.configs.is_empty() { OVERHEAD_BYTES + self.config_bytes() } else { 0 };
        own + self.members.values().map(|member| member_bytes(member)).sum::<usize>()
    }

    /// With the request's member, if the group has it.
    pub(super) fn response(&self, request: &proto::ShareGroup) -> ShareGroupOk {
        let member = request.member.as_ref().and_then(|member| self.members.get(&member.id));
        let members = Vec::from_iter(member.map(|member| ShareMember::clone(member)));
        ShareGroupOk { epoch: self.epoch, members, configs: self.configs.clone(), ..ShareGroupOk::default() }
    }
}

/// By full name.
#[derive(Default)]
pub struct Shares {
    pub(super) by_name: PagedMap<String, Arc<ShareGroup>>,
    pub bytes: usize,
    pub(super) members: usize,
}

impl Shares {
    pub(crate) fn existing(&self, name: &str) -> Option<&ShareGroup> {
        self.by_name.get(name).map(Arc::as_ref).filter(|group| group.epoch > 0)
    }

    /// A name belongs to one kind of group.
    pub(crate) fn check_unused(&self, name: &str, remedy: impl FnOnce() -> String) -> Result<(), Error> {
        self.existing(name).map_or(Ok(()), |_| {
            let message = format!("group {name} is a Kafka share group, not a consumer group; {}", remedy());
            Err(Error::new(ErrorKind::GroupNotFound, message).with_reason(Reason::ShareGroup))
        })
    }

    /// The group after a request that changes it.
    pub(super) fn changed(&self, name: &str, request: &proto::ShareGroup) -> Result<ShareGroup, Error> {
        let mut group = self.by_name.get(name).map(|group| ShareGroup::clone(group)).unwrap_or_default();
        let before = group.bytes();
        let next_epoch = group.epoch % i32::MAX.cast_unsigned() + 1;
        match (request.step(), &request.member) {
            (ShareStep::Heartbeat, Some(member)) if member.epoch < 0 => {
                group.epoch = group.members.remove(&member.id).map_or(group.epoch, |_| next_epoch);
            }
            (ShareStep::Heartbeat, Some(member)) => {
                group.epoch = next_epoch;
                group.members.insert(
                    member.id.clone(),
                    Arc::new(ShareMember { epoch: next_epoch.cast_signed(), ..member.clone() }),
                );
            }
            (ShareStep::Configure, _) => {
                group.configs.extend(request.configs.clone());
                group.configs.retain(|_, value| !value.is_empty());
            }
            _ if !group.members.is_empty() => {
                let members = count(group.members.len() as u64, "member");
                let message = format!("share group {name} has {members}; stop its consumers first");
                return Err(Error::new(ErrorKind::GroupNotEmpty, message));
            }
            (ShareStep::Create, _) => group.epoch = group.epoch.max(1),
            _ if group.epoch == 0 => return Err(not_found(name)),
            _ => group.epoch = 0,
        }
        let after = group.bytes();
        let limits = [
            (group.config_bytes(), MAX_CONFIG_BYTES, "its configuration"),
            (after, MAX_GROUP_BYTES, "its members"),
            (self.bytes - before + after, MAX_BYTES, "its coordinator's share groups"),
        ];
        limits.into_iter().find(|(bytes, max, _)| bytes > max && after > before).map_or(
            Ok(group),
            |(bytes, max, what)| {
                let message = format!(
                    "share group {name}: {what} would take {bytes} bytes, at most {max} are allowed; remove unused ones"
                );
                Err(Error::new(ErrorKind::RequestTooLarge, message).with_limit(max as u64))
            },
        )
    }

    fn put(&mut self, name: &str, group: ShareGroup) {
        let old = self.by_name.remove(name).unwrap_or_default();
        let bytes = group.bytes();
        (self.bytes, self.members) =
            (self.bytes - old.bytes() + bytes, self.members - old.members.len() + group.members.len());
        if bytes > 0 {
            self.by_name.insert(name.to_owned(), Arc::new(group));
        }
    }

    pub(crate) fn apply(&mut self, name: &str, request: &proto::ShareGroup) -> Result<ShareGroupOk, Error> {
        let group = self.changed(name, request)?;
        let response = group.response(request);
        self.put(name, group);
        Ok(response)
    }

    /// Each group without its members, and then with one of them at a time.
    pub(crate) fn items(&self) -> impl Iterator<Item = (String, ShareGroupOk)> + use<> {
        self.by_name.frozen().flat_map(|(name, group)| {
            let members = group.members.clone().into_values().map(|member| vec![Arc::unwrap_or_clone(member)]);
            let members = members.map(|members| ShareGroupOk { members, ..ShareGroupOk::default() });
            once(group.response(&proto::ShareGroup::default())).chain(members).map(move |item| (name.clone(), item))
        })
    }

    pub(crate) fn restore(
        &mut self,
        name: &str,
        ShareGroupOk { epoch, members, configs, .. }: ShareGroupOk,
    ) -> Option<()> {
        self.load(name, &SavedShare { epoch, configs });
        let group = Arc::make_mut(self.by_name.get_mut(name)?);
        for member in members {
            (self.bytes, self.members) = (self.bytes + member_bytes(&member), self.members + 1);
            group.members.insert(member.id.clone(), Arc::new(member));
        }
        Some(())
    }

    /// Their form in a backup.
    pub fn saved(&self) -> impl Iterator<Item = SavedGroup> + use<> {
        self.by_name.frozen().map(|(name, group)| SavedGroup {
            name,
            offsets: Vec::new(),
            share: Some(SavedShare { epoch: group.epoch, configs: group.configs.clone() }),
        })
    }

    /// A group that is here already stays as it is.
    pub(crate) fn load(&mut self, name: &str, saved: &SavedShare) {
        if self.by_name.get(name).is_none() {
            self.put(name, ShareGroup { epoch: saved.epoch, configs: saved.configs.clone(), members: BTreeMap::new() });
        }
    }
}
