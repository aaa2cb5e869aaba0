//! The world of a Lockgate node: threads, sockets, files. It does I/O and decides nothing: the engine decides.
//!
//! [`run()`] is a node from start to stop; [`Server`] is the same as a handle, for tests and for embedding.

mod admin;
mod clock;
mod cluster_key;
pub mod config;
pub mod cpus;
pub mod data_dir;
pub mod disk;
mod driver;
mod events;
pub mod feed;
mod listen;
pub mod log;
#[cfg(test)]
#[path = "../../cli/tests/support/not_run.rs"]
mod not_run;
mod paired_stream;
mod peers;
pub mod postgres;
mod quic;
pub mod rehearsal;
mod run;
mod shard_loop;
mod status;
pub mod tls;
mod tls_names;

pub use admin::metrics;
pub use cluster_key::{ClusterKey, ClusterKeyError};
pub use config::{Config, ConfigError, Sources};
pub use disk::RealDisk;
pub use driver::decoders;
pub use lockgate_engine::limits::DESCRIBED_ITEMS;
pub use lockgate_engine::node::state_name;
pub use lockgate_engine::set_aside;
pub use run::{Addresses, Failure, Server, ServerError, run};
