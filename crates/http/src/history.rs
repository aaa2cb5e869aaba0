//! The node's latest view of the catalog and of the leaders, and which objects changed recently.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use lockgate_catalog::ClusterView;
use lockgate_wire::{NodeId, PartitionId, Term};
use serde::Serialize;
use tokio::sync::watch;
use utoipa::ToSchema;

use crate::leaders::{Assignment, Leaders};

/// Changes that are kept. A client that is further behind has to take a snapshot.
const MAX_CHANGES: usize = 10_000;
/// This many changed partitions count as one change.
const PARTITIONS_PER_CHANGE: usize = 16;

#[derive(Clone, Copy, PartialEq, Debug, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ChangedObject {
    Topic,
    Node,
    Settings,
    Access,
    Tenant,
    Assignment,
}

response! {
    /// An object that changed. An assignment is included; the route of any other object returns its current state.
    #[derive(Debug)]
    Change {
        /// The catalog version that has the change.
        version: u64,
        /// A topic includes its work groups and replicas, and a tenant its namespaces; `access` is tenants, principals
        /// and roles.
        object: ChangedObject,
        /// A topic's full name, also for an assignment; a tenant's name; or a node's id.
        name: Option<String>,
        /// For an assignment: those of all the topic's partitions are gone.
        deleted: bool,
        assignment: Option<Assignment>,
    }
}

/// The changes from one view to the next. Versions between the two are unknown to this node.
#[derive(Debug)]
struct Step {
    from: u64,
    changes: Vec<Change>,
    /// The partitions that are new or have other replicas.
    reassigned: Vec<PartitionId>,
}

impl Step {
    fn size(&self) -> usize {
        1 + self.changes.len() + self.reassigned.len() / PARTITIONS_PER_CHANGE
    }
}

#[derive(Default, Debug)]
pub(crate) struct Recent {
    pub(crate) view: Option<Arc<ClusterView>>,
    pub(crate) leaders: Leaders,
    steps: VecDeque<Step>,
    /// The steps and their changes together.
    size: usize,
}

/// The views that a node has received. Recording one never waits for a client.
#[derive(Default, Debug)]
pub struct History(watch::Sender<Recent>);

impl History {
    /// Records the node's next view.
    pub fn record(&self, view: &Arc<ClusterView>) {
        let before =
            self.latest().filter(|before| timeline(before) == timeline(view) && before.version <= view.version);
        let step = before.map(|before| Step {
            from: before.version,
            changes: changes(&before, view),
            reassigned: reassigned(&before, view),
        });
        self.0.send_modify(|recent| {
            match step {
                Some(step) if step.from == view.version => {}
                Some(step) => recent.push(step),
                None => (recent.steps, recent.size) = (VecDeque::new(), 0),
            }
            let before = recent.view.replace(view.clone()).unwrap_or_default();
            let deleted = view.deleted_partitions(&before).flat_map(|ids| recent.leaders.table.range(ids));
            Vec::from_iter(deleted.map(|(id, _)| *id)).into_iter().for_each(|id| recent.leaders.set(id, None));
        });
    }

    /// Records the terms and leaders of partitions, which the latest view may not have yet.
    pub fn record_leaders(&self, changes: &[(PartitionId, Term, Option<NodeId>)]) {
        self.0.send_modify(|recent| {
            for &(id, term, leader) in changes {
                let is_deleted = recent.view.as_ref().is_some_and(|view| view.deleted_topics().contains(id.topic.0));
                recent.leaders.set(id, (!is_deleted).then_some((term, leader)));
            }
        });
    }

    /// All assignments, and the digest of their leaders.
    pub(crate) fn assignments(&self) -> (Vec<Assignment>, u64) {
        // Shards wait for this lock, so it is held only for the copy.
        let (view, table, digest) = {
            let recent = self.0.borrow();
            (recent.view.clone().unwrap_or_default(), recent.leaders.table.clone(), recent.leaders.digest)
        };
        (Assignment::all(&view, &table), digest)
    }

    /// A partition's leader, if this node knows one.
    pub(crate) fn leader(&self, id: PartitionId) -> Option<u32> {
        let recent = self.0.borrow();
        Assignment::of(recent.view.as_ref()?, id, recent.leaders.table.get(&id).copied())?.leader
    }

    /// The newest view, once there is one.
    pub fn latest(&self) -> Option<Arc<ClusterView>> {
        self.0.borrow().view.clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Recent> {
        self.0.subscribe()
    }
}

impl Recent {
    fn push(&mut self, step: Step) {
        self.size += step.size();
        self.steps.push_back(step);
        while self.size > MAX_CHANGES
            && let Some(oldest) = self.steps.pop_front()
        {
            self.size -= oldest.size();
        }
    }

