//! A partition without a leader does not fail a listing, and its figures are not shown as zero.

use serde_json::{Value, json};

use crate::support::members::Members;

#[test]
fn listings_leave_out_only_the_unavailable_partitions() {
    let mut members = Members::of(3);
    members.run("topic create jobs --kind queue --partitions 3 --replicas 1");
    members.run("topic create sessions --kind cache --partitions 3 --replicas 1");
    members.settle();
    members.barrier();
    let lost = |topic: &str| -> Vec<usize> {
        let replicas = members.replicas(topic);
        (0..replicas.len()).filter(|partition| replicas[*partition].contains(&3)).collect()
    };
    let lost_jobs = lost("jobs");
    let lost_sessions = lost("sessions");
    assert!([&lost_jobs, &lost_sessions].iter().all(|lost| (1..3).contains(&lost.len())), "placement is uneven");
    for partition in 0..3 {
        members.produce(&format!("jobs --partition {partition}"), "job\n");
    }
    members.run("cursor set jobs audit --to earliest");
    members.kill(3);
    members.until("the catalog has noticed", |status| status["problems"].to_string().contains("node 3 is dead"));

    let incomplete = |line: &str| -> Value {
        let output = members.output(&format!("{line} --json"));
        assert_eq!(output.status.code(), Some(1), "{line}");
        serde_json::from_slice(&output.stdout).unwrap()
    };
    let left = 3 - lost_jobs.len();
    let queue = incomplete("queue stats jobs");
    assert_eq!(queue["groups"][0]["ready"], json!(left));
    assert_eq!(queue["groups"][0]["unavailable_partitions"], json!(lost_jobs));
    assert_eq!(incomplete("cursor list jobs").as_array().unwrap().len(), left);
    members.fails("cache stats sessions", 1, "unknown");

    let (status, body) =
        members.broker(1).get("/v1/tenants/default/namespaces/default/topics/sessions/cache?partial=true");
    assert_eq!(status, 200, "{body}");
    assert_eq!(serde_json::from_str::<Value>(&body).unwrap()["unavailable_partitions"], json!(lost_sessions));
}
