//! Clusters of real brokers that are killed, held up, restarted, without power or room, and cut off from each other, and clients that
//! notice nothing of it but time.

mod chaos;
mod cluster;
mod disk;
mod full_disk;
mod hosts;
pub(crate) mod links;
mod rolling;
