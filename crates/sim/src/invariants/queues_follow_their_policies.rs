//! In every view, a declared queue has the lowest of its own limits and those of its two highest policies, unless it
//! suspends them.

use lockgate_catalog::settings::Suspend;
use lockgate_engine::ClusterView;

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "queues_follow_their_policies";

/// Derives the limits from all policies, whereas the catalog updates them one change at a time.
pub fn check(view: &ClusterView) -> Verdict {
    for (topic, queue) in view.topics().filter_map(|topic| Some((topic, &topic.amqp.as_ref()?.queue))) {
        let highest = [false, true].map(|is_operator| {
            let policies = view.amqp.policies.ranked(&queue.namespace, is_operator).into_iter();
            policies
                .filter(|one| one.covers(queue))
                .map(|one| &one.definition)
                .max_by_key(|one| (one.priority, &one.name))
        });
        for (key, own, actual) in [
            ("max-length", topic.own_config().max_ready_messages, topic.config.max_ready_messages),
            ("message-ttl", topic.own_config().message_ttl_ms, topic.config.message_ttl_ms),
        ] {
            let is_suspended = match topic.own_config().suspend {
                Suspend::None => false,
                Suspend::Limits => key == "max-length",
                Suspend::All => true,
            };
            let limits = highest.iter().flatten().filter_map(|policy| policy.definition.get(key)?.as_integer());
            let expected = limits.map(i64::unsigned_abs).chain(own).min().filter(|_| !is_suspended);
            if actual != expected {
                return Err(format!("the {key} of {} is {actual:?} instead of {expected:?}", topic.name));
            }
        }
    }
    Ok(())
}
