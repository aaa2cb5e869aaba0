//! Changing the CA.

use super::cluster::{Recipe, procedure};
use crate::support::{shown, wait_until};

/// Changes a broker's files, and waits until it has reloaded this many of its two certificates.
fn reload(recipe: &Recipe, node: usize, count: usize, names: &[&str]) {
    let reloads = || recipe.brokers[node].log().matches("reloaded the certificate").count();
    let before = reloads();
    recipe.install_own(node, names);
    wait_until("the broker reloads its files", || reloads() >= before + count);
}

/// Gives the brokers the workstation's `ca.pem`, which only their peer certificates use.
fn install_authorities(recipe: &Recipe) {
    recipe.run("for n in 1 2 3; do cp ca.pem broker-$n; done");
    (0..recipe.nodes.len()).for_each(|node| reload(recipe, node, 1, &["ca.pem"]));
}

fn install_certificate(recipe: &Recipe, node: usize) {
    reload(recipe, node, 2, &["node.pem", "node.key"]);
}

#[test]
fn a_ca_change_keeps_new_clients_online() {
    let mut recipe = Recipe::start();
    let [create, switch, finish] = procedure("Changing the CA");
    let [renew] = procedure("Renewing certificates");
    recipe.run(&create);
    install_authorities(&recipe);
    recipe.reload_haproxy();
    recipe.check_online();

    recipe.run(&switch);
    recipe.run(&renew);
    for node in 0..recipe.nodes.len() {
        install_certificate(&recipe, node);
        recipe.check_online();
    }

    recipe.run(&finish);
    install_authorities(&recipe);
    recipe.reload_haproxy();
    for broker in &recipe.brokers {
        assert_eq!(broker.metric("lockgate_handshakes_failed_total{reason=\"certificate\"}"), 0.0);
    }
    // Only new links between nodes use the new certificates.
    recipe.restart(2);
    recipe.check_online();
    recipe.check_intact();
    let refusal = shown(&recipe.output("lockgate topic list --tls-ca old-ca.pem"));
    assert!(refusal.contains("not signed by a trusted CA"), "{refusal}");
}

#[test]
fn the_status_reports_a_load_balancer_that_lacks_the_new_ca() {
    let recipe = Recipe::start();
    let [create, switch, _] = procedure("Changing the CA");
    let [renew] = procedure("Renewing certificates");
    recipe.run(&create);
    install_authorities(&recipe);
    recipe.run(&switch);
    recipe.run(&renew);
    install_certificate(&recipe, 1);
    // Every client trusts both CAs, so only HAProxy's checks reject the certificate.
    let status = recipe.wait_for_status("the rejections are reported", |status| {
        status["problems"].to_string().contains("clients reject the reloaded certificate")
    });
    assert_eq!(status["health"], "degraded");
}
