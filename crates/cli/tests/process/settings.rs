//! Settings that change while the broker runs.

use serde_json::Value;

use crate::support::raw::Raw;
use crate::support::{Broker, Scratch, shown, wait_until};

fn setting(scratch: &Scratch, broker: &Broker, name: &str) -> (String, String) {
    let found: Value = serde_json::from_str(&scratch.run(broker, &["settings", "get", name, "--json"])).unwrap();
    (found["value"].as_str().unwrap().to_owned(), found["from"].as_str().unwrap().to_owned())
}

#[test]
fn a_setting_that_is_changed_holds_at_once_survives_a_restart_and_can_be_taken_back() {
    let scratch = Scratch::new();
    let mut broker = scratch.broker_with(&[("LOCKGATE_SESSIONS_HELLO_TIMEOUT", "200s")]);
    let name = "sessions.hello_timeout";
    let own = ("200s".to_owned(), "LOCKGATE_SESSIONS_HELLO_TIMEOUT".to_owned());
    assert_eq!(setting(&scratch, &broker, name), own);
    assert_eq!(setting(&scratch, &broker, "scrub.every"), ("7d".into(), "default".into()));

    scratch.run(&broker, &["settings", "set", "sessions.hello_timeout=200ms", "log.level=debug"]);
    let changed = ("200ms".to_owned(), "catalog".to_owned());
    for start in 0..2 {
        assert_eq!(setting(&scratch, &broker, name), changed);
        assert!(Raw::connect(&broker.client).receive().is_none());
        let mut unfinished = Raw::connect(&broker.client);
        unfinished.send(&[0]);
        let error = unfinished.closed_with();
        assert!(error.message.contains("no Hello within 200 ms"), "start {start}: {error}");
        if start == 0 {
            broker.kill();
            broker = broker.start_again(&scratch);
        }
    }
    scratch.run(&broker, &["settings", "set", "sessions.hello_timeout="]);
    assert_eq!(setting(&scratch, &broker, name), own);
}

#[test]
fn the_log_level_changes_with_the_setting() {
    let scratch = Scratch::new();
    let broker = scratch.broker_with(&[("LOCKGATE_LOG_LEVEL", "error")]);
    assert_eq!(broker.log(), "");
    scratch.run(&broker, &["settings", "set", "log.level=info"]);
    scratch.run(&broker, &["settings", "set", "scrub.every=1d"]);
    wait_until("lines of that level are logged", || broker.log().contains("scrub.every = \"1d\""));
}

#[test]
fn a_change_of_an_older_version_or_to_what_is_not_allowed_changes_nothing() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    scratch.run(&broker, &["settings", "set", "scrub.every=1d", "--if-version", "0"]);
    for (arguments, words) in [
        (&["scrub.every=2d", "--if-version", "0"][..], "read them again"),
        (&["scrub.every=1ms", "log.level=loud"], "scrub.every = \"1ms\" is not allowed: a duration from 1s to 365d"),
        (
            &["scrub.every=1ms", "log.level=loud"],
            "log.level = \"loud\" is not allowed: one of error, warn, info, debug",
        ),
        (&["scrub.every=2d", "listen=127.0.0.1:1"], "\"listen\" is not a runtime setting"),
    ] {
        let output = scratch.lockgate(&broker, &["settings", "set"]).args(arguments).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{}", shown(&output));
        assert!(String::from_utf8_lossy(&output.stderr).contains(words), "{}", shown(&output));
    }
    assert_eq!(setting(&scratch, &broker, "scrub.every").0, "1d");
}
