//! Clusters whose nodes join, leave and fail.

mod access;
mod assignments;
mod doubts;
mod duplicates;
mod followers;
mod give_up;
mod health;
mod heartbeats;
mod moves;
mod protection;
mod recovery;
mod regions;
mod rollback;
mod signals;

use bytes::Bytes;
use lockgate_engine::NodeConfig;
use lockgate_engine_testkit::operator::{TOPIC, peers};
use lockgate_engine_testkit::*;
use lockgate_wire::op::Body;
use lockgate_wire::proto::{self, NodeIntent, NodeState};
use lockgate_wire::{Error, ErrorKind, Frame};

/// Three founders with one shard each.
fn founders() -> Cluster {
    let mut cluster = Cluster::new(3, 1);
    cluster.advance(1_000);
    cluster
}
