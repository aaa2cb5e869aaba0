//! Raft events, new views and completed file operations, dispatched to the components that they concern.

use std::sync::Arc;

use bytes::Bytes;
use lockgate_backup::store::Outcome;
use lockgate_catalog::features;
use lockgate_catalog::view::{CATALOG, ClusterView};
use lockgate_consensus::Event;
use lockgate_engine_base::api::mesh::Message;
use lockgate_engine_base::api::output::{About, EventKind, FileToken, Level, ObjectToken, Output};
use lockgate_engine_base::config::placement::{METADATA_GROUP, METADATA_SHARD};
use lockgate_engine_base::config::settings;
use lockgate_engine_base::runtime::FileOwner;
use lockgate_engine_cluster::cluster::removal_reason;
use lockgate_engine_log::log::Fetched;
use lockgate_engine_metadata::locate_replicas;
use lockgate_engine_partition::partition::Completion;
use lockgate_engine_partition::partition::replicas::contradiction;
use lockgate_storage::disk::DiskResult;

use super::object_requests::ObjectOwners;
use super::{Shard, access};
use crate::quota::Quotas;
use crate::store::report_missing;

impl Shard {
    /// Advances all Raft groups until none has anything to do, then sends their messages.
    pub(super) fn run_groups(&mut self) {
        loop {
            self.core.raft.advance_groups(&mut self.core.outbox);
            if self.core.raft.events.is_empty() {
                if !self.core.replicas.has_publishes() {
                    break;
                }
                self.core.replicas.propose_publishes(&self.core.env, &mut self.core.outbox, &mut self.core.raft);
            }
            let mut buffer = std::mem::take(&mut self.core.raft.events);
            let mut events = buffer.drain(..);
            while let Some(event) = events.next() {
                if events.as_slice().first().is_none_or(|next| !covers(next, &event)) {
                    self.event(event);
                }
            }
            drop(events);
            if self.core.raft.events.is_empty() {
                self.core.raft.events = buffer;
            }
        }
        if let Some(peers) = &mut self.core.peers {
            peers.post(&mut self.core.outbox, &mut self.core.raft, &self.core.env.view, |group| {
                self.core.replicas.partition_of(group)
            });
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
        self.core.outbox.metrics.replication.elections_won +=
            u64::from(serving.is_some() && !self.core.raft.host.is_sole(group));
        let (partition, serving) = if group == METADATA_GROUP {
            if let Event::Damaged { damage, .. } = event
                && damage.may_have_only_copy()
            {
                self.catalog_contradicted(damage.to_string());
            }
            let Some(metadata) = &mut self.core.metadata else {
                return self.core.outbox.bug("the catalog's group is on shard 0 only");
            };
            metadata.event(&self.core.env, &mut self.core.outbox, &mut self.core.raft, self.core.peers.as_mut(), event);
            (CATALOG, serving.and(metadata.controller.leads_in()))
        } else {
            // A group whose topic was deleted may still have had work in progress.
            let Some(partition) = self.core.replicas.partition_of(group) else { return };
            self.core.replicas.event(
                &self.core.env,
                &mut self.core.outbox,
                &mut self.core.raft,
                partition,
                event,
                self.shutdown.has_begun(),
            );
            (partition, serving)
        };
        serving.into_iter().for_each(|term| self.core.links().announce_leadership(partition, term));
        if let Some(term) = stepped_down {
            self.core.router.leaders.stepped_down(partition, term);
            // Shard 0 describes the cluster, and every shard serves topologies.
            let node = self.core.env.node.node;
            if partition != CATALOG && self.core.peers.is_some() {
                self.core.outbox.broadcast(|| Message::Resigned { partition, term, node });
                self.core.router.resignations.stepped_down(partition, term);
            }
        }
    }

    /// Reports fences to the controller, which opens the new partitions once it has them all.
    pub(super) fn report_fences(&mut self) {
        for (partition, fence) in self.core.replicas.fences_to_report(self.core.env.now.mono) {
            self.notify(METADATA_SHARD, Message::Fenced { partition, fence });
        }
        if self
            .core
            .metadata
            .as_mut()
            .is_some_and(|metadata| metadata.controller.open_partitions(&self.core.env, &mut self.core.raft))
        {
            self.run_groups();
        }
    }

    /// Gives the catalog's new view, if there is one, to this shard and all others.
    pub(super) fn publish_view(&mut self) {
        if !self.core.relocation.census.is_complete {
            return;
        }
        let view = self
            .core
            .metadata
            .as_mut()
            .and_then(|metadata| metadata.new_view(&self.core.env.node, self.core.peers.as_mut()));
        if let Some(view) = view.filter(|view| view.version >= self.core.env.view.version) {
            self.core.outbox.outputs.push(Output::View(view.clone()));
            self.apply_view(view);
            self.run_groups();
        }
    }

    /// Applies a view, unless it is older than the current one.
    pub(super) fn apply_view(&mut self, view: Arc<ClusterView>) {
        if view.version < self.core.env.view.version {
            return;
        }
        if !self.core.relocation.census.is_complete {
            self.core.relocation.census.view = Some(view);
            return;
        }
        let before = std::mem::replace(&mut self.core.env.view, view);
        self.core.env.is_new_clone |= self.core.env.node.is_source_view(&self.core.env.view);
        if self.core.env.view.settings != before.settings {
            self.apply_settings();
        }
        let env = &mut self.core.env;
        let outbox = &mut self.core.outbox;
        let raft = &mut self.core.raft;
        let view = &*Arc::clone(&env.view);
        (env.is_behind, env.features) = (view.presumed.is_some(), view.features);
        outbox.locations.follow_view(view, &before);
        self.core.replicas.apply_view(env, outbox, raft, view, &before, self.shutdown.has_drained());
        self.store.journals.intervals_changed(env, &self.core.replicas);
        self.status.unreported_view = Some(view.version);
        let is_drained = view.nodes.get(&env.node.node).is_some_and(|own| own.is_drained());
        if std::mem::replace(&mut env.is_drained, is_drained) != is_drained {
            self.status.replicas.check_soon();
        }
        // A partition that this view lacks may be in the next one.
        view.deleted_partitions(&before).for_each(|deleted| self.core.router.leaders.forget(deleted));
        self.core.router.refresh(env, view, self.core.peers.as_ref(), &before);
        self.core.gateway.routes_changed();
        self.core.sessions.dismiss_unrouted(env);
        if let Some(metadata) = &self.core.metadata {
            self.core.relocation.balancer.follow_view(env, &before);
            metadata.record_changes(outbox, view, &before);
            if env.node.peers.as_ref().is_some_and(|own| view.is_removed(env.node.node, &own.disk.0)) {
                outbox.removed(removal_reason(env.node.node));
            }
            self.intake.authenticator.log_requirement(env, outbox, view);
            locate_replicas(env, raft, view);
            if view.features != before.features {
                outbox.log(Level::Info, format!("finalized cluster features: {}", features::names(view.features)));
            }
        }
        if self.core.env.view.access != before.access {
            access::apply(&mut self.core.dispatch());
            self.core.env.tenants = self.core.with_quotas(Quotas::follow_view);
        }
        if !Arc::ptr_eq(&before.nodes, &self.core.env.view.nodes)
            || before.features != self.core.env.view.features
            || before.presumed.is_some()
        {
            let events = self.core.peers.as_mut().map(|peers| {
                let rejected = peers.recheck(&self.core.env, &mut self.core.outbox, &self.core.env.view);
                rejected.into_iter().chain(peers.follow_view(
                    &self.core.env,
                    &mut self.core.outbox,
                    &self.core.env.view,
                ))
            });
            events.into_iter().flatten().for_each(|event| self.peer_event(event));
        }
        self.core.sessions.follow_exclusive_queues(&self.core.env, &mut self.core.outbox, &before);
        self.core.router.push_expansions(&self.core.env, &before, &mut self.core.sessions);
    }

    /// The node's configuration is its own, overridden by the catalog's settings.
    fn apply_settings(&mut self) {
        let settings = &self.core.env.view.settings;
        self.core.env.node = Arc::new(settings::over(&self.core.env.own, settings));
        self.store.scrubber.settings_changed(&self.core.env);
        if self.core.metadata.is_some() {
            let values = settings.values.iter().map(|(name, value)| format!("{name} = \"{value}\""));
            let values = values.collect::<Vec<_>>().join(", ");
            let values = if values.is_empty() { "none is set".into() } else { values };
            let message = format!("runtime settings from the catalog, version {}: {values}", settings.version);
            self.core.outbox.log_about(Level::Info, About::event(EventKind::SettingsChanged), message);
            self.core.outbox.outputs.push(Output::Settings(self.core.env.node.clone()));
        }
    }

    pub(super) fn object_owners(&mut self) -> ObjectOwners<'_> {
        let (local, metadata, _) = self.core.partitions_and_catalog();
        ObjectOwners { local, objects: &mut self.objects, metadata }
    }

