//! The Rust client for Lockgate. A [`Client`] discovers the cluster from any of its addresses and reconnects
//! automatically. It creates [`Producer`]s, [`Reader`]s, [`Worker`]s, [`Cache`]s, [`Cursors`] and [`Admin`] handles.
//!
//! Connection management, retries, batching, sequence numbers, positions and flow control are implemented by the
//! sans-I/O state machine in [`core`]; the rest of the crate is a thin layer of tokio tasks around it.

mod config;
pub mod core;
mod error;
mod group;
mod health;
mod record;
mod shell;
mod work;

pub use lockgate_wire::batch::Codec;
pub use lockgate_wire::{Error as BrokerError, ErrorKind, HostPort, Offset, Reason, TopicId, proto};

pub use crate::config::{
    Ack, ClientConfig, Credentials, DEFAULT_ADDRESS, MAX_BATCH_RECORDS, MAX_IDEMPOTENT_IN_FLIGHT, MAX_IN_FLIGHT,
    OnUnknown, ProducerConfig, ReaderConfig, Start, TIMEOUT_RANGE, TlsConfig,
};
pub use crate::core::{CloseReport, Stats, Topic};
pub use crate::error::{ClientError, ConnectAttempt};
pub use crate::group::{GroupConfig, GroupItem, TopicPartition};
pub use crate::health::{Health, Problem, Severity};
pub use crate::record::{Receipt, ReceivedRecord, Record, RecordHeader};
pub use crate::shell::Amqp;
pub use crate::shell::DeadLetters;
#[doc(hidden)]
pub use crate::shell::LocalConnection;
pub use crate::shell::SearchPage;
#[doc(hidden)]
pub use crate::shell::connect_tls;
pub use crate::shell::{
    AbortReport, Transaction, TransactionList, TransactionStatus, Transactions, UncheckedPartition,
};
pub use crate::shell::{
    Access, Admin, Bounds, Client, ClientConnectionId, ClusterAdmin, ConnectionAdmin, ConnectionList, Cursors,
    Delivery, Fetched, Item, Offsets, Partial, Producer, Reader, Tenants, TopicSpec,
};
pub use crate::shell::{
    Cache, CacheChange, CacheEntry, CacheStats, CacheWatcher, Condition, KeyCursor, KeyPage, PutOptions,
};
pub use crate::shell::{CacheElement, CacheValue, ElementCursor, ElementPage};
pub use crate::shell::{ConnectOptions, ConnectionEvent, ConnectionEvents, Connector, Transport, wait_for_broker};
pub use crate::shell::{GroupDescription, GroupList, GroupMember, GroupReader, Groups, PartitionProgress, Reset};
pub use crate::shell::{Message, Peek, PeekedMessage, Redrive, RedriveReport, Settlement, WorkGroups, Worker};
pub use crate::work::{SettleError, WorkerConfig, WorkerReport};

/// The examples of the documentation compile.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/clients/rust-client.md")]
struct Page;
