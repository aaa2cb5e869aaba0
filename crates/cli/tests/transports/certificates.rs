//! What readiness, health and `config check` report about certificates.

use std::fs;

use super::tls::World;
use crate::support::certificates::{Authority, Signed};
use crate::support::members::{peer_address, server};
use crate::support::{Broker, LOCKGATE, Scratch, bootstrap, shown, wait_until};

fn await_unready(broker: &Broker, reason: &str) {
    wait_until(reason, || matches!(broker.get("/v1/system/ready"), (503, body) if body.contains(reason)));
}

fn await_ready(broker: &Broker) {
    wait_until("it is ready", || broker.get("/v1/system/ready").0 == 200);
}

fn await_health(broker: &Broker, texts: &[&str]) {
    wait_until("the health changes", || texts.iter().all(|text| broker.get("/v1/system/health").1.contains(text)));
}

#[test]
fn an_expired_certificate_is_reported_until_it_is_renewed() {
    let World { scratch, authority, broker } = &World::with(|ca, host| ca.sign_until("broker", host, 2020), &[]);
    let expired = "the certificate in tls.cert_file expired at 2020-01-01";
    await_unready(broker, expired);
    await_health(broker, &["critical", expired]);
    let files = [("LOCKGATE_TLS_CERT_FILE", "broker.cert.pem"), ("LOCKGATE_TLS_KEY_FILE", "broker.key.pem")];
    let check = scratch.command(&["config", "check"]).envs(files).output().unwrap();
    assert!(check.status.success() && shown(&check).contains(expired), "{}", shown(&check));
    authority.sign("broker", &scratch.host);
    await_ready(broker);
    await_health(broker, &["\"ok\""]);
}

#[test]
fn an_expired_certificate_does_not_replace_a_valid_one() {
    let world = World::with(|authority, host| authority.sign("broker", host), &[]);
    world.authority.sign_until("broker", &world.scratch.host, 2020);
    await_health(&world.broker, &["warning", "was not reloaded", "expired at"]);
    assert!(world.run(&["--tls-ca", &world.authority.file]).status.success());
    await_ready(&world.broker);
}

#[test]
fn a_node_whose_certificate_its_peers_reject_is_not_ready() {
    let nodes = [(); 3].map(|()| Scratch::new());
    let secret = bootstrap::secret(&nodes[0], LOCKGATE);
    let [trusted, other] = ["trusted", "other"].map(|name| Authority::new(nodes[0].path(), name));
    let peers = nodes.each_ref().map(peer_address).join(",");
    let starting = Vec::from_iter(nodes.iter().zip(1..).map(|(node, id)| {
        let Signed { cert, key } = trusted.sign(&id.to_string(), &node.host);
        let tls = format!("[peer.tls]\ncert_file = {cert:?}\nkey_file = {key:?}\nca_file = {:?}\n", trusted.file);
        fs::write(node.file("tls.toml"), tls).unwrap();
        let flags = format!("--config tls.toml --node-id {id} --peer-listen {} --join {peers}", peer_address(node));
        server(node, &secret, &flags, &[])
    }));
    let mut brokers = Vec::from_iter(starting.into_iter().map(bootstrap::ready));
    let third = &mut brokers[2];
    other.sign("3", &nodes[2].host);
    wait_until("it keeps its certificate", || third.get("/v1/system/ready").1.contains("is not signed by a CA"));
    third.kill();
    trusted.sign_for_servers("3", &nodes[2].host);
    *third = bootstrap::ready(third.begin_again(&nodes[2]));
    await_unready(third, "lacks the extended key usage clientAuth");
    await_unready(third, "most nodes reject");
    trusted.sign("3", &nodes[2].host);
    await_ready(third);
}
