//! The numeric configurations of Kafka's share groups.

use std::collections::BTreeMap;

/// A configuration with Kafka's name and default.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct NumericConfig {
    /// Kafka's name.
    pub name: &'static str,
    /// Its value unless the group sets one.
    pub default: u64,
    /// The lowest and the highest value.
    pub bounds: [u64; 2],
}

impl NumericConfig {
    /// `None`: it is no number within the bounds.
    pub fn parse(&self, text: &str) -> Option<u64> {
        text.trim().parse().ok().filter(|number| self.allows(*number))
    }

    /// Whether a number is within the bounds.
    pub fn allows(&self, number: u64) -> bool {
        (self.bounds[0]..=self.bounds[1]).contains(&number)
    }

    /// Its value in a group with these configurations.
    pub fn of(&self, configs: &BTreeMap<String, String>) -> u64 {
        configs.get(self.name).and_then(|text| self.parse(text)).unwrap_or(self.default)
    }
}

/// The length of a lease.
pub const LOCK_MS: NumericConfig =
    NumericConfig { name: "share.record.lock.duration.ms", default: 30_000, bounds: [1_000, 3_600_000] };
/// The deliveries after which a message is dead.
pub const DELIVERY_LIMIT: NumericConfig =
    NumericConfig { name: "share.delivery.count.limit", default: 5, bounds: [1, 1_000] };
/// The silence after which a member is removed.
pub const SESSION_MS: NumericConfig =
    NumericConfig { name: "share.session.timeout.ms", default: 45_000, bounds: [20_000, 3_600_000] };
/// The time between a member's heartbeats.
pub const HEARTBEAT_MS: NumericConfig =
    NumericConfig { name: "share.heartbeat.interval.ms", default: 5_000, bounds: [500, 15_000] };
/// Kafka's window of records in flight. It has no effect, since a slow message holds up no other.
pub const MAX_LOCKS: NumericConfig =
    NumericConfig { name: "share.partition.max.record.locks", default: 2_000, bounds: [100, 1_000_000] };