    pub(super) fn object_done(&mut self, token: ObjectToken, outcome: Outcome) {
        self.object_owners().done(token, outcome);
        let before = self.core.env.archive();
        self.core.env.verified_archive = self.objects.marker.verified;
        if self.core.env.archive() != before {
            self.core.replicas.wake(|partition| partition.replica.is_serving());
        }
    }

    pub(super) fn file_done(&mut self, token: FileToken, result: DiskResult<Bytes>) {
        let env = &self.core.env;
        let outbox = &mut self.core.outbox;
        let raft = &mut self.core.raft;
        let replicas = &mut self.core.replicas;
        let journals = &mut self.store.journals;
        match outbox.files.remove(&token) {
            None => outbox.bug("a file operation finished that was never started"),
            Some(FileOwner::Express) => crate::store::express::finished(env, outbox, raft, replicas, result),
            Some(FileOwner::Fill) => journals.filled(env, outbox, raft, result),
            Some(FileOwner::Prepare(kind)) => journals.prepared(env, outbox, raft, kind, result),
            Some(FileOwner::Remove(kind)) => journals.removed(env, outbox, raft, kind, result),
            Some(FileOwner::SyncBuffered) => journals.synced(env, outbox, raft, replicas, result),
            Some(FileOwner::Background(id)) => self.core.partitions().complete(id, Completion::Background(result)),
            Some(FileOwner::ShardFile(id)) => self.core.with_relocation(|relocation, cx| {
                if !relocation.departures.file_done(id, result.is_ok()) {
                    relocation.arrivals.file_done(cx, id, result);
                }
            }),
            Some(owner @ (FileOwner::Read(..) | FileOwner::Messages(_) | FileOwner::Upload(_))) => {
                self.core.partitions().read_done(token, owner, Fetched::File(result))
            }
            Some(FileOwner::Scrub) => self.store.scrubber.read_done(outbox, replicas, result),
            Some(FileOwner::Collector) => self.store.collector.stepped(env, outbox, result),
            Some(FileOwner::FindMissing(id)) => report_missing(outbox, id, result),
            // A record that stays behind detects less, and is never wrong.
            Some(FileOwner::JournalEnd) => {}
            Some(FileOwner::Catalog) => {
                let staged = self
                    .core
                    .metadata
                    .as_mut()
                    .and_then(|metadata| metadata.controller.file_done(env, outbox, raft, result));
                staged.into_iter().for_each(|(from, snapshot)| raft.host.step(from, snapshot));
            }
            Some(FileOwner::Follower) => {
                if let Some(metadata) = &mut self.core.metadata {
                    metadata.view_stored(env, outbox, result);
                }
            }
            Some(FileOwner::SetAside) => match replicas.set_aside.file_done(env, outbox, raft, result) {
                Some(CATALOG) => raft.host.retire_as_lost(METADATA_GROUP),
                Some(id) => replicas.with(id, |partition| contradiction::rebuild(env, outbox, raft, partition)),
                None => {}
            },
            Some(FileOwner::Doubts) => replicas.doubts.saved(&result),
            Some(FileOwner::SetAsideCheck) => replicas.set_aside.removal_checked(outbox, &result),
            Some(FileOwner::Deletion) => {
                if let Err(error) = result {
                    let message = format!("a deleted partition's files are left until the next start: {error}");
                    outbox.log_about(Level::Warn, About::disk(&error), message);
                }
            }
        }
    }

    pub(super) fn check_recovery(&mut self) {
        if let Some(is_complete) = self.store.recovery_check.advance(
            &self.core.env,
            &self.core.outbox.locations,
            &self.core.raft,
            &self.core.replicas,
        ) {
            self.notify(METADATA_SHARD, Message::RecoveryChecked { is_complete });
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
            let context = Bytes::new();
            let data = Bytes::from_static(b"a");
            let entry = Entry { index: LogIndex(index), term: Term(2), kind: EntryKind::Normal, context, data };
            Event::Committed { group: GroupId(group), entries: vec![entry] }
        };
        assert!(covers(&committed(7, 5), &persisted(7, 5)));
        assert!(!covers(&committed(7, 4), &persisted(7, 5)), "a majority lacks the last entry");
        assert!(!covers(&committed(8, 5), &persisted(7, 5)), "another group's");
        assert!(!covers(&committed(7, 6), &committed(7, 5)), "all that is committed is applied");
    }
}
