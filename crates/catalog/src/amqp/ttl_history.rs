//! What the catalog remembers of the times to live that a queue's policies have given.

use prost::Message;

/// It lets a queue's leader allow for changes that it has not seen. This is also its stored form.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct TtlHistory {
    /// The value before the first change. The queue's partitions log the later ones.
    #[prost(uint64, optional, tag = "1")]
    pub first_ms: Option<u64>,
    /// How often the value has changed.
    #[prost(uint64, tag = "2")]
    pub changes: u64,
    /// The longest value that one change has set and a later one has replaced.
    #[prost(uint64, optional, tag = "3")]
    longest_replaced_ms: Option<u64>,
    /// For a restored queue, how many of the changes its backup had. Its restored messages precede all others.
    #[prost(uint64, tag = "4")]
    pub changes_in_backup: u64,
}

impl TtlHistory {
    /// The history after a change that replaces this value.
    pub(super) fn after_change(before: Option<Self>, replaced_ms: Option<u64>) -> Self {
        let Some(before) = before else {
            return Self { first_ms: replaced_ms, changes: 1, longest_replaced_ms: Some(0), changes_in_backup: 0 };
        };
        let longest_replaced_ms = longer_ttl(before.longest_replaced_ms, replaced_ms);
        Self { changes: before.changes + 1, longest_replaced_ms, ..before }
    }

    /// An upper bound of the values that have been both set and replaced since this number of changes.
    pub fn longest_missed_ms(&self, seen_changes: u64) -> Option<u64> {
        // A log can be ahead of a view, or of a catalog that has been restored or recovered.
        match self.changes.checked_sub(seen_changes) {
            Some(0 | 1) => Some(0),
            _ => self.longest_replaced_ms,
        }
    }
}

/// `None` is unlimited.
pub fn longer_ttl(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.zip(other).map(|(one, other)| one.max(other))
}
