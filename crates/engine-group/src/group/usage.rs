//! What a group's replicated state says about its last use, so that its age outlasts its coordinators.

use lockgate_catalog::features::LEVEL_1;
use prost::Message;

use crate::group::Leader;
use crate::group::state::{Group, Member};

/// This is also its stored form. A group that was restored, or not used since "level 1", has the default.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Usage {
    /// Its last members were Kafka clients, or one of those has created it by a commit.
    #[prost(bool, tag = "1")]
    pub(crate) is_kafka: bool,
    /// The partition time of the last change of its members; 0: unknown.
    #[prost(int64, tag = "2")]
    pub(crate) changed_ms: i64,
}

impl Usage {
    /// The usage after a change of these members. Without its time, nothing is known.
    pub(super) fn after<'a>(self, time_ms: i64, mut members: impl Iterator<Item = &'a Member>) -> Self {
        let is_kafka = members.next().map_or(self.is_kafka, |one| one.classic.is_some() || one.consumer.is_some());
        Self { is_kafka: is_kafka && time_ms != 0, changed_ms: time_ms }
    }
}

/// The time for a change of members that is proposed now.
pub(super) fn change_time(cx: &Leader<'_>) -> i64 {
    if cx.env.has_features(LEVEL_1) { cx.time } else { 0 }
}

/// The partition time of the last commit or known change of members; 0 if there is none.
pub(super) fn last_used_ms(group: &Group) -> i64 {
    group.offsets.iter().map(|(_, offset)| offset.committed_ms).fold(group.usage.changed_ms, i64::max)
}
