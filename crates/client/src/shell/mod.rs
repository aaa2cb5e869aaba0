//! The core among sockets and clocks, on tokio: thin, and without decisions of its own.

mod access;
mod admin;
mod amqp;
mod bounds;
mod cache;
mod cache_collections;
mod cache_watcher;
mod client;
mod cluster;
mod connection;
mod connections;
mod connector;
mod cursors;
mod delivery;
mod dispatch;
mod group;
mod key_file;
mod local;
mod message;
mod options;
mod outages;
mod partial;
mod producer;
#[cfg(feature = "quic")]
mod quic;
mod reader;
mod search;
mod shared;
mod spans;
mod tenants;
mod tls;
mod transactions;
mod turn;
mod work_groups;
mod worker;

pub use self::access::Access;
pub use self::admin::{Admin, TopicSpec};
pub use self::amqp::Amqp;
pub use self::bounds::Bounds;
pub use self::cache::{Cache, CacheEntry, CacheStats, Condition, KeyCursor, KeyPage, PutOptions};
pub use self::cache_collections::{CacheElement, CacheValue, ElementCursor, ElementPage};
pub use self::cache_watcher::{CacheChange, CacheWatcher};
pub use self::client::{Client, Fetched, Offsets};
pub use self::cluster::ClusterAdmin;
pub use self::connections::{ClientConnectionId, ConnectionAdmin, ConnectionList};
pub use self::connector::{Connector, Transport};
pub use self::cursors::Cursors;
pub use self::delivery::Delivery;
pub use self::group::{GroupDescription, GroupList, GroupMember, GroupReader, Groups, PartitionProgress, Reset};
pub use self::local::LocalConnection;
pub use self::message::{Message, Settlement};
pub use self::options::ConnectOptions;
pub use self::outages::{ConnectionEvent, ConnectionEvents, wait_for_broker};
pub use self::partial::Partial;
pub use self::producer::Producer;
pub use self::reader::{Item, Reader};
pub use self::search::SearchPage;
pub use self::tenants::Tenants;
pub use self::tls::connect_tls;
pub use self::transactions::{
    AbortReport, Transaction, TransactionList, TransactionStatus, Transactions, UncheckedPartition,
};
pub use self::work_groups::{DeadLetters, Peek, PeekedMessage, Redrive, RedriveReport, WorkGroups};
pub use self::worker::Worker;
