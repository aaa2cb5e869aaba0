//! What was published while this node was away. Whoever restarts one broker after the other, and knows nothing but `ready`, stops the next one
//! when this one is: where its replicas lack something by then, publishes wait until they have it, as no majority does.

use lockgate_wire::MonoTime;

use super::Shard;
use crate::limits::{CATCH_UP_MS, REPLACE_EVERY_MS};

/// Whether it is waited for that replicas here have what they missed.
#[derive(Default)]
pub(super) struct CatchingUp {
    /// Since when, if it still is.
    since: Option<MonoTime>,
    /// Partitions that lacked something at the last look.
    partitions: usize,
}

impl Shard {
    /// The shard has started, and is ready but for that.
    pub(super) fn begin_to_catch_up(&mut self) {
        let has_others = self.partitions.values().any(|partition| !self.core.host.is_sole(partition.group));
        self.catching_up.since = has_others.then_some(self.core.now.mono);
    }

    /// Looks whether it is over. At the first look leaders may not have said yet what is missing. Where something is led here, clients have to
    /// come.
    pub(super) fn look_for_what_was_missed(&mut self) {
        let Some(since) = self.catching_up.since else { return };
        let waited_ms = self.core.now.mono.ms_since(since);
        let (core, partitions) = (&self.core, self.partitions.values());
        let lacking = partitions.clone().filter(|partition| partition.lacks_something(core)).count();
        let has_all = lacking == 0 && waited_ms >= REPLACE_EVERY_MS;
        let leads = || partitions.clone().any(|one| one.is_serving() && !core.host.is_sole(one.group));
        let is_over = has_all || waited_ms >= CATCH_UP_MS || leads();
        self.catching_up = CatchingUp { since: Some(since).filter(|_| !is_over), partitions: lacking };
    }

    /// That replicas here still take in what was published while the node was away, in words for people. Clients are served meanwhile. It is over
    /// after [`CATCH_UP_MS`] at the latest, and does not come again.
    pub fn catching_up(&self) -> Option<String> {
        self.catching_up.since?;
        let (shard, lacking) = (self.core.shard, self.catching_up.partitions);
        Some(match lacking {
            0 => format!("shard {shard} waits a moment for leaders to say what it missed while this node was away"),
            _ => format!(
                "shard {shard} takes in what it missed while this node was away; partitions that lack something: {lacking}"
            ),
        })
    }
}
