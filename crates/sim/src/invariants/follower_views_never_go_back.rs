//! A node that follows the catalog stores a view before it uses it, so not even a power loss takes it back to an older
//! one. Only damage to its disk can. Within one process that holds for voters too.

use std::collections::BTreeMap;

use lockgate_wire::NodeId;

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "follower_views_never_go_back";

/// A view that a node has published.
#[derive(Clone, Copy, Debug)]
pub struct Published {
    /// The publishing process.
    pub process: u32,
    /// The view's version. A recovery of the catalog raises it.
    pub version: u64,
    /// Whether the node has no replica of the catalog and an intact disk.
    pub is_durable: bool,
}

/// The last view of each node.
#[derive(Default)]
pub struct LastViews(BTreeMap<NodeId, Published>);

impl LastViews {
    /// A node publishes a view.
    pub fn check(&mut self, node: NodeId, next: Published) -> Verdict {
        let binds = |last: &Published| last.process == next.process || (last.is_durable && next.is_durable);
        match self.0.insert(node, next).filter(binds) {
            Some(last) if last.version > next.version => Err(format!("node {node} has {next:?} after {last:?}")),
            _ => Ok(()),
        }
    }

    /// The version of a node's last view.
    pub fn version(&self, node: NodeId) -> u64 {
        self.0.get(&node).map_or(0, |last| last.version)
    }

    /// The node has an empty disk.
    pub fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_restart_of_a_voter_or_on_a_damaged_disk_may_begin_with_an_older_view() {
        let after_version_5 = |process, version, is_durable| {
            let mut views = LastViews::default();
            views.check(NodeId(1), Published { process: 1, version: 5, is_durable })?;
            views.check(NodeId(1), Published { process, version, is_durable })
        };
        assert_eq!(after_version_5(2, 5, true), Ok(()));
        assert_eq!(after_version_5(2, 4, false), Ok(()));
        assert!(after_version_5(2, 4, true).is_err());
        assert!(after_version_5(1, 4, false).is_err());
    }
}
