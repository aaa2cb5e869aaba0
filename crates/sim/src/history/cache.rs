//! The events of the cache workload. Values are integers, and each write stores one that its key never had.

/// An operation on one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CacheCall {
    /// Reads it.
    Get,
    /// Stores a value.
    Put {
        /// The value.
        value: i64,
        /// Whether it has a time to live.
        expires: bool,
    },
    /// Stores a value if the key still has the version of the expected value, or is still missing.
    CompareAndSet {
        /// The value that the client last saw.
        expected: Option<i64>,
        /// The new value.
        value: i64,
    },
    /// Adds to the value.
    Incr(i64),
    /// Removes the time to live.
    Persist,
    /// Deletes it.
    Delete,
}

/// A client has one call in flight, and repeats it until it has a response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CacheEvent {
    /// A call was first sent.
    Invoked {
        /// Its key.
        key: u8,
        /// The call.
        call: CacheCall,
    },
    /// It has its response.
    Returned {
        /// Its key.
        key: u8,
        /// The sum for an increment, and otherwise the value before the call.
        value: Option<i64>,
        /// The key's version after the call; 0 if it is missing.
        version: u64,
    },
}

/// A transaction that adds 1 to one key and takes 1 from another. A client has one in flight.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransferEvent {
    /// It was first sent.
    Invoked,
    /// It has its response.
    Returned {
        /// The first key's new value.
        credit: i64,
        /// The second key's.
        debit: i64,
    },
}
