//! Adds up the activity reports of shards or nodes.

use crate::proto::{Activity, ReadActivityOk};

impl Activity {
    /// Adds the activity of other partitions in the same period.
    pub fn add(&mut self, other: &Self) {
        self.published_records += other.published_records;
        self.published_bytes += other.published_bytes;
        self.delivered_records += other.delivered_records;
        self.delivered_bytes += other.delivered_bytes;
        self.backlog += other.backlog;
        self.is_partial |= other.is_partial;
        self.shards += other.shards;
        self.nodes = self.nodes.max(other.nodes);
        self.backlog_age_ms = self.backlog_age_ms.max(other.backlog_age_ms);
    }
}

impl ReadActivityOk {
    /// Adds another shard's or node's report.
    pub fn add(&mut self, other: Self) {
        for (id, topic) in other.topics {
            let sum = self.topics.entry(id).or_default();
            sum.size_bytes += topic.size_bytes;
            sum.replica_bytes += topic.replica_bytes;
            sum.activity.get_or_insert_default().add(&topic.activity.unwrap_or_default());
        }
        self.groups.extend(other.groups);
        self.exchanges.extend(other.exchanges);
        self.exchanges.sort_by(|one, other| (&one.namespace, &one.name).cmp(&(&other.namespace, &other.name)));
        self.exchanges.dedup_by(|part, sum| {
            let is_same = (&part.namespace, &part.name) == (&sum.namespace, &sum.name);
            if is_same {
                sum.published += part.published;
                sum.routed += part.routed;
                sum.published_total += part.published_total;
                sum.routed_total += part.routed_total;
            }
            is_same
        });
        self.is_truncated |= other.is_truncated;
        self.is_partial |= other.is_partial;
        let ends = self.sampled_ms.zip(other.sampled_ms);
        other.history.iter().for_each(|(time, point)| self.history.entry(*time).or_default().add(point));
        self.sampled_ms = self.sampled_ms.or(other.sampled_ms);
        // A sample that only one side has taken so far would look like a drop.
        if let Some((own, theirs)) = ends.filter(|(own, theirs)| own != theirs) {
            self.history.remove(&own.max(theirs));
            self.sampled_ms = Some(own.min(theirs));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_point_waits_for_all_reports() {
        let mut sum = ReadActivityOk::default();
        for last in [3, 2, 3] {
            let history = (1..=last).map(|time| (time, Activity { backlog: 1, ..Activity::default() })).collect();
            sum.add(ReadActivityOk { history, sampled_ms: Some(last), ..ReadActivityOk::default() });
        }
        assert_eq!(sum.history.values().map(|point| point.backlog).collect::<Vec<_>>(), [3, 3]);
    }
}
