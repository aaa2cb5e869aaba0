//! `lockgate demo private` and `lockgate bench forward`, run in an empty directory.

use std::fs;

use serde_json::{Value, json};

use crate::support::{Scratch, shown};

/// Runs a command that starts its own cluster, checks that it leaves no files behind and returns its JSON report.
fn report(command_line: &str) -> Value {
    let scratch = Scratch::new();
    let mut command = scratch.command(&command_line.split(' ').collect::<Vec<_>>());
    let output = command.arg("--json").env("TMPDIR", scratch.path()).output().unwrap();
    assert!(output.status.success(), "{}", shown(&output));
    assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 0, "files left behind");
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
fn the_private_demo_kills_the_owner_restarts_the_gateway_and_loses_nothing() {
    let report = report("demo private --rate 200");
    for count in ["lost", "duplicated", "reader_skipped", "reader_repeated"] {
        assert_eq!(report[count], 0, "{report}");
    }
    assert!(report["acknowledged"].as_u64().unwrap() >= 400, "{report}");
    assert!(report["forwarded_requests"].as_u64().unwrap() > 0, "{report}");
    assert_eq!(report["client_addresses"], json!([report["public_address"]]), "{report}");

    let [kill, restart] = &report["events"].as_array().unwrap()[..] else { panic!("{report}") };
    assert!(kill["event"] == "owner_killed" && (kill["broker"] == 2 || kill["broker"] == 3), "{report}");
    assert!(restart["event"] == "gateway_restarted" && restart["broker"] == 1, "{report}");
}

#[test]
fn the_forwarding_benchmark_reports_every_figure_and_sessions_share_the_sockets_between_brokers() {
    let report = report("bench forward --seconds 1 --rounds 1 --sessions 100");
    for comparison in ["publish", "consume", "publish_with_stalled_subscriber", "consume_with_stalled_subscriber"] {
        assert!(report[comparison]["ratio"].as_f64().unwrap() > 0.0, "{comparison}: {report}");
    }
    let idle = &report["idle_sessions"];
    assert_eq!(idle["sessions"], 100, "{report}");
    assert!(idle["forwarding_bytes_per_session"].is_number() && idle["connection_bytes_per_session"].is_number());
    assert!(idle["peer_sockets_before"].as_u64().unwrap() > 0, "{report}");
    assert_eq!(idle["peer_sockets_after"], idle["peer_sockets_before"], "{report}");
}
