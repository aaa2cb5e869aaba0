//! AMQP's model on top of queue topics: exchanges, bindings and queue declarations, per namespace.
//!
//! [`AmqpChange`] decides what a request changes, for a broker's own view, for the controller and for every replica
//! that applies it. [`route`] finds the queues of a message. Where RabbitMQ and the specification differ, both follow
//! RabbitMQ, whose clients also inspect the wording of its errors.

mod arguments;
mod change;
mod definitions;
mod listing;
mod queue;
mod route;
mod stored;

pub use self::arguments::queue_settings;
pub use self::change::{AmqpChange, Effect};
pub use self::definitions::Definitions;
pub use self::listing::list;
pub use self::queue::{QueueDeclaration, find_queue, topic_name};
pub use self::route::{Envelope, check_publish, route};
pub use self::stored::{StoredDefinitions, restore_commands};

#[cfg(test)]
mod tests;
