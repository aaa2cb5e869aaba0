//! A group whose members reach only a gateway, while its coordinator is a private broker.

use lockgate_wire::group::{GROUPS_TOPIC, coordinator_of};
use lockgate_wire::proto;
use rustix::process::Signal;

use super::{Fixture, all, sorted};
use crate::support::bootstrap::{self, NodeOptions};
use crate::support::raw::Raw;
use crate::support::{LOCKGATE, Scratch, wait_until};

/// The node that coordinates group `g`, as the gateway reports it.
fn coordinator(fixture: &Fixture) -> usize {
    let partition = coordinator_of(&"g".parse().unwrap()) as usize;
    let mut node = 0;
    wait_until("the group has a coordinator", || {
        let request = proto::Topology { topics: vec![GROUPS_TOPIC.into()] };
        let topology: proto::TopologyOk = Raw::hello(&fixture.broker.client).ask(&request).unwrap();
        node = topology.topics[0].partitions.get(partition).map_or(0, |partition| partition.leader_node);
        node != 0
    });
    node as usize
}

#[test]
fn behind_a_gateway_members_keep_their_partitions_when_the_coordinator_dies_and_the_gateway_restarts() {
    let mut nodes: Vec<Scratch> = (0..3).map(|_| Scratch::new()).collect();
    let mut private = bootstrap::start(&nodes, &bootstrap::secret(&nodes[0], LOCKGATE), |node| {
        let settings = vec![("LOCKGATE_BROKER_VISIBILITY", if node == 1 { "public" } else { "private" }.into())];
        NodeOptions { settings, ..NodeOptions::default() }
    });
    let mut fixture = Fixture { broker: private.remove(0), scratch: nodes.remove(0) };
    fixture.run("topic create t --partitions 6");
    let members = ["a", "b"].map(|name| fixture.member(name, "--session-timeout 60"));
    let before = fixture.wait_for_members(2);
    let mut produced = 0;
    let mut produce_and_consume = |fixture: &Fixture| {
        fixture.produce("t", produced..produced + 300);
        produced += 300;
        assert_eq!(fixture.wait_for_commits()["members"], before["members"]);
    };
    produce_and_consume(&fixture);

    for signal in [Signal::TERM, Signal::KILL] {
        fixture.broker.signal(signal);
        wait_until("the gateway exits", || fixture.broker.ended().is_some());
        fixture.broker = fixture.broker.start_again(&fixture.scratch);
        produce_and_consume(&fixture);
    }

    let node = coordinator(&fixture);
    assert_ne!(node, 1, "the gateway is the preferred coordinator; choose another group name");
    private[node - 2].kill();
    produce_and_consume(&fixture);
    assert_ne!(coordinator(&fixture), node);

    let [a, _b] = members;
    a.stop();
    fixture.produce("t", 1_200..1_500);
    fixture.wait_for_values(&["b"], 1_200..1_500);
    assert_eq!(sorted([fixture.printed("a"), fixture.printed("b")].concat()), all(0..1_500));
}
