//! Once a restore has started, no client's topic takes the name that it is going to create.

use lockgate_engine::ClusterView;

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "restores_keep_their_names";

/// Checks two consecutive views.
pub fn check(before: &ClusterView, after: &ClusterView) -> Verdict {
    let Some((earlier, restore)) = before.backups.running_restore().zip(after.backups.running_restore()) else {
        return Ok(());
    };
    let is_reserved =
        earlier.id == restore.id && earlier.is_defined == Some(false) && before.topic_by_name(&restore.name).is_none();
    match after.topic_by_name(&restore.name) {
        Some(topic) if is_reserved && restore.topics.values().all(|id| *id == 0) => {
            Err(format!("a client has created topic {} during its restore", topic.name))
        }
        _ => Ok(()),
    }
}
