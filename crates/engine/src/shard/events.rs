//! Raft events, new views and completed file operations, dispatched to the components that they concern.

use std::sync::Arc;

use bytes::Bytes;
use lockgate_catalog::features;
use lockgate_catalog::view::{CATALOG, ClusterView};
use lockgate_consensus::{Damage, Event};
use lockgate_storage::disk::DiskResult;

use super::Shard;
use crate::api::mesh::Message;
use crate::cluster::{Peers, removal_reason};
use crate::controller::{METADATA_GROUP, METADATA_SHARD};
use crate::core::FileOwner;
use crate::output::{About, EventKind, FileToken, Level, Output};
use crate::replica::contradiction;
use crate::settings;

impl Shard {
    /// Advances all Raft groups until none has anything to do, then sends their messages.
    pub(super) fn run_groups(&mut self) {
        loop {
            self.core.advance_groups();
            if self.core.events.is_empty() {
                if !self.replicas.has_publishes() {
                    break;
                }
                self.replicas.propose_publishes(&mut self.core);
            }
            let mut events = std::mem::take(&mut self.core.events).into_iter().peekable();
            while let Some(event) = events.next() {
                if events.peek().is_none_or(|next| !covers(next, &event)) {
                    self.event(event);
                }
            }
        }
        if let Some(peers) = &mut self.peers {
            peers.post(&mut self.core, &self.view, |group| self.replicas.partition_of(group));
        }
    }

    fn event(&mut self, event: Event) {
        let group = event.group();
        let (serving, stepped_down) = match event {
            Event::Serving { term, .. } => (Some(term), None),
            Event::SteppedDown { term, .. } => (None, Some(term)),
            _ => (None, None),
        };
        // A sole replica leads without an election.
        self.core.metrics.elections_won += u64::from(serving.is_some() && !self.core.host.is_sole(group));
        let (partition, serving) = if group == METADATA_GROUP {
            if let Event::Damaged { damage: damage @ Damage::Overwritten { .. }, .. } = event {
                self.catalog_contradicted(damage.to_string());
            }
            let Some(metadata) = &mut self.metadata else {
                return self.core.bug("the catalog's group is on shard 0 only");
            };
            metadata.event(&mut self.core, self.peers.as_mut(), event);
            (CATALOG, serving.and(metadata.controller.leads_in()))
        } else {
            // A group whose topic was deleted may still have had work in progress.
            let Some(partition) = self.replicas.partition_of(group) else { return };
            self.replicas.event(&mut self.core, partition, event, self.shutdown.has_begun());
            (partition, serving)
        };
        serving.into_iter().for_each(|term| self.announce_leadership(partition, term));
        stepped_down.into_iter().for_each(|term| self.router.leaders.stepped_down(partition, term));
    }

    /// The catalog's replica has changes that the leader lacks. It withdraws, and is given up once it is set aside.
    pub(super) fn catalog_contradicted(&mut self, reason: String) {
        let Some(metadata) = self.metadata.as_mut().filter(|metadata| !metadata.controller.is_lost()) else { return };
        let presumed = self.peers.as_ref().and_then(Peers::presumed_catalog);
        self.replicas.set_aside.keep_catalog(&self.core, presumed.unwrap_or(metadata.controller.catalog()), reason);
        self.core.host.withdraw(METADATA_GROUP);
        metadata.controller.lose(&mut self.core);
    }

    /// Reports fences to the controller, which opens the new partitions once it has them all.
    pub(super) fn report_fences(&mut self) {
        for (partition, fence) in self.replicas.fences_to_report(self.core.now.mono) {
            self.tell(METADATA_SHARD, Message::Fenced { partition, fence });
        }
        if self.metadata.as_mut().is_some_and(|metadata| metadata.controller.open_partitions(&mut self.core)) {
            self.run_groups();
        }
    }

    /// Gives the catalog's new view, if there is one, to this shard and all others.
    pub(super) fn publish_view(&mut self) {
        let view = self.metadata.as_mut().and_then(|metadata| metadata.new_view(&self.core.node, self.peers.as_mut()));
        if let Some(view) = view.filter(|view| view.version >= self.view.version) {
            self.core.out.push(Output::View(view.clone()));
            self.apply_view(view);
            self.run_groups();
        }
    }