    /// The partitions whose assignments have changed after a version and a digest. `None`: any may have.
    pub(crate) fn reassigned_since(&self, version: u64, digest: Option<u64>) -> Option<Vec<PartitionId>> {
        let steps = self.steps.iter().rev().take_while(|step| step.from >= version);
        Some(self.leaders.since(digest?)?.chain(steps.flat_map(|step| step.reassigned.iter().copied())).collect())
    }

    /// The changes after a version. `None`: some are not known.
    pub(crate) fn since(&self, version: u64) -> Option<Vec<Change>> {
        if self.view.as_ref()?.version == version {
            return Some(Vec::new());
        }
        let first = self.steps.binary_search_by_key(&version, |step| step.from).ok()?;
        Some(self.steps.range(first..).flat_map(|step| step.changes.iter().cloned()).collect())
    }
}

/// Versions are comparable only within one cluster, and between two recoveries of its catalog.
pub(crate) fn timeline(view: &ClusterView) -> String {
    format!("{}.{:x}.{}", view.cluster_id, view.lineage, view.epoch)
}

fn changes(before: &ClusterView, view: &ClusterView) -> Vec<Change> {
    let mut changes = Vec::new();
    let mut add =
        |object, name, deleted| changes.push(Change { version: view.version, object, name, deleted, assignment: None });
    // A tenant lists its namespaces with their topic counts.
    let mut tenants: BTreeSet<&str> = BTreeSet::new();
    if before.deleted_topics() != view.deleted_topics() {
        for topic in view.removed_topics(before) {
            add(ChangedObject::Topic, Some(topic.name.clone()), true);
            add(ChangedObject::Assignment, Some(topic.name.clone()), true);
            tenants.extend(topic.name.split('/').next());
        }
    }
    for topic in view.changed_topics(before).filter(|topic| !topic.is_system()) {
        add(ChangedObject::Topic, Some(topic.name.clone()), false);
        tenants.extend(topic.name.split('/').next().filter(|_| before.topic(topic.id).is_none()));
    }
    if !Arc::ptr_eq(&before.nodes, &view.nodes) {
        let removed = before.nodes.keys().filter(|id| !view.nodes.contains_key(id));
        removed.for_each(|id| add(ChangedObject::Node, Some(id.to_string()), true));
        let changed = view.nodes.iter().filter(|(id, node)| before.nodes.get(id) != Some(node));
        changed.for_each(|(id, _)| add(ChangedObject::Node, Some(id.to_string()), false));
    }
    if before.settings.version != view.settings.version {
        add(ChangedObject::Settings, None, false);
    }
    if before.access.version != view.access.version {
        add(ChangedObject::Access, None, false);
    }
    if !Arc::ptr_eq(&before.access, &view.access) {
        let (old, new) = (&before.access.tenants, &view.access.tenants);
        tenants
            .extend(old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name)).map(String::as_str));
    }
    for tenant in tenants {
        let prefix = format!("{tenant}/");
        let has_topic = view.topics_after(&prefix).next().is_some_and(|topic| topic.name.starts_with(&prefix));
        add(ChangedObject::Tenant, Some(tenant.to_owned()), !has_topic && !view.access.tenants.contains_key(tenant));
    }
    changes
}

fn reassigned(before: &ClusterView, view: &ClusterView) -> Vec<PartitionId> {
    let partitions = view.changed_topics(before).flat_map(|topic| &topic.partitions);
    let changed =
        partitions.filter(|new| before.assignment(new.partition).is_none_or(|old| old.replicas != new.replicas));
    changed.map(|new| new.partition).collect()
}

#[cfg(test)]
mod tests {
    use lockgate_catalog::view::ClusterSettings;

    use super::*;

    fn record(history: &History, epoch: u64, version: u64) {
        let mut view = ClusterView::default();
        (view.epoch, view.version) = (epoch, version);
        view.settings = Arc::new(ClusterSettings { version, ..Default::default() });
        history.record(&Arc::new(view));
    }

    fn since(history: &History, version: u64) -> Option<Vec<u64>> {
        history.subscribe().borrow().since(version).map(|all| all.iter().map(|change| change.version).collect())
    }

    #[test]
    fn versions_that_the_node_has_not_seen_are_gaps() {
        let history = History::default();
        [3, 4, 4, 7].into_iter().for_each(|version| record(&history, 0, version));
        assert_eq!(since(&history, 3), Some(vec![4, 7]));
        assert_eq!(since(&history, 7), Some(vec![]));
        assert_eq!([2, 5, 8].map(|version| since(&history, version)), [None, None, None]);
    }

    #[test]
    fn old_changes_and_those_before_a_recovery_are_gaps() {
        let (history, last) = (History::default(), MAX_CHANGES as u64);
        (1..=last).for_each(|version| record(&history, 0, version));
        assert_eq!((since(&history, 1), since(&history, last - 1)), (None, Some(vec![last])));
        record(&history, 1, last + 1);
        assert_eq!(since(&history, last), None);
    }
}
