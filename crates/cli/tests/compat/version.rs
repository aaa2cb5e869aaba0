//! Operators can tell which build each node runs.

use serde_json::Value;

use crate::support::bootstrap::{self, NodeOptions};
use crate::support::{LOCKGATE, Scratch, wait_until};

fn printed_version(scratch: &Scratch) -> String {
    let printed = String::from_utf8(scratch.command(&["--version"]).output().unwrap().stdout).unwrap();
    printed.trim_end().strip_prefix("lockgate ").expect(&printed).to_owned()
}

#[test]
fn the_version_names_the_release_and_the_build() {
    let version = printed_version(&Scratch::new());
    let (release, build) = version.split_once('+').expect(&version);
    assert_eq!(release, env!("CARGO_PKG_VERSION"));
    if cfg!(build_id_from_reflog) {
        // The binary may be of a later commit than this test.
        assert!(build.len() == 8 && build.bytes().all(|digit| digit.is_ascii_hexdigit()), "{version}");
    } else {
        assert_eq!(build, env!("BUILD_ID"));
    }
}

#[test]
fn every_node_reports_its_build() {
    let nodes: [Scratch; 3] = std::array::from_fn(|_| Scratch::new());
    let brokers = bootstrap::start(&nodes, &bootstrap::secret(&nodes[0], LOCKGATE), |_| NodeOptions::default());
    let (scratch, broker, version) = (&nodes[0], &brokers[0], printed_version(&nodes[0]));
    wait_until("the JSON has the build of every node", || {
        let listed: Vec<Value> = serde_json::from_str(&scratch.run(broker, &["node", "list", "--json"])).unwrap();
        listed.iter().filter(|node| node["version"] == version.as_str()).count() == nodes.len()
    });
    wait_until("the table has the build of every node", || {
        scratch.run(broker, &["node", "list"]).matches(version.as_str()).count() == nodes.len()
    });
    let info: Value = serde_json::from_str(&broker.get("/v1/system/info").1).unwrap();
    assert_eq!(info["version"], version.as_str(), "{info}");
    assert!(broker.get("/metrics").1.contains(&format!("lockgate_build_info{{version=\"{version}\"}} 1")));
}
