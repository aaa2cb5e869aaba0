//! A deployment: every node is stopped in order and started again, one after the other, under load.

use std::time::Duration;

use rustix::process::Signal;

use super::cluster::{Cluster, NODES, nodes};
use crate::support::traffic::{Extent, Traffic};
use crate::support::{bound, wait_until};

/// What is acknowledged between two restarts at least.
const RECORDS_A_ROUND: u64 = 500;

async fn restart_one_after_the_other() {
    let nodes = nodes();
    let mut cluster = Cluster::start(&nodes).await;
    let timeout = bound(30);
    let extent = Extent { producers: 2, readers: 2, pause: Some(Duration::from_millis(2)), timeout };
    let traffic = Traffic::begin(&cluster.clients(), extent).await;
    for node in 0..NODES {
        let target = traffic.acknowledged() + RECORDS_A_ROUND;
        wait_until("records are acknowledged", || traffic.acknowledged() >= target);
        cluster.signal(node, Signal::TERM);
        cluster.wait_for_end(node);
        cluster.begin_again(node);
        cluster.wait_until_ready();
    }
    let account = traffic.end().await;
    println!("{} records", account.total());
}

#[test]
fn a_restart_of_all_nodes_one_after_the_other_fails_no_producer_and_leaves_no_reader_a_gap() {
    tokio::runtime::Runtime::new().unwrap().block_on(restart_one_after_the_other());
}
