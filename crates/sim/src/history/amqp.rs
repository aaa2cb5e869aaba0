//! The events of the AMQP workload. A message's number is unique in the run, and it is published only once.

/// A durable queue of the workload.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum AmqpQueue {
    /// Its consumers acknowledge everything.
    Plain,
    /// It has priorities, and its consumers reject some messages.
    Priority,
    /// It gets those that are rejected.
    Dead,
}

/// What an AMQP client has done or seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AmqpEvent {
    /// The bindings with this routing key got their `bind-ok`.
    Bound(u64),
    /// A mandatory message was sent.
    Published {
        /// The message.
        message: u64,
        /// Its routing key.
        key: u64,
    },
    /// This message was returned as unroutable.
    Returned(u64),
    /// This message was confirmed. There is one event for each queue that has to deliver it.
    Confirmed(u64, AmqpQueue),
    /// A consumer got a message.
    Delivered {
        /// The message.
        message: u64,
        /// Its queue.
        queue: AmqpQueue,
        /// The `redelivered` flag.
        is_redelivered: bool,
        /// The queue may have stored it again: it is a dead letter, or the brokers evict producers within seconds.
        may_repeat: bool,
    },
    /// The broker has cancelled a consumer of a durable queue, or closed its channel.
    Cancelled,
    /// The publishers have finished, and the queues deliver nothing more.
    Drained,
    /// An exclusive queue has delivered a message.
    TemporaryQueueUsed,
}
