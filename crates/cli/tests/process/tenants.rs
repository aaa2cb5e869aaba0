//! Tenants, roles and client certificates through the command line.

use std::fs;

use serde_json::{Value, json};

use crate::support::certificates::Authority;
use crate::support::members::Members;
use crate::support::{Scratch, shown, wait_until};

#[test]
fn a_tenant_administrator_runs_the_tenant_through_every_node_of_a_cluster() {
    let members = Members::of(3);
    members.settle();
    members.run("tenant create acme --description shops");
    members.run("tenant create acme --if-not-exists");
    members.fails("tenant create acme", 1, "already exists");
    members.run("topic create secret");
    let admin = members.run("key create acme/admin --grant manage:tenant:acme");
    let through = |node: u32, key: &str, line: &str| {
        format!("{line} --server {} --api-key {}", members.broker(node).client, key.trim())
    };

    members.run(&through(1, &admin, "namespace create acme/shop"));
    members.run(&through(2, &admin, "topic create acme/shop/orders --partitions 3"));
    members.run(&through(3, &admin, "role create acme/writers --grant publish:topic:acme/shop/*"));
    let writer = members.run(&through(1, &admin, "key create acme/shop --grant assume:role:acme/writers"));
    fs::write(members.clients.file("order"), "one\n").unwrap();
    let produce = through(2, &writer, "produce acme/shop/orders --file order");
    members.run(&produce);
    assert_eq!(members.run(&through(3, &admin, "consume acme/shop/orders")), "one\n");
    assert_eq!(
        members.json(&through(3, &writer, "whoami")),
        json!({
            "principal": "API key acme/shop",
            "tenant": "acme",
            "grants": ["assume:role:acme/writers", "publish:topic:acme/shop/*"],
        })
    );
    assert_eq!(members.json(&through(2, &admin, "namespace list")), json!([{ "name": "acme/shop", "topics": 1 }]));

    for line in ["consume secret", "tenant delete acme", "cluster status", "key create wide", "certificate list"] {
        members.fails(&format!("{} --json", through(2, &admin, line)), 1, "forbidden");
    }
    members.fails(&through(1, &admin, "namespace delete acme/shop"), 1, "still has topics");
    members.fails(&through(1, &admin, "namespace create shop"), 2, "TENANT/NAME");
    members.run(&through(1, &admin, "role revoke acme/writers publish:topic:acme/*/*"));
    wait_until("the revocation reaches the other nodes", || !members.output(&produce).status.success());
}

#[test]
fn a_client_certificate_authenticates_over_tls_and_quic() {
    let scratch = Scratch::new();
    let authority = Authority::new(scratch.path(), "authority");
    let (own, shop) = (authority.sign("broker", &scratch.host), authority.sign("shop", "shop.example"));
    let broker = scratch.broker_with(&[
        ("LOCKGATE_TLS_CERT_FILE", &own.cert),
        ("LOCKGATE_TLS_KEY_FILE", &own.key),
        ("LOCKGATE_TLS_CLIENT_CA_FILE", &authority.file),
        ("LOCKGATE_TLS_QUIC", "on"),
    ]);
    let run = |line: &str| {
        let tls = ["--json", "--tls-ca", &authority.file, "--tls-cert", &shop.cert, "--tls-key", &shop.key];
        scratch.lockgate(&broker, &line.split(' ').chain(tls).collect::<Vec<_>>()).output().unwrap()
    };
    let done = |line: &str| -> Value {
        let output = run(line);
        assert!(output.status.success(), "{line}: {}", shown(&output));
        serde_json::from_slice(&output.stdout).unwrap()
    };
    let as_admin = |line: &str| done(&format!("{line} --api-key-file data/admin-key"));
    let is_rejected = |line: &str| shown(&run(line)).contains("unauthenticated");

    as_admin("key create shop --grant manage:topic:*");
    assert!(is_rejected("whoami"));
    as_admin("certificate map dns:shop.example --to-key shop");
    assert_eq!(
        as_admin("certificate list"),
        json!([{ "name": "dns:shop.example", "kind": "api_key", "principal": "shop" }])
    );
    for line in ["whoami", "whoami --quic"] {
        assert_eq!(done(line)["principal"], "API key shop");
    }
    done("topic create orders");
    as_admin("certificate unmap dns:shop.example");
    assert!(is_rejected("whoami") && is_rejected("whoami --quic"));
}
