//! Finds the offsets in mirrors that only the target has.
//!
//! Kafka omits from its list a group that the user may not describe. So an offset is deleted only after the group's
//! coordinator has confirmed its absence.

use std::collections::BTreeMap;

use lockgate_catalog::group_id::ESCAPED;
use lockgate_wire::proto::GroupOffset;

use super::stored::{self, Listed, StoredGroup};
use super::{GroupCopier, subject};
use crate::fault::{Kind, Result};
use crate::kafka::purpose::{APPLY, Purpose};
use crate::kafka::source::admin::{Commits, Group};
use crate::{Finding, concurrently};

struct Leftovers<'a> {
    copier: &'a GroupCopier<'a>,
    /// The mirrors' names, by id.
    names: BTreeMap<u64, &'a String>,
}

/// `known` has the offsets that this pass has read from the source.
pub(super) async fn review(
    copier: &GroupCopier<'_>,
    originals: &[Group],
    known: &BTreeMap<String, Commits>,
) -> Result<Vec<Finding>> {
    let leftovers = Leftovers { copier, names: copier.ends.iter().map(|(name, (id, _))| (*id, name)).collect() };
    let listed = stored::list(copier.target, copier.selection, originals).await?;
    let none = Commits::new();
    let tasks = listed.iter().map(|group| leftovers.of(group, known.get(&group.id).unwrap_or(&none)));
    Ok(Result::<Vec<_>>::from_iter(concurrently(tasks).await)?.concat())
}

impl Leftovers<'_> {
    async fn of(&self, group: &Listed<'_>, known: &Commits) -> Result<Vec<Finding>> {
        let GroupCopier { target, selection, ends, purpose, .. } = *self.copier;
        let is_covered =
            |name: &&String| (0..ends[*name].1.len() as u32).all(|at| known.contains_key(&((*name).clone(), at)));
        if group.topics.iter().filter_map(|id| self.names.get(id)).all(is_covered) {
            return Ok(Vec::new());
        }
        let stored = StoredGroup::read(target, &group.id).await?;
        let (mut copied, own): (Vec<_>, Vec<_>) =
            stored.offsets.values().filter(|one| self.lacks(known, one)).partition(|one| one.copy_number > 0);
        let mut findings = Vec::new();
        let delete = format!("run `lockgate group delete {}`", stored.name);
        if !own.is_empty() && purpose != Purpose::Copy {
            let problem = "it has committed on the target for partitions in which it has no offset in the source";
            let remedy =
                format!("after a rehearsal, {delete}; if it has moved already, leave it out with --exclude-group");
            findings.push(match group.original {
                Some(_) => purpose.obstacle(subject(&group.id), problem, &remedy),
                None => Finding::warning(subject(&group.id), problem, remedy),
            });
        }
        if copied.is_empty() {
            return Ok(findings);
        }
        let leftover = |problem, removal| purpose.leftover(selection.deletions, subject(&group.id), problem, removal);
        // Read after the target, since another copier may have copied newer offsets than this pass knows.
        let Some(current) = self.confirm(group).await? else {
            let removal = format!("allow the source's user Describe on it, or {delete}");
            findings.push(leftover("it has copied offsets, and the source does not reveal its own", &removal));
            return Ok(findings);
        };
        if purpose != Purpose::Copy && copied.iter().any(|one| !self.lacks(&current, one)) {
            let problem = format!("the source has offsets of {} that its first response lacked", subject(&group.id));
            return Err(crate::Fault::transient(problem));
        }
        copied.retain(|one| self.lacks(&current, one));
        if purpose.deletes(selection.deletions) && !stored.has_members {
            stored.delete(target, &copied).await?;
        } else if !copied.is_empty() {
            let removal = if stored.has_members { "stop its members on the target" } else { APPLY };
            findings.push(leftover("it has copied offsets that the source no longer has", removal));
        }
        Ok(findings)
    }

    fn lacks(&self, commits: &Commits, offset: &GroupOffset) -> bool {
        self.names.get(&offset.topic_id).is_some_and(|name| !commits.contains_key(&((*name).clone(), offset.partition)))
    }

    /// The source's offsets, if it reveals them.
    async fn confirm(&self, group: &Listed<'_>) -> Result<Option<Commits>> {
        let source = self.copier.source;
        let read = match group.original {
            Some(original) => original.commits(source, |_| true, false).await,
            // A shortened name does not lead back to its id.
            None if group.id.starts_with(ESCAPED) => return Ok(None),
            None => async { Group::find(source, &group.id).await?.commits(source, |_| true, false).await }.await,
        };
        match read {
            Err(fault) if fault.kind == Kind::Transient => Err(fault),
            read => Ok(read.ok()),
        }
    }
}
