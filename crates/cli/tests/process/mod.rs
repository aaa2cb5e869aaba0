//! The real binary when its machine fails it: stopped and continued, no room, no write, no file, no descriptor, no memory.
//!
//! Some of it needs root, for mounts and other users' files: `./test` lists what does not run without.

mod access;
mod access_matrix;
mod admin_access;
mod blocked;
mod cache_transactions;
mod caches;
mod compaction;
mod copy_on_write;
mod descriptors;
mod ending;
mod events;
mod external;
mod full_disk;
mod going_on;
mod group_metrics;
mod io_driver;
mod journal_bound;
mod journal_size;
mod load;
mod memory;
mod memory_limits;
mod metrics;
mod monitoring;
mod other_owner;
mod otlp;
mod out_of_the_way;
mod processors;
mod proxy_protocol;
mod publisher;
mod read_only;
mod removed_files;
mod retention;
mod reused_files;
mod settings;
mod signals;
mod starting;
mod stopped;
mod tenants;
mod tokens;
mod transactions;
mod turned_bit;
mod under_load;
mod unread_log;
mod write_flags;
