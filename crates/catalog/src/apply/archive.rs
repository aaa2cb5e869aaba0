//! Backups, restores and retention holds.

use std::sync::Arc;

use lockgate_wire::{Error, NodeId, Offset, TopicId, WallMs};

use super::membership::invalid;
use crate::archive::{
    Archive, BackupAction, Backups, MAX_NOTES, MAX_SKIPPED, Restore, RestoredTopic, Sites, SkippedObject,
};
use crate::limits::{MAX_GROWTHS_PER_TOPIC, MAX_WORK_GROUPS};
use crate::{Catalog, Command, Growth, Outcome, TopicView, work_group};

impl Catalog {
    pub(super) fn change_backups(&mut self, action: &BackupAction, time: WallMs) -> Result<(), Error> {
        match action {
            BackupAction::Open(id) => {
                let cluster = self.view.cluster_id.0.to_vec();
                let Archive { losses, earlier_losses, .. } = self.backups().archive.take().unwrap_or_default();
                let mut archive = Archive { id: *id, cluster, earlier_losses, ..Archive::default() };
                losses.iter().for_each(|losses| archive.record_losses(losses));
                self.backups().archive = Some(archive);
            }
            BackupAction::Reserve(number) => {
                let archive = self.view.archive().filter(|archive| archive.reserved < *number);
                let archive = archive.ok_or_else(|| invalid(format!("point {number} is reserved already")))?.clone();
                self.backups().archive = Some(Archive { reserved: *number, ..archive });
            }
            BackupAction::CheckReserved(number) => {
                if self.view.archive().is_none_or(|archive| archive.reserved != *number) {
                    return Err(invalid(format!("point {number} is no longer the last reserved one")));
                }
            }
            BackupAction::Complete(point) => self.backups().last_point = Some(*point),
            BackupAction::StartRestore(_) if self.view.backups.running_restore().is_some() => {
                return Err(invalid("another restore is running; wait for it, or cancel it".into()));
            }
            BackupAction::StartRestore(restore) => {
                // A client may have created a topic since the coordinator's check.
                let is_exclusive = restore.is_defined.is_some() && restore.topic.is_empty();
                if let Some(topic) = self.view.topics().find(|topic| is_exclusive && !topic.is_system()) {
                    return Err(invalid(format!(
                        "this cluster is in use: it has the topic {}; delete that",
                        topic.name
                    )));
                }
                self.backups().restore = Some(Restore::clone(restore));
            }
            BackupAction::Defined(id) => {
                if let Some(restore) = self.backups().restore.as_mut().filter(|restore| restore.id == *id) {
                    restore.is_defined = Some(true);
                }
            }
            BackupAction::AdoptDefaults(version) => self.view.defaults_version = *version,
            BackupAction::Skip(object) => self.skip(object)?,
            BackupAction::Locate(sites) => self.locate(sites),
            BackupAction::Claim(sites) => {
                if let Some(archive) = &mut self.backups().archive {
                    archive.inherited = None;
                    archive.sites.clone_from(&sites.nodes);
                }
            }
            BackupAction::RecordLosses(losses) => {
                if let Some(archive) = &mut self.backups().archive {
                    archive.record_losses(losses);
                }
            }
            BackupAction::CreateTopic(topic) => self.create_restored(topic)?,
            BackupAction::FinishTopic(topic) => {
                self.backups().holds.entry(*topic).and_modify(|is_restoring| *is_restoring = false);
            }
            BackupAction::EndRestore(()) => self.end_restore(None)?,
            BackupAction::CancelRestore(()) => self.end_restore(Some("it was cancelled"))?,
            BackupAction::HoldClone(cluster) if *cluster == self.view.backups.held_clone => {}
            BackupAction::HoldClone(cluster) => {
                let topics: Vec<u64> = self.view.topics().filter(|one| !one.is_system()).map(|one| one.id.0).collect();
                let cloned_ms = if self.view.stages_restores() { time.0 } else { 0 };
                let backups = self.backups();
                backups.cloned_ms = cloned_ms;
                topics.into_iter().for_each(|topic| _ = backups.holds.entry(topic).or_default());
                backups.held_clone.clone_from(cluster);
            }
            BackupAction::Release(topic) => {
                let (index, backups) = (self.applied.0, self.backups());
                backups.holds.retain(|id, is_restoring| *is_restoring || ![0, *id].contains(topic));
                backups.copies.retain(|id| backups.holds.contains_key(id));
                backups.releases.retain(|_, _| *topic != 0);
                backups.releases.insert(*topic, index);
            }
        }
        Ok(())
    }

    fn backups(&mut self) -> &mut Backups {
        Arc::make_mut(&mut self.view.backups)
    }

    fn running_restore(&self) -> Result<&Restore, Error> {
        self.view.backups.running_restore().ok_or_else(|| invalid("no restore is running".into()))
    }

