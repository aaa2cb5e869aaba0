//! One node of three has a smaller disk than the others.

use super::cluster::{Cluster, NODES, nodes};
use crate::support::mount::Mount;
use crate::support::traffic::{Extent, Traffic};
use crate::support::{bound, may_mount, wait_until};

const SMALL: u64 = 96 << 20;
const LARGE: u64 = 8 << 30;
/// What is acknowledged without the node at least.
const RECORDS: u64 = 5_000;

async fn fill_one_disk() {
    let nodes = nodes();
    let disk = Mount::new(&nodes[0].file("data"), SMALL);
    let mut cluster = Cluster::start(&nodes).await;
    wait_until("the node is in sync", || cluster.is_in_sync(0));
    let extent = Extent { producers: 2, readers: 1, pause: None, timeout: bound(60) };
    let traffic = Traffic::begin(&cluster.clients(), extent).await;
    wait_until("the disk is full", || cluster.broker(0).metric("lockgate_disk_full") > 0.0);
    wait_until("the node falls behind", || !cluster.is_in_sync(0));
    let target = traffic.acknowledged() + RECORDS;
    wait_until("records are acknowledged all the same", || traffic.acknowledged() >= target);
    let account = traffic.end().await;
    println!("{} records", account.total());

    disk.resize(LARGE);
    wait_until("the node is in sync again", || cluster.is_in_sync(0));
    // It is needed for the majority now.
    cluster.kill(NODES - 1);
    account.read_again(&cluster.clients()).await;
}

#[test]
fn a_full_disk_on_one_node_of_three_stops_no_publisher_and_the_node_catches_up_once_there_is_room() {
    if !may_mount("a full disk on one node of three") {
        return;
    }
    tokio::runtime::Runtime::new().unwrap().block_on(fill_one_disk());
}
