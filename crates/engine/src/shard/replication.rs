//! How replication goes, in numbers. What followers lack is known by who leads them, so each node tells of what it leads.

use lockgate_consensus::{Event, GroupStatus};
use lockgate_wire::{GroupId, ReplicaId, Term};

use super::Shard;
use crate::controller::{Controller, METADATA_GROUP};

impl Shard {
    /// How far each replica here is that takes part, by its group, that of the catalog included; and the term of its last committed entry, if
    /// that is known. For whoever compares them with those of other nodes.
    pub fn group_statuses(&self) -> impl Iterator<Item = (GroupId, GroupStatus, Option<Term>)> + '_ {
        let (host, catalog) = (&self.core.host, self.controller.as_ref().map(|_| METADATA_GROUP));
        let groups = self.partitions.values().map(|partition| partition.group).chain(catalog);
        groups.filter_map(move |group| Some((group, host.status(group)?, host.committed_term(group))))
    }

    /// Counts elections against others: who is alone leads from the start.
    pub(super) fn count_election(&mut self, event: &Event) {
        let is_won = matches!(event, Event::Serving { group, .. } if !self.core.host.is_sole(*group));
        self.core.metrics.elections_won += u64::from(is_won);
    }

    /// What keeps this node from what changes in the catalog although somebody leads that, in words for people.
    pub(super) fn stuck_in_words(&self) -> Option<String> {
        let words = "the catalog here stands still at a change that this build does not know: upgrade this node";
        self.controller.as_ref().is_some_and(Controller::is_stuck).then(|| words.to_owned())
    }

    /// The groups that are led here, each with the replicas that the catalog gives it.
    fn led_with_wanted_replicas(&self) -> impl Iterator<Item = (GroupId, Vec<ReplicaId>)> {
        let led = self.partitions.values().filter(|partition| partition.is_serving());
        let assignments = led.filter_map(|partition| self.view.assignment(partition.id));
        let partitions = assignments.map(|one| (one.group, one.replicas.iter().map(|placed| placed.replica).collect()));
        let term = self.controller.as_ref().and_then(Controller::leads_in);
        let members = term.and(self.core.host.configuration(METADATA_GROUP));
        partitions.chain(members.map(|members| (METADATA_GROUP, self.wanted_in_catalog(members))))
    }

    /// Brings the gauges up to date.
    pub(super) fn gauge_replication(&mut self) {
        let leaderless = self.without_leader().count() as u64;
        let catalog_leaderless = u64::from(self.is_catalog_leaderless());
        let (mut in_sync, mut lagging, mut lag_entries) = (0, 0, 0);
        let host = &self.core.host;
        for (group, wanted) in self.led_with_wanted_replicas() {
            // A replica that is replaced leaves before the next one joins, and one is missing in between too.
            let places = wanted.iter().filter(|replica| host.replica(group) != Some(**replica)).count();
            let there = host.followers(group).filter(|one| one.is_in_sync && wanted.contains(&one.replica)).count();
            in_sync += there as u64;
            lagging += (places.max(host.followers(group).count()) - there) as u64;
            lag_entries += host.followers(group).filter_map(|follower| follower.lacks).sum::<u64>();
        }
        let metrics = &mut self.core.metrics;
        (metrics.partitions_leaderless, metrics.catalog_leaderless) = (leaderless, catalog_leaderless);
        (metrics.replicas_in_sync, metrics.replicas_lagging) = (in_sync, lagging);
        metrics.replicas_lag_entries = lag_entries;
        metrics.peers = self.peers.as_ref().map_or(0, |peers| peers.others().count() as u64);
        metrics.peers_reached = self.peers.as_ref().map_or(0, |peers| peers.reached().count() as u64);
    }
}