    /// Applies a view, unless it is older than the current one.
    pub(super) fn apply_view(&mut self, view: Arc<ClusterView>) {
        if view.version < self.view.version {
            return;
        }
        let before = std::mem::replace(&mut self.view, view);
        self.core.view = self.view.clone();
        if self.view.settings != before.settings {
            self.apply_settings();
        }
        let (core, view) = (&mut self.core, &*self.view);
        (core.is_behind, core.features) = (view.presumed.is_some(), view.features);
        self.replicas.apply_view(core, view, &before, self.shutdown.has_drained());
        self.store.journals.intervals_changed(core, &self.replicas);
        self.status.unreported_view = Some(view.version);
        let is_drained = view.nodes.get(&core.node.node).is_some_and(|own| own.is_drained());
        if std::mem::replace(&mut core.is_drained, is_drained) != is_drained {
            self.status.inspect_now();
        }
        // A partition that this view lacks may be in the next one.
        if !std::ptr::eq(view.deleted_topics(), before.deleted_topics()) {
            self.router.leaders.keep(|partition| !view.deleted_topics().contains(partition.topic.0));
        }
        self.router.refresh(core, view, self.peers.as_ref(), &before);
        self.gateway.routes_changed();
        if let Some(metadata) = &self.metadata {
            metadata.record_changes(core, view, &before);
            if core.node.peers.as_ref().is_some_and(|own| view.is_removed(core.node.node, &own.disk.0)) {
                core.removed(removal_reason(core.node.node));
            }
            self.authenticator.log_requirement(core, view);
            metadata.locate_replicas(core, view);
            if view.features != before.features {
                core.log(Level::Info, format!("finalized cluster features: {}", features::names(view.features)));
            }
        }
        if self.view.access != before.access {
            self.apply_access();
        }
        if !Arc::ptr_eq(&before.nodes, &self.view.nodes)
            || before.features != self.view.features
            || before.presumed.is_some()
        {
            let events = self.peers.as_mut().map(|peers| {
                let rejected = peers.recheck(&mut self.core, &self.view);
                rejected.into_iter().chain(peers.follow_view(&mut self.core, &self.view))
            });
            events.into_iter().flatten().for_each(|event| self.peer_event(event));
        }
        self.router.push_expansions(&self.view, &before, &mut self.sessions);
    }

    /// The node's configuration is its own, overridden by the catalog's settings.
    fn apply_settings(&mut self) {
        let settings = &self.view.settings;
        self.core.node = Arc::new(settings::over(&self.core.own, settings));
        self.store.scrubber.settings_changed(&self.core);
        if self.metadata.is_some() {
            let values = settings.values.iter().map(|(name, value)| format!("{name} = {value}"));
            let values = values.collect::<Vec<_>>().join(", ");
            let values = if values.is_empty() { "none is set".into() } else { values };
            let message = format!("runtime settings from the catalog, version {}: {values}", settings.version);
            self.core.tell(Level::Info, About::event(EventKind::SettingsChanged), message);
            self.core.out.push(Output::Settings(self.core.node.clone()));
        }
    }

    pub(super) fn file_done(&mut self, token: FileToken, result: DiskResult<Bytes>) {
        let (core, replicas, journals) = (&mut self.core, &mut self.replicas, &mut self.store.journals);
        match core.files.remove(&token) {
            None => core.bug("a file operation finished that was never started"),
            Some(FileOwner::Prepare(kind)) => journals.prepared(core, kind, result),
            Some(FileOwner::Remove(kind)) => journals.removed(core, kind, result),
            Some(FileOwner::SyncBuffered) => journals.synced(core, replicas, result),
            Some(FileOwner::Background(id)) => replicas.with(id, |partition| partition.file_done(core, result)),
            Some(FileOwner::Read(id, reader)) => {
                replicas.with(id, |partition| partition.read_done(core, (reader, token), result))
            }
            Some(FileOwner::Messages(id)) => {
                replicas.with(id, |partition| partition.messages_read(core, token, result))
            }
            Some(FileOwner::Scrub) => self.store.scrubber.read_done(core, replicas, result),
            Some(FileOwner::Catalog) => {
                let staged = self.metadata.as_mut().and_then(|metadata| metadata.controller.file_done(core, result));
                staged.into_iter().for_each(|(from, snapshot)| core.host.step(from, snapshot));
            }
            Some(FileOwner::Follower) => {
                if let Some(metadata) = &mut self.metadata {
                    metadata.view_stored(core, result);
                }
            }
            Some(FileOwner::SetAside) => match replicas.set_aside.file_done(core, result) {
                Some(CATALOG) => core.host.retire_as_lost(METADATA_GROUP),
                Some(id) => replicas.with(id, |partition| contradiction::rebuild(core, partition)),
                None => {}
            },
            Some(FileOwner::SetAsideCheck) => replicas.set_aside.removal_checked(core, &result),
            Some(FileOwner::Deletion) => {
                if let Err(error) = result {
                    let message = format!("a deleted partition's files are left until the next start: {error}");
                    core.tell(Level::Warn, About::disk(&error), message);
                }
            }
        }
    }
}

/// Whether an event makes the previous one redundant: a commit is acknowledged at every level. For a sole replica,
/// everything that is persisted is committed.
fn covers(event: &Event, before: &Event) -> bool {
    match (before, event) {
        (Event::Persisted { group, index, .. }, Event::Committed { group: of, entries }) => {
            of == group && entries.last().is_some_and(|last| last.index >= *index)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use lockgate_consensus::{Entry, EntryKind};
    use lockgate_wire::{GroupId, LogIndex, Term};

    use super::*;

    #[test]
    fn what_is_persisted_is_told_unless_the_same_group_commits_all_of_it_next() {
        let persisted =
            |group, index| Event::Persisted { group: GroupId(group), term: Term(2), index: LogIndex(index) };
        let committed = |group, index| {
            let (context, data) = (Bytes::new(), Bytes::from_static(b"a"));
            let entry = Entry { index: LogIndex(index), term: Term(2), kind: EntryKind::Normal, context, data };
            Event::Committed { group: GroupId(group), entries: vec![entry] }
        };
        assert!(covers(&committed(7, 5), &persisted(7, 5)));
        assert!(!covers(&committed(7, 4), &persisted(7, 5)), "a majority lacks the last entry");
        assert!(!covers(&committed(8, 5), &persisted(7, 5)), "another group's");
        assert!(!covers(&committed(7, 6), &committed(7, 5)), "all that is committed is applied");
    }
}
