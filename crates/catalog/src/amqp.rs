//! AMQP's model on top of queue topics: exchanges, bindings, queue declarations and policies, per namespace.
//!
//! [`AmqpChange`] decides what a request changes, for a broker's own view, for the controller and for every replica
//! that applies it. [`route`] finds the queues of a message. Where RabbitMQ and the specification differ, both follow
//! RabbitMQ, whose clients also inspect the wording of its errors.

mod applied;
mod arguments;
mod change;
mod consistent_hash;
mod definitions;
mod keys;
mod listing;
mod pattern;
mod permissions;
mod policy;
mod queue;
mod route;
mod rules;
mod stored;
mod ttl_history;

pub use self::applied::AppliedPolicies;
pub use self::arguments::{queue_settings, quorum_defaults};
pub use self::change::{AmqpChange, Effect};
pub use self::definitions::Definitions;
pub use self::keys::{Place, argument_problem, is_known_argument};
pub use self::listing::{Listed, list};
pub use self::pattern::Pattern;
pub use self::permissions::{Permissions, authorize_publish, exchange_resource};
pub use self::policy::{
    DECLARATIONS, DEFAULT_QUEUE_TYPE, METADATA_KEYS, METADATA_POLICY, Policies, Policy, check_policy, policy_features,
};
pub use self::queue::{QueueDeclaration, find_queue, topic_name};
pub use self::route::{Envelope, Route, check_publish, route};
pub use self::rules::DelayedRetry;
pub use self::stored::{StoredDefinitions, restore_commands};
pub use self::ttl_history::{TtlHistory, longer_ttl};

#[cfg(test)]
mod tests;
