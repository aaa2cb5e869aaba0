//! The I/O shell of a Lockgate node: threads, sockets and files. The engine makes every decision.
//!
//! [`run()`] runs a node from startup to shutdown. [`Server`] is a handle to a node in this process, for tests and
//! embedding.

mod accept;
mod admin;
mod clock;
mod cluster_key;
pub mod config;
pub mod cpus;
pub mod data_dir;
pub mod disk;
mod driver;
pub mod dry_run;
mod error;
pub mod feed;
mod huge_pages;
mod inbox;
mod local_route;
pub mod log;
mod net;
#[cfg(test)]
#[path = "../../cli/tests/support/not_run.rs"]
mod not_run;
mod objects;
mod os_error;
mod peers;
pub mod postgres;
mod quic;
mod random;
mod run;
mod shard_loop;
mod status;
#[cfg(test)]
#[path = "../../cli/tests/support/timeouts.rs"]
mod timeouts;
pub mod tls;
mod trimmer;
pub mod version;

pub use admin::metrics;
pub use cluster_key::{ClusterKey, ClusterKeyError};
pub use config::{Config, ConfigError, Sources};
pub use disk::RealDisk;
pub use driver::decoders;
pub use error::{Failure, ServerError};
pub use lockgate_engine::limits::DESCRIBED_ITEMS;
pub use lockgate_engine::node::state_name;
pub use lockgate_engine::set_aside;
pub use objects::create_backup_key;
pub use run::{Addresses, Checked, Server, check, run};
