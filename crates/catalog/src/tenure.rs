//! Ancestry of catalogs. A database can lose committed rows and an import can be stale, so a higher version does not
//! prove that one catalog continues another.
//!
//! Every activation of a controller on a database, and every import, starts a tenure with a unique id. Within a tenure
//! the log has one writer and never forks, so a tenure and a version identify a catalog.

use lockgate_wire::proto::CatalogPosition;
use prost::Message;

use crate::ClusterView;

/// Tenures that a catalog keeps. A position before the oldest one counts as an ancestor.
pub const MAX_TENURES: usize = 1_024;

/// A stretch of the log with one writer. This is also its stored form.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Tenure {
    /// Unique, and never 0.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The version that it continues.
    #[prost(uint64, tag = "2")]
    pub after: u64,
}

impl ClusterView {
    /// This view's place in the catalog's history.
    pub fn position(&self) -> CatalogPosition {
        let tenure = self.tenures.last().map_or(0, |tenure| tenure.id);
        CatalogPosition { tenure, version: self.version, epoch: self.epoch }
    }

    /// Whether this view has every change up to that position. A recovery clears the tenures, and so continues
    /// every older position.
    pub fn continues(&self, position: CatalogPosition) -> bool {
        let next = self.tenures.iter().position(|tenure| tenure.id == position.tenure).map_or(0, |at| at + 1);
        position.version <= self.tenures.get(next).map_or(self.version, |tenure| tenure.after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(version: u64, tenures: &[(u64, u64)]) -> ClusterView {
        let mut view = ClusterView::default();
        view.version = version;
        view.tenures = tenures.iter().map(|&(id, after)| Tenure { id, after }).collect();
        view
    }

    #[test]
    fn a_fork_does_not_continue_the_lost_changes_even_at_a_higher_version() {
        let fork = view(100, &[(7, 3), (9, 10)]);
        for ancestor in [view(0, &[]), view(3, &[]), view(10, &[(7, 3)]), fork.clone()] {
            assert!(fork.continues(ancestor.position()), "{:?}", ancestor.position());
        }
        for lost in [view(4, &[]), view(11, &[(7, 3)]), view(11, &[(7, 3), (8, 10)]), view(101, &[(7, 3), (9, 10)])] {
            assert!(!fork.continues(lost.position()), "{:?}", lost.position());
        }
    }
}
