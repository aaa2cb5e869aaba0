//! Regaining administrator access to a standalone broker.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use crate::support::{Broker, Scratch, wait_until};

/// Restarts the broker with a request for a recovery key, and returns the key's name once it is valid.
fn recover(scratch: &Scratch, broker: &mut Broker) -> String {
    broker.kill();
    fs::write(scratch.file("data/recover-admin"), "").unwrap();
    *broker = broker.start_again(scratch);
    let key = fs::read_to_string(scratch.file("data/recovery-key")).unwrap();
    let name = key.split('_').nth(1).unwrap().to_owned();
    wait_until("the key is audited", || broker.log().contains(&format!("audit: create API key {name} ")));
    assert!(!broker.log().contains(key.trim()));
    name
}

#[test]
fn a_recovery_key_is_created_once_per_request() {
    let scratch = Scratch::new();
    let mut broker = scratch.broker();
    let run = |broker: &Broker, key_file: &str, line: &str| {
        scratch.run(broker, &Vec::from_iter(line.split(' ').chain(["--api-key-file", key_file])))
    };
    fs::write(scratch.file("input"), "kept\n").unwrap();
    run(&broker, "data/admin-key", "topic create t");
    run(&broker, "data/admin-key", "produce t --file input");
    let lost = run(&broker, "data/admin-key", "key create lost --grant manage:cluster:*");
    fs::write(scratch.file("lost-key"), lost).unwrap();
    run(&broker, "lost-key", "key delete admin");

    let first = recover(&scratch, &mut broker);
    let second = recover(&scratch, &mut broker);
    assert_eq!(fs::metadata(scratch.file("data/recovery-key")).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(run(&broker, "data/recovery-key", "consume t"), "kept\n");
    let own = run(&broker, "data/recovery-key", "key create ops --grant manage:cluster:*");
    fs::write(scratch.file("ops-key"), own).unwrap();
    for name in [first, second] {
        run(&broker, "ops-key", &format!("key delete {name}"));
    }

    broker.kill();
    broker = broker.start_again(&scratch);
    let keys = run(&broker, "ops-key", "key list");
    assert!(!keys.contains("recovery") && !scratch.file("data/recover-admin").exists(), "{keys}");
    assert_eq!(broker.log().matches("audit: request API key").count(), 2);
}
