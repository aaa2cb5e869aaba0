//! The core among sockets and clocks, on tokio: thin, and without decisions of its own.

mod access;
mod admin;
mod client;
mod connection;
mod cursors;
mod delivery;
mod group;
mod producer;
#[cfg(feature = "quic")]
mod quic;
mod reader;
mod shared;
mod spans;
mod tls;

pub use self::access::Access;
pub use self::admin::{Admin, TopicSpec};
pub use self::client::{Client, Fetched, Offsets};
pub use self::cursors::Cursors;
pub use self::delivery::Delivery;
pub use self::group::{GroupDescription, GroupMember, GroupReader, Groups, PartitionProgress, Reset};
pub use self::producer::Producer;
pub use self::reader::{Item, Reader};
