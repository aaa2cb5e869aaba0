//! A rolling upgrade from a released version under load, with that release's CLI as the client.

use rustix::process::Signal;
use serde_json::Value;

use crate::support::bootstrap::{self, NodeOptions};
use crate::support::workload::Workload;
use crate::support::{Broker, LOCKGATE, Scratch, released_binary, shown, wait_until};

fn wait_until_in_sync(brokers: &[Broker]) {
    let is_in_sync = |broker: &Broker| {
        broker.get("/v1/system/ready").0 == 200
            && broker.metric("lockgate_peers_reached") == 2.0
            && broker.metric("lockgate_replicas_lagging") == 0.0
    };
    wait_until("all brokers are ready and no replica lags", || brokers.iter().all(is_in_sync));
}

/// Stops a broker gracefully and starts `binary` on its data directory.
fn replace(broker: &mut Broker, node: &Scratch, binary: &str) {
    broker.signal(Signal::TERM);
    wait_until("the broker exits", || broker.ended().is_some());
    assert!(broker.ended().unwrap().success(), "{}", broker.log());
    *broker = broker.begin_again_with_binary(node, binary).wait_ready();
}

#[test]
#[ignore = "needs LOCKGATE_RELEASED_BINARY; run by `.ci/soak upgrade`"]
fn a_rolling_upgrade_under_load_loses_nothing_and_the_released_cli_keeps_working() {
    let released = released_binary().expect("LOCKGATE_RELEASED_BINARY is not set");
    let nodes: [Scratch; 3] = std::array::from_fn(|_| Scratch::new());
    let secret = bootstrap::secret(&nodes[0], &released);
    let mut brokers =
        bootstrap::start(&nodes, &secret, |_| NodeOptions { launcher: vec![released.clone()], settings: Vec::new() });
    let seeds = brokers.iter().map(|broker| broker.client.as_str()).collect::<Vec<_>>().join(",");
    let clients = Scratch::new();
    let old_cli = |arguments: &[&str]| {
        let mut command = clients.program(&released);
        command.args(arguments).env("LOCKGATE_SERVER", &seeds);
        command
    };
    let run = |arguments: &[&str]| {
        let output = old_cli(arguments).arg("--json").output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {}", shown(&output));
        serde_json::from_slice::<Value>(&output.stdout).unwrap()
    };
    run(&["topic", "create", "t", "--partitions", "3", "--replicas", "3"]);
    let mut workload = Workload::start(&clients, "t", &old_cli);
    workload.wait_for_progress("before the upgrade");

    // The first node is also rolled back once, which must work while other nodes run the old version.
    let steps = [(0, LOCKGATE), (0, &released), (0, LOCKGATE), (1, LOCKGATE), (2, LOCKGATE)];
    for (step, (node, binary)) in steps.into_iter().enumerate() {
        replace(&mut brokers[node], &nodes[node], binary);
        wait_until_in_sync(&brokers);
        // Metadata changes must replicate between the versions too.
        run(&["topic", "create", &format!("step-{step}"), "--replicas", "3"]);
        run(&["topic", "alter", "t", "--partitions", &(4 + step).to_string()]);
        workload.wait_for_progress(&format!("node {} restarted with {binary}", node + 1));
    }

    assert_eq!(run(&["topic", "list"]).as_array().unwrap().len(), 1 + steps.len());
    assert_eq!(run(&["node", "list"]).as_array().unwrap().len(), nodes.len());
    assert_eq!(workload.finish(&old_cli).len(), 3 + steps.len(), "partitions that received records");
}
