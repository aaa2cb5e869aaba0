//! Several listeners of one broker: each with its own address, what it tells of it, and TLS or not.

use lockgate_wire::{ErrorKind, proto};

use crate::support::certificates::{Authority, Signed};
use crate::support::raw::Raw;
use crate::support::{Scratch, wait_until};

#[test]
fn clients_are_told_the_addresses_of_the_listener_that_they_came_through() {
    let scratch = Scratch::new();
    let Signed { cert, key } = Authority::new(scratch.path(), "authority").sign("broker", &scratch.host);
    let bind = format!("{}:0", scratch.host);
    let broker = scratch.broker_with(&[
        ("LOCKGATE_TLS_CERT_FILE", &cert),
        ("LOCKGATE_TLS_KEY_FILE", &key),
        ("LOCKGATE_BROKER_ADVERTISE", "public.example:7400"),
        ("LOCKGATE_LISTENER_INSIDE_BIND", &bind),
        ("LOCKGATE_LISTENER_INSIDE_ADVERTISE", "inside.example:1,inside.example:2"),
        ("LOCKGATE_LISTENER_INSIDE_TLS", "off"),
        ("LOCKGATE_LISTENER_PLAIN_BIND", &bind),
        ("LOCKGATE_LISTENER_PLAIN_TLS", "off"),
    ]);
    let address = |name: &str| {
        let log = broker.log();
        let line = log.lines().find(|line| line.contains(&format!("listener=\"{name}\""))).unwrap().to_owned();
        line.split("address=").nth(1).unwrap().split(' ').next().unwrap().to_owned()
    };
    for (name, expected) in [("inside", &["inside.example:1", "inside.example:2"][..]), ("plain", &[])] {
        let mut raw = Raw::hello(&address(name));
        let topology: proto::TopologyOk = raw.ask(&proto::Topology::default()).unwrap();
        assert_eq!(topology.brokers[0].endpoints, expected);
    }
    assert_eq!(address("default"), broker.client);
    let mut raw = Raw::connect(&broker.client);
    let _ = raw.request(&proto::Hello::default(), &[]);
    assert_eq!(raw.closed_with().kind, ErrorKind::TlsRequired);
    wait_until("it is told of", || broker.log().contains("this port requires TLS"));
}
