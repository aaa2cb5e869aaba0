//! Rotating the cluster secret, and recovering an administrator.

use std::fs;

use super::cluster::{Recipe, procedure};
use crate::support::{hooks, wait_until};

#[test]
fn the_cluster_secret_is_rotated_without_the_admin_key() {
    let mut recipe = Recipe::start();
    let [start, finish] = procedure("Rotating the cluster secret");
    let old = fs::read_to_string(recipe.workstation.file("secret")).unwrap();
    recipe.run(&start);
    recipe.roll_out("both", "secret");
    recipe.run(&finish);
    recipe.roll_out("secret", "secret");
    assert!(!fs::read_to_string(recipe.nodes[0].file("secret")).unwrap().contains(old.trim()));
    recipe.check_intact();
}

#[test]
fn root_on_a_broker_recovers_the_administrator() {
    // The restart takes the catalog's leadership from this node, so it has to send the key to another.
    const NODE: usize = 1;
    let mut recipe = Recipe::start();
    let [request, reset] = procedure("A lost administrator login");
    let data = format!("{}/", recipe.nodes[NODE].file("data").display());
    recipe.run("rm ops-password");
    recipe.run(&request.replace("/var/lib/lockgate/", &data).replace("systemctl restart lockgate", ""));
    recipe.restart(NODE);
    wait_until("the key is audited", || recipe.brokers[NODE].log().contains("audit: create API key recovery-"));
    fs::copy(recipe.nodes[NODE].file("data/recovery-key"), recipe.workstation.file("recovery-key")).unwrap();
    recipe.run(&reset);
    hooks::barrier(&recipe.brokers);

    // The broker still has the file with the revoked key.
    recipe.restart(NODE);
    recipe.check_online();
    recipe.check_intact();
    let keys = recipe.run("lockgate key list");
    assert!(!keys.contains("recovery") && !keys.contains("admin"), "{keys}");
}
