//! The node's latest view of the catalog, and which objects changed in recent versions.

use std::collections::VecDeque;
use std::sync::Arc;

use lockgate_catalog::ClusterView;
use serde::Serialize;
use tokio::sync::watch;
use utoipa::ToSchema;

/// Changes that are kept. A client that is further behind has to take a snapshot.
const MAX_CHANGES: usize = 10_000;

#[derive(Clone, Copy, PartialEq, Debug, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ChangedObject {
    Topic,
    Node,
    Settings,
    Access,
}

response! {
    /// An object that changed. Its own route returns its current state.
    #[derive(Debug)]
    Change {
        /// The catalog version that has the change.
        version: u64,
        /// A topic includes its work groups and replica assignments; `access` is tenants, principals and roles.
        object: ChangedObject,
        /// A topic's full name or a node's id.
        name: Option<String>,
        deleted: bool,
    }
}

/// The changes from one view to the next. Versions between the two are unknown to this node.
#[derive(Debug)]
struct Step {
    from: u64,
    changes: Vec<Change>,
}

#[derive(Default, Debug)]
pub(crate) struct Recent {
    pub(crate) view: Option<Arc<ClusterView>>,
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
        let step = before.map(|before| Step { from: before.version, changes: changes(&before, view) });
        self.0.send_modify(|recent| {
            match step {
                Some(step) if step.from == view.version => {}
                Some(step) => recent.push(step),
                None => *recent = Recent::default(),
            }
            recent.view = Some(view.clone());
        });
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
        self.size += 1 + step.changes.len();
        self.steps.push_back(step);
        while self.size > MAX_CHANGES
            && let Some(oldest) = self.steps.pop_front()
        {
            self.size -= 1 + oldest.changes.len();
        }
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
    let mut add = |object, name, deleted| changes.push(Change { version: view.version, object, name, deleted });
    if before.deleted_topics() != view.deleted_topics() {
        let deleted = before.topics().filter(|topic| view.topic(topic.id).is_none());
        deleted.for_each(|topic| add(ChangedObject::Topic, Some(topic.name.clone()), true));
    }
    for topic in view.changed_topics(before).filter(|topic| !topic.is_system()) {
        add(ChangedObject::Topic, Some(topic.name.clone()), false);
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
    changes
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
