//! Clusters of real brokers that grow, shrink, move their replicas and recover from disasters.

mod barrier;
mod credentials;
mod growth;
mod health;
mod joining;
mod listings;
mod placement;
mod recovery;
mod roles;
mod sizes;
mod snapshots;
