//! A partition without a leader does not fail a listing, and its figures are not shown as zero.

use serde_json::{Value, json};

use crate::support::members::{Members, node};
use crate::support::wait_until;

const TOPICS: &str = "/v1/tenants/default/namespaces/default/topics";

fn kill_third(members: &mut Members) {
    members.settle();
    members.barrier();
    members.kill(3);
    members.until("the catalog has noticed", |status| status["problems"].to_string().contains("node 3 is dead"));
}

/// The partitions that only node 3 has.
fn on_third(members: &Members, topic: &str) -> Vec<usize> {
    let replicas = members.replicas(topic);
    (0..replicas.len()).filter(|partition| replicas[*partition] == [3]).collect()
}

#[track_caller]
fn get(members: &Members, path: &str) -> Value {
    let (status, body) = members.broker(1).get(path);
    assert_eq!(status, 200, "{path}: {body}");
    serde_json::from_str(&body).unwrap()
}

/// The lines that a command prints before it fails for an unavailable partition.
#[track_caller]
fn partial_lines(members: &Members, line: &str) -> usize {
    let output = members.output(line);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && error.contains("leaves out unavailable partition"), "{line}: {error}");
    String::from_utf8_lossy(&output.stdout).lines().count()
}

#[test]
fn listings_leave_out_only_the_unavailable_partitions() {
    let mut members = Members::of(3);
    members.run("topic create jobs --kind queue --partitions 3 --replicas 1");
    members.run("topic create sessions --kind cache --partitions 3 --replicas 1");
    members.settle();
    members.barrier();
    let lost_jobs = on_third(&members, "jobs");
    let lost_sessions = on_third(&members, "sessions");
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

#[test]
fn messages_and_cursors_of_the_available_partitions_are_listed() {
    let mut members = Members::of(3);
    members.run("topic create jobs --kind queue --partitions 3 --replicas 1");
    members.settle();
    let lost = on_third(&members, "jobs");
    for partition in 0..3 {
        members.produce(&format!("jobs --partition {partition}"), "job\n");
    }
    members.run("cursor set jobs audit --to earliest");
    kill_third(&mut members);

    let left = 3 - lost.len();
    assert_eq!(partial_lines(&members, "queue peek jobs"), left);
    // With its header.
    assert_eq!(partial_lines(&members, "cursor get jobs audit"), left + 1);
    let messages = get(&members, &format!("{TOPICS}/jobs/groups/default/messages?partial=true"));
    assert_eq!(messages["items"].as_array().unwrap().len(), left);
    assert_eq!(messages["unavailable_partitions"], json!({ "default/default/jobs": lost }));
    let cursors = get(&members, &format!("{TOPICS}/jobs/cursors?partial=true"));
    assert_eq!(cursors["items"].as_array().unwrap().len(), left);
    assert_eq!(cursors["unavailable_partitions"], json!(lost));
}

#[test]
fn a_chosen_dead_letter_needs_only_its_own_partition() {
    let mut members = Members::of(3);
    members.run("topic create dead --kind queue --partitions 3 --replicas 1");
    members.run("topic create jobs --kind queue --replicas 3 --set dead_letter=dead");
    members.settle();
    members.produce("jobs", "job\n");
    members.run("queue take jobs --max 1 --settle fail");
    wait_until("the letter has arrived", || !members.run("queue peek dead").is_empty());
    let partition = members.json("queue peek dead")["partition"].as_u64().unwrap();
    let replicas = members.replicas("dead");
    // The commands connect to node 1.
    let other = replicas.concat().into_iter().find(|node| *node != 1 && replicas[partition as usize] != [*node]);
    members.barrier();
    members.kill(other.expect("placement is uneven"));

    members.run(&format!("queue redrive dead --partition {partition} --offset 0"));
    assert_eq!(members.run("queue peek jobs"), "job\n");
}

#[test]
fn an_unavailable_queue_behind_the_exchange_hides_no_other_dead_letter() {
    let mut members = Members::of(3);
    members.run("amqp create-exchange graves --type fanout");
    for (queue, node) in [("kept", 1), ("lost", 3)] {
        members.run(&format!("topic create {queue} --kind queue --replicas 1"));
        members.run(&format!("cluster assign {queue} 0 --nodes {node}"));
        members.run(&format!("amqp bind graves {queue}"));
        wait_until("the queue has moved", || members.replicas(queue) == [[node]]);
    }
    members.run("topic create jobs --kind queue --replicas 3 --set dead_letter_exchange=graves");
    members.produce("jobs", "job\n");
    members.run("queue take jobs --max 1 --settle fail");
    wait_until("the letter has arrived", || !members.run("queue peek kept").is_empty());
    kill_third(&mut members);

    let letters = get(&members, &format!("{TOPICS}/jobs/dead-letters?partial=true"));
    assert_eq!(letters["items"][0]["topic"], "default/default/kept");
    assert_eq!(letters["unavailable_partitions"], json!({ "default/default/lost": [0] }));
}

#[test]
fn keys_of_the_available_partitions_are_listed() {
    let mut members = Members::of(3);
    members.run("topic create sessions --kind cache --partitions 3 --replicas 1");
    members.settle();
    let lost = on_third(&members, "sessions");
    for key in 0..20 {
        members.run(&format!("cache put sessions key-{key} value"));
    }
    let stats = members.json("cache stats sessions");
    let kept = (0..3).filter(|partition| !lost.contains(partition));
    let left: u64 = kept.map(|partition| stats["partitions"][partition]["keys"].as_u64().unwrap()).sum();
    kill_third(&mut members);

    assert_eq!(partial_lines(&members, "cache keys sessions") as u64, left);
    let mut keys = 0;
    let mut is_marked = false;
    let mut next = Some("0".to_owned());
    while let Some(cursor) = next {
        let page = get(&members, &format!("{TOPICS}/sessions/cache/keys?partial=true&cursor={cursor}"));
        keys += page["items"].as_array().unwrap().len() as u64;
        is_marked |= page["unavailable_partitions"] == json!(lost);
        next = page["next"].as_str().map(str::to_owned);
    }
    assert_eq!((keys, is_marked), (left, true));
}

#[test]
fn a_partial_listing_succeeds_without_any_partition() {
    let mut members = Members::of(3);
    members.run("topic create jobs --kind queue --replicas 3");
    members.run("topic create sessions --kind cache --replicas 3");
    // The coordinators exist from their first use.
    members.run("topic create orders");
    members.run("group reset audit --topic orders --to earliest");
    members.settle();
    members.barrier();
    members.kill(2);
    members.kill(3);
    let partition = || get(&members, &format!("{TOPICS}/sessions/partitions"))["items"][0].clone();
    let has_no_leader = |topic| get(&members, &format!("{TOPICS}/{topic}"))["partitions"][0]["leader"].is_null();
    wait_until("the leaders have stepped down", || has_no_leader("jobs") && has_no_leader("sessions"));
    assert_eq!(partition().get("known_size_bytes"), Some(&Value::Null));

    let listings = [
        (format!("{TOPICS}/sessions/cache"), json!([0])),
        (format!("{TOPICS}/sessions/cache/keys"), json!([0])),
        (format!("{TOPICS}/jobs/cursors"), json!([0])),
        (format!("{TOPICS}/jobs/groups/default/messages"), json!({ "default/default/jobs": [0] })),
    ];
    // Each waits for several seconds.
    std::thread::scope(|scope| {
        for (path, unavailable) in &listings {
            let members = &members;
            scope.spawn(move || {
                assert_eq!(get(members, &format!("{path}?partial=true"))["unavailable_partitions"], *unavailable);
            });
        }
        let groups = get(&members, "/v1/groups?partial=true");
        assert_ne!(groups["unavailable_coordinators"], json!([]));
    });
}

#[test]
fn only_a_node_that_the_cluster_has_declared_dead_is_not_running() {
    let mut members = Members::of(3);
    members.run("topic create alone --kind queue --partitions 3 --replicas 1");
    members.run("topic create replicated --kind queue --replicas 3");
    kill_third(&mut members);
    let column = |members: &Members, path, name: &str| -> Value {
        get(members, path).as_array().unwrap().iter().map(|row| row.get(name).unwrap().clone()).collect()
    };
    wait_until("node 3 is down", || column(&members, "/api/nodes", "running") == json!([true, true, false]));
    wait_until("its queue is down", || column(&members, "/api/queues", "state") == json!(["down", "running"]));

    // Node 1 cannot tell this from its own isolation.
    members.kill(2);
    wait_until("node 2 is unknown", || column(&members, "/api/nodes", "running") == json!([true, null, false]));
    assert_eq!(get(&members, "/api/overview")["object_totals"].get("connections"), None);
    let moves = members.output("cluster moves");
    assert!(String::from_utf8_lossy(&moves.stderr).contains("may be stale"), "{moves:?}");
    wait_until("the other queue is too", || column(&members, "/api/queues", "state") == json!(["down", "unknown"]));
}

#[test]
fn unavailable_queues_affect_only_their_own_rows() {
    let mut members = Members::of(3);
    members.settle();
    // More queues are lost than are asked at once, and the healthy ones come last.
    for number in 0..40 {
        members.run(&format!("topic create a-{number} --kind queue --partitions 3 --replicas 1"));
    }
    for number in 0..3 {
        members.run(&format!("topic create z-{number} --kind queue --replicas 3"));
    }
    kill_third(&mut members);

    wait_until("the healthy queues have counts", || {
        let listed = get(&members, "/v1/amqp/queues");
        listed["items"].as_array().unwrap()[40..].iter().all(|queue| queue["counts"]["ready"] == 0)
    });
    assert_eq!(members.broker(1).get("/api/consumers").0, 503);
    assert_eq!(get(&members, "/api/consumers?partial=true"), json!([]));
}

#[test]
fn connections_are_listed_on_request_while_a_node_is_silent() {
    let mut members = Members::of(3);
    members.settle();
    members.barrier();
    // Without a majority, nothing declares them dead.
    members.kill(2);
    members.kill(3);
    for path in ["/api/connections", "/api/channels"] {
        assert_eq!(members.broker(1).get(path).0, 503);
        assert_eq!(get(&members, &format!("{path}?partial=true")), json!([]));
    }
}

#[test]
fn what_an_unreachable_node_may_lead_is_unknown() {
    let mut members = Members::of(3);
    members.run("topic create orders --partitions 3 --replicas 1");
    let lost = on_third(&members, "orders");
    kill_third(&mut members);

    assert_eq!(node(&members.json("node list"), 3)["unknown_leaders"], json!(lost.len()));
    let text = members.run("node list");
    let column = text.find("LEADS").unwrap();
    assert!(text.lines().nth(3).unwrap()[column..].starts_with("unknown"), "{text}");
}

#[test]
fn an_incomplete_list_does_not_claim_that_there_are_no_transactions() {
    let mut members = Members::of(3);
    members.run("topic create orders --partitions 3 --replicas 1");
    // The coordinators exist from their first use.
    members.run("group reset audit --topic orders --to earliest");
    kill_third(&mut members);
    members.fails("transaction list", 1, "found no unfinished transactions in the partitions that responded");
}
