//! The controller on a log in an external database. It writes no checkpoints, and its views come from the follower.

use bytes::Bytes;
use lockgate_catalog::Catalog;
use lockgate_wire::{LogIndex, Term};

use super::Controller;
use crate::core::Core;
use crate::metadata::{History, Queue};

impl Controller {
    /// Starts serving a catalog that ends with this controller's activation.
    pub(crate) fn take_over(&mut self, core: &mut Core, catalog: Catalog, activation: &Bytes, queue: Queue) {
        let (index, term) = (catalog.applied(), Term(catalog.applied().0));
        // Followers that are up to date need no snapshot.
        self.history = History::default();
        self.history.record(LogIndex(index.0 - 1), index, activation);
        (self.log, self.catalog, self.applied, self.is_stuck) = (Box::new(queue), catalog, (index, term), false);
        self.follow(LogIndex::MAX);
        self.serving(core, term);
    }

    /// Whether the catalog came from a database.
    pub(crate) fn is_external(&self) -> bool {
        self.log.is_external()
    }

    /// The commands that wait for the database.
    pub(crate) fn queue(&mut self) -> Option<&mut Queue> {
        self.log.queue()
    }

    pub(crate) fn has_proposals(&self) -> bool {
        !self.proposed.is_empty()
    }

    /// The term of the last applied command.
    pub(crate) fn applied_term(&self) -> Term {
        self.applied.1
    }
}
