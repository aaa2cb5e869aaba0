//! How the settings make a node a founder or a joiner, and what it then registers.

use lockgate_wire::NodeId;

use super::tests::{refusals, sources};
use super::{ClusterConfig, Config};
use crate::data_dir::BootstrapMode;

const SECRET: [(&str, &str); 1] = [("LOCKGATE_CLUSTER_SECRET_FILE", "secret")];
const ID: &str = "node.id";
const JOIN: &str = "cluster.join";
const ADVERTISE: &str = "broker.peer_advertise";
const LISTEN: &str = "peer.listen";

fn cluster(file: &str, flags: &[(&'static str, &str)]) -> ClusterConfig {
    Config::load(&sources(file, &SECRET, flags)).unwrap().cluster.unwrap()
}

#[test]
fn the_join_flag_lists_the_founders_if_the_entry_at_the_node_id_can_be_this_node() {
    for (id, advertise, entry, seeds) in [
        ("2", "", BootstrapMode::Founder, 0),
        ("2", "b:1", BootstrapMode::Founder, 0),
        ("2", "d:1", BootstrapMode::Joiner, 3),
        ("4", "d:1", BootstrapMode::Joiner, 3),
        ("4", "a:1", BootstrapMode::Joiner, 2),
    ] {
        let found = cluster("", &[(ID, id), (JOIN, "a:1,b:1,c:1"), (ADVERTISE, advertise)]);
        let founders = if entry == BootstrapMode::Founder { 3 } else { 0 };
        assert_eq!((found.entry, found.nodes.len(), found.seeds.len()), (entry, founders, seeds), "{id} {advertise}");
    }
    assert_eq!(
        cluster("", &[(JOIN, "a:1")]).entry,
        BootstrapMode::Founder,
        "it must not convert a standalone directory"
    );
    assert_eq!(cluster("[cluster]\njoin = [\"a:1\"]", &[(ADVERTISE, "b:1")]).entry, BootstrapMode::Joiner);
}

#[test]
fn a_secret_alone_makes_node_1_the_sole_founder() {
    let found = cluster("", &[]);
    assert_eq!(
        (found.entry, found.nodes[&NodeId(1)].to_string()),
        (BootstrapMode::SoleFounder, "127.0.0.1:7401".into())
    );
}

#[test]
fn the_peer_addresses_default_to_each_other() {
    for (given, advertised, listen) in [
        ((ADVERTISE, "10.0.0.4:7411"), "10.0.0.4:7411", "10.0.0.4:7411"),
        ((ADVERTISE, "n4:7411"), "n4:7411", "0.0.0.0:7411"),
        ((ADVERTISE, "localhost:7411"), "localhost:7411", "127.0.0.1:7411"),
        ((LISTEN, "[fd00::4]:7411"), "[fd00::4]:7411", "[fd00::4]:7411"),
    ] {
        let found = cluster("", &[given]);
        assert_eq!((&*found.profile.peer_address, &*found.peer_listen.to_string()), (advertised, listen));
    }
}

#[test]
fn the_profile_has_the_roles_region_labels_and_capacity() {
    let file = "[node]\nroles = [\"broker\"]\nregion = \"eu\"\nlabels = [\"disk=ssd\", \"a/b = x y\"]\nweight = 50\n\
                max_replicas = 9\n[routing]\nallowed_regions = \"us, ap\"";
    let found = cluster(file, &[(ID, "4"), (JOIN, "a:1"), (ADVERTISE, "d:1"), ("broker.visibility", "private")]);
    let profile = &found.profile;
    assert!(profile.lacks_controller_role && !profile.lacks_broker_role && found.is_private);
    assert_eq!((&*profile.region, profile.weight, profile.max_replicas), ("eu", 50, 9));
    assert_eq!(profile.labels, [("disk".into(), "ssd".into()), ("a/b".into(), "x y".into())].into());
    assert_eq!(found.allowed_regions, ["ap".into(), "us".into()].into());
}

#[test]
fn a_node_that_cannot_found_or_join_is_refused_with_the_remedy() {
    let cases: [(&[(&'static str, &str)], &str); 11] = [
        (&[(ID, "2")], "with --join"),
        (&[(ID, "65536"), (JOIN, "127.0.0.1:1")], "up to 65535"),
        (&[(ID, "2"), (JOIN, "a:1")], "loopback"),
        (&[(ID, "2"), (JOIN, "a:1"), (ADVERTISE, "a:1")], "own peer address"),
        (&[(LISTEN, "0.0.0.0:7401")], "set broker.peer_advertise"),
        (&[(LISTEN, "127.0.0.1:0")], "a fixed one"),
        (&[("node.roles", "broker")], "needs the controller role"),
        (&[("node.roles", "voter")], "controller, broker, or both"),
        (&[("node.roles", "")], "controller, broker, or both"),
        (&[("node.labels", "a=1,a=2")], "distinct names"),
        (&[("node.labels", "ssd")], "name=value"),
    ];
    for (flags, problem) in cases {
        let errors = refusals("", &SECRET, flags);
        assert!(errors.len() == 1 && errors[0].contains(problem), "{flags:?}: {errors:?}");
    }
}
