//! The procedures of `docs/operations/secrets.md`, on the cluster of `docs/operations/production.md` and with its users.

mod access;
mod backup_key;
mod certificates;
mod cluster;
