//! Keys of what the core tracks. Each counts up and is never reused in a client's life.

macro_rules! key {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub struct $name(pub u64);
    };
}

key!(
    /// One connection attempt, from dial to close.
    LinkId
);
key!(
    /// An in-flight call. All its attempts use this as their request id.
    CallId
);
key!(
    /// An open producer.
    ProducerKey
);
key!(
    /// A producer's batch, which its records' deliveries wait for.
    BatchId
);
key!(
    /// A pending flush.
    FlushId
);
key!(
    /// An open reader.
    ReaderKey
);

/// A way to a broker, over all its connections.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Way(pub(super) u64);
