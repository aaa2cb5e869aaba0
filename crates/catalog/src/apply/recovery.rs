//! Continuing the catalog from one node's copy, after a majority of its voters was lost.

use std::ops::RangeInclusive;
use std::sync::Arc;

use lockgate_wire::{Error, NodeId};

use super::membership::invalid;
use crate::Catalog;
use crate::limits::MAX_ID;

/// Lost commands may have allocated ids that nodes still have data for, so this many of each kind are skipped.
const SKIPPED_IDS: u64 = 1 << 24;

impl Catalog {
    /// The skipped topics count as deleted, and every node accepts the result whatever it has seen before.
    pub(super) fn recover(&mut self, survivor: NodeId) -> Result<(), Error> {
        let (topics, groups) = self.found_anew(survivor)?;
        Arc::make_mut(&mut self.view.deleted_topics).append(*topics.start(), *topics.end());
        Arc::make_mut(&mut self.view.deleted_groups).append(*groups.start(), *groups.end());
        self.view.tenures = Arc::default();
        Ok(())
    }

    /// Every catalog replica gets a new id, which fences the old ones. Returns the skipped topic and group ids.
    pub(super) fn found_anew(&mut self, survivor: NodeId) -> Result<(RangeInclusive<u64>, RangeInclusive<u64>), Error> {
        self.node(survivor)?;
        let (mut ids, since) = (self.ids, self.applied);
        if ids.topics.max(ids.groups).max(ids.replicas) > MAX_ID - SKIPPED_IDS {
            return Err(invalid("the catalog cannot be recovered: it has run out of ids".into()));
        }
        let skipped = (ids.topics + 1..=ids.topics + SKIPPED_IDS, ids.groups + 1..=ids.groups + SKIPPED_IDS);
        Arc::make_mut(&mut self.view.skipped_replicas).append(ids.replicas + 1, ids.replicas + SKIPPED_IDS);
        [&mut ids.topics, &mut ids.groups, &mut ids.replicas].into_iter().for_each(|count| *count += SKIPPED_IDS);
        self.ids = ids;
        for (node, known) in Arc::make_mut(&mut self.view.nodes) {
            (known.catalog_since, known.is_joining, known.membership.is_follower) = (since, false, *node != survivor);
        }
        (self.view.epoch, self.view.has_database) = (self.view.epoch + 1, false);
        Ok(skipped)
    }
}