    fn skip(&mut self, SkippedObject { key, note }: &SkippedObject) -> Result<(), Error> {
        let skipped = &self.running_restore()?.skipped;
        if skipped.contains(key) {
            return Ok(());
        }
        if skipped.len() >= MAX_SKIPPED {
            return Err(invalid(format!(
                "a restore skips at most {MAX_SKIPPED} objects; restore topics one at a time"
            )));
        }
        let restore = self.backups().restore.as_mut().expect("it is running");
        restore.skipped.push(key.clone());
        restore.has_failed = true;
        restore.notes.insert(0, note.clone());
        restore.notes.truncate(MAX_NOTES);
        Ok(())
    }

    fn locate(&mut self, Sites { nodes }: &Sites) {
        let members = self.view.nodes.clone();
        if let Some(archive) = &mut self.backups().archive {
            // 0.4.0 recorded no sites, so its points are always inherited.
            let has_stayed = nodes.iter().any(|(node, site)| archive.sites.get(node) == Some(site));
            if !has_stayed && archive.reserved > 0 {
                archive.inherited = Some(archive.reserved);
            }
            archive.sites.extend(nodes);
            archive.sites.retain(|node, _| members.contains_key(&NodeId(*node)));
        }
    }

    fn create_restored(&mut self, restored: &RestoredTopic) -> Result<(), Error> {
        if self.running_restore()?.topics.contains_key(&restored.source) {
            return Ok(());
        }
        let mut id = 0;
        if !restored.creation.is_empty() {
            // A rejected command must leave no topic behind.
            let mut draft = self.clone();
            // A tenant may have been above its quota of partitions in the source.
            if self.running_restore()?.is_defined.is_some() {
                draft.view.access = Arc::default();
            }
            id = draft.create_as_restored(restored)?.0;
            draft.view.access = self.view.access.clone();
            *self = draft;
            let Restore { is_defined, topic, name, .. } = self.running_restore()?;
            let (is_copy, backups) = (is_defined.is_some() && topic != name, self.backups());
            backups.holds.insert(id, true);
            backups.copies.retain(|id| backups.holds.contains_key(id));
            backups.copies.extend(is_copy.then_some(id));
        }
        let restore = self.backups().restore.as_mut().expect("it is running");
        restore.topics.insert(restored.source, id);
        restore.has_failed |= id == 0;
        restore.notes.extend_from_slice(&restored.notes);
        restore.notes.truncate(MAX_NOTES);
        Ok(())
    }

    fn create_as_restored(&mut self, restored: &RestoredTopic) -> Result<TopicId, Error> {
        let Ok(creation @ Command::CreateTopic { .. }) = Command::decode(&restored.creation) else {
            return Err(invalid("a restored topic needs the command that creates it".into()));
        };
        let Outcome::TopicCreated { topic: id } = self.create_topic(&creation)? else {
            unreachable!("that is its only outcome")
        };
        let mut topic = TopicView::clone(self.view.topic(id).expect("it was just created"));
        let sizes = restored.expansions.iter().map(|fences| fences.offsets.len()).chain([topic.partitions.len()]);
        if !std::iter::once(0).chain(sizes).is_sorted_by(|before, after| before < after)
            || restored.expansions.len() > MAX_GROWTHS_PER_TOPIC
            || restored.work_groups.len() > MAX_WORK_GROUPS
        {
            return Err(invalid(format!("topic {} has invalid expansions or too many work groups", topic.name)));
        }
        for (fences, version) in restored.expansions.iter().zip(2..) {
            let fences: Vec<_> = fences.offsets.iter().copied().map(Offset).collect();
            topic.growths.push(Growth { version, before: fences.len() as u32, fences });
            topic.partitioning_version = version;
        }
        let name = lockgate_wire::name::TopicName::parse(&topic.name)?;
        for group in restored.work_groups.values().filter(|group| !group.overrides.is_empty()) {
            super::check_dead_letter(&name, &work_group::with_overrides(&topic, &group.overrides)?)?;
        }
        topic.work_groups = Arc::new(restored.work_groups.clone());
        topic.amqp = restored.amqp.clone().map(Arc::new);
        self.view.put_topic(self.view.amqp.policies.apply_to(topic));
        Ok(id)
    }

    fn end_restore(&mut self, failure: Option<&str>) -> Result<(), Error> {
        let created = self.running_restore()?.topics.values().copied().map(TopicId);
        let (unfinished, others): (Vec<_>, Vec<_>) = created.partition(|id| self.view.backups.is_restoring(*id));
        let was_deleted = others.iter().any(|id| self.view.deleted_topics().contains(id.0));
        let failure = failure.or(was_deleted.then_some("a topic was deleted while the restore was running"));
        unfinished.into_iter().for_each(|id| self.view.delete_topic(id));
        let restore = self.backups().restore.as_mut().expect("it is running");
        (restore.is_done, restore.has_failed) = (true, restore.has_failed || failure.is_some());
        restore.notes.splice(..0, failure.map(str::to_owned));
        restore.notes.truncate(MAX_NOTES);
        restore.topics.clear();
        restore.skipped.clear();
        Ok(())
    }
}
