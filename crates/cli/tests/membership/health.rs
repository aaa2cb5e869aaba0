//! `cluster status` and the HTTP API show the same health.

use serde_json::Value;

use crate::support::members::{Members, node};
use crate::support::wait_until;

fn get(members: &Members, id: u32, path: &str) -> Value {
    serde_json::from_str(&members.broker(id).get(path).1).unwrap()
}

/// Waits until both report this state, with a problem that has this text.
fn wait_for_health(members: &Members, id: u32, (verdict, severity): (&str, &str), text: &str) -> Value {
    wait_until(text, || {
        let health = get(members, id, "/v1/system/health");
        health["health"] == verdict && health["status"] == severity && health["problems"].to_string().contains(text)
    });
    members.until(text, |status| status["health"] == verdict && status["problems"].to_string().contains(text))
}

#[test]
fn health_follows_an_outage_and_unknown_states_are_shown_as_unknown() {
    let mut members = Members::of(3);
    members.run("topic create t --replicas 3");
    wait_for_health(&members, 1, ("healthy", "ok"), "[]");
    members.kill(3);
    wait_for_health(&members, 1, ("degraded", "warning"), "node 3 is dead");
    members.kill(2);
    wait_for_health(&members, 1, ("unavailable", "critical"), "majority of its voters");
    let status = members.until("node 2 is unknown", |status| node(status, 2)["state"] == "unknown");
    assert_eq!([1, 3].map(|id| node(&status, id)["state"].clone()), ["live", "dead"]);
    assert_eq!(get(&members, 1, "/v1/nodes/2")["state"], "unknown");
    members.restart(2);
    members.restart(3);
    wait_for_health(&members, 1, ("healthy", "ok"), "[]");
}

#[test]
fn a_notice_has_one_name_and_leaves_the_cluster_healthy() {
    let members = Members::of(3);
    members.run("cluster moves pause");
    let status = wait_for_health(&members, 1, ("healthy", "warning"), "moves are paused");
    let health = get(&members, 1, "/v1/system/health");
    let paused = |report: &Value| {
        let problems = report["problems"].as_array().unwrap();
        problems.iter().find(|one| one["message"].to_string().contains("moves are paused")).unwrap().clone()
    };
    assert_eq!(paused(&status)["severity"], "notice");
    assert_eq!(paused(&health)["level"], "notice");
    assert_eq!(paused(&health)["severity"], "warning", "the released value stays");
}
