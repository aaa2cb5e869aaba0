//! Moving the catalog between logs: a controller's activation on a database, and imports.

use std::sync::Arc;

use lockgate_wire::{Error, NodeId, Uid};

use super::membership::invalid;
use crate::change::Import;
use crate::tenure::{MAX_TENURES, Tenure};
use crate::{Access, Catalog};

impl Catalog {
    /// A catalog in a database has no voters.
    pub(super) fn activate(&mut self, tenure: u64) {
        self.begin_tenure(tenure);
        self.view.has_database = true;
        for known in Arc::make_mut(&mut self.view.nodes).values_mut() {
            (known.membership.is_follower, known.is_joining) = (true, false);
        }
    }

    /// Like a recovery, but the skipped ids get no tombstones: a node that has data under one keeps it.
    pub(super) fn import(&mut self, Import { node, tenure }: Import) -> Result<(), Error> {
        let diskless: Vec<NodeId> = self.view.nodes.keys().copied().filter(|one| self.view.is_diskless(*one)).collect();
        let (topics, groups) = self.found_anew(NodeId(node))?;
        Arc::make_mut(&mut self.view.skipped_topics).append(*topics.start(), *topics.end());
        Arc::make_mut(&mut self.view.skipped_groups).append(*groups.start(), *groups.end());
        self.begin_tenure(tenure);
        // They may have restarted without registering, and Raft accepts no other disk than the registered one.
        for (_, known) in Arc::make_mut(&mut self.view.nodes).iter_mut().filter(|(one, _)| diskless.contains(one)) {
            (known.disk, known.incarnation, known.start) = (Uid::default(), 0, 0);
        }
        Ok(())
    }

    /// Adds the access rules of a snapshot. Existing ones are kept, so the operator's key stays valid.
    pub(super) fn restore_access(&mut self, snapshot: &[u8]) -> Result<(), Error> {
        let backup = Catalog::restore(snapshot).map_err(|error| invalid(error.to_string()))?;
        let (own, mut access) = (&self.view.access, Access::clone(backup.access()));
        (access.version, access.is_required) = (self.applied.0, access.is_required || own.is_required);
        access.tenants.extend(own.tenants.clone());
        access.roles.extend(own.roles.clone());
        access.quotas.extend(own.quotas.clone());
        access.certificate_rules.extend(own.certificate_rules.clone());
        for principal in backup.access().principals().chain(own.principals()) {
            let mut principal = (**principal).clone();
            if own.principal(principal.kind, &principal.name).is_none() {
                principal.credential_version = self.applied.0;
            }
            access.put(principal);
        }
        self.put_access(access).map(drop)
    }

    fn begin_tenure(&mut self, id: u64) {
        let kept = &self.view.tenures[self.view.tenures.len().saturating_sub(MAX_TENURES - 1)..];
        self.view.tenures = kept.iter().copied().chain([Tenure { id, after: self.view.version }]).collect();
    }
}
