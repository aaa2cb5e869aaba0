//! `lockgate group`, and permissions.

use lockgate_wire::group::{GROUPS_TOPIC, coordinator_of};
use lockgate_wire::{ErrorKind, proto};
use serde_json::json;

use super::{Fixture, all, array, assert_contains};
use crate::support::raw::Raw;

#[test]
fn list_and_describe_show_members_offsets_and_lag() {
    let fixture = Fixture::new(2);
    assert_eq!(fixture.run("group list"), "there are no consumer groups\n");
    assert_eq!(fixture.error("group describe g", 1).0, "group_not_found");
    fixture.produce("t --partition 0", 0..5);
    // Enough groups to involve several coordinators.
    for group in ["f", "e", "d", "c", "b", "a"] {
        fixture.run(&format!("group reset {group} --topic t --to last:2"));
    }
    let _member = fixture.member("member", "--member m1");
    let group = fixture.wait_for_commits();
    let progress = json!({
        "topic": "default/default/t", "partition": 0, "owner": "m1", "offset": 5, "high_watermark": 5, "lag": 0,
    });
    assert_eq!(group["partitions"][0], progress);
    assert_contains(&fixture.run("group describe g"), "m1      t       t:0,1");

    let idle = fixture.run("group describe a");
    assert_contains(&idle, "0 members, lag 2, 2 unowned partitions");
    assert_contains(&idle, "t      0          3       5    2    (unowned)");
    let list = fixture.run("group list");
    let names: Vec<&str> = list.lines().skip(1).map(|line| &line[..1]).collect();
    assert_eq!(names, ["a", "b", "c", "d", "e", "f", "g"]);
    assert_contains(&list, "g      stable  1");
    assert!(!fixture.run("topic list").contains("__groups"));
}

#[test]
fn prune_deletes_the_empty_groups_that_are_old_and_match() {
    let fixture = Fixture::new(2);
    fixture.produce("t", 0..5);
    for group in ["job-1", "job-2", "billing"] {
        fixture.run(&format!("group reset {group} --topic t --to earliest"));
    }
    let _member = fixture.member("member", "");
    fixture.wait_for_commits();
    let pruned = |options: &str| fixture.json(&format!("group prune {options}"))["groups"].clone();
    let jobs = json!(["default/default/job-1", "default/default/job-2"]);
    assert_eq!(pruned("--idle-for 1h --match job-*"), json!([]));
    assert_eq!(pruned("--match job-* --dry-run"), jobs);
    assert_eq!(pruned("--match job-*"), jobs);
    assert_eq!(pruned("--idle-for 1ms"), json!(["default/default/billing"]));
    assert_eq!(fixture.json("group list").as_array().unwrap().len(), 1, "the group with a member stays");
}

#[test]
fn reset_and_delete_are_rejected_while_the_group_has_members() {
    let fixture = Fixture::new(2);
    fixture.produce("t", 0..20);
    let member = fixture.member("member", "");
    fixture.wait_for_commits();
    for line in ["group reset g --to earliest", "group delete g", "group delete g --if-exists"] {
        assert_eq!(fixture.error(line, 1).0, "group_not_empty");
    }
    member.stop();
    assert_eq!(fixture.json("group describe g")["lag"], 0);

    fixture.run("group reset g --to earliest");
    assert_eq!(fixture.consume("t --group g"), all(0..20));
    assert_eq!(fixture.json("group delete g")["deleted"], true);
    assert_eq!(fixture.json("group delete g --if-exists")["deleted"], false);
    for line in ["group delete g", "group describe g", "group reset g --to latest"] {
        assert_eq!(fixture.error(line, 1).0, "group_not_found");
    }
    assert_eq!(fixture.consume("t --group g"), all(0..20));
}

#[test]
fn reset_takes_every_position_and_changes_only_the_selected_partitions() {
    let fixture = Fixture::new(1);
    fixture.run("topic create u --partitions 2");
    fixture.produce("t", 0..10);
    fixture.produce("u --partition 1", 0..10);
    fixture.run("cursor set t old --to offset:4");
    fixture.run("group reset g --topic t --topic u --to last:1");
    for (position, first) in
        [("earliest", 0), ("offset:7", 7), ("last:2", 8), ("cursor:old", 4), ("-1h", 0), ("time:2999-01-01", 10)]
    {
        fixture.run(&format!("group reset g --topic t --to {position}"));
        assert_eq!(fixture.consume("t --group g"), all(first..10), "{position}");
    }
    assert_eq!(fixture.json("group reset g --to earliest --dry-run")["partitions"][2]["offset"], 0);
    for (line, code, expected) in [
        ("--to offset:1", 2, "3 are selected"),
        ("--topic t --to offset:11", 1, "from 0 up to 10"),
        ("--topic u --partition 2 --to latest", 2, "partitions 0 to 1"),
        ("--to cursor:typo", 2, "not set"),
        ("--topic missing --to latest", 1, "missing"),
    ] {
        assert_contains(&fixture.error(&format!("group reset g {line}"), code).1, expected);
    }
    assert_eq!(fixture.consume("u --group g"), all(9..10));
    fixture.run("group reset g --topic u --partition 1 --to offset:6");
    assert_eq!(fixture.json("group describe g")["lag"], 4);
}

#[test]
fn a_principal_without_subscribe_on_a_topic_cannot_use_or_see_the_group_that_reads_it() {
    let fixture = Fixture::new(1);
    fixture.run("topic create own");
    fixture.produce("t", 0..10);
    fixture.consume("t --group g --max 4");
    let key = fixture.run("key create outsider --grant subscribe:topic:own --grant publish:topic:own --quiet");
    let outsider = |line: &str| format!("{line} --api-key {}", key.trim());
    for line in [
        "consume t --group g",
        "consume t --group new",
        "group describe g",
        "group reset g --to latest",
        "group reset g --topic t --to latest",
        "group delete g",
        "consume own --group g",
        "group reset g --topic own --to earliest",
    ] {
        assert_eq!(fixture.error(&outsider(line), 1).0, "forbidden", "{line}");
    }
    fixture.run(&outsider("consume own --group mine"));
    let visible = fixture.json(&outsider("group list"));
    assert!(array(&visible).len() == 1 && visible[0]["group"] == "default/default/mine", "{visible}");
    assert_eq!(fixture.consume("t --group g"), all(4..10));
}

#[test]
fn the_coordinator_itself_rejects_joins_and_commits_without_the_subscribe_permission() {
    let fixture = Fixture::new(1);
    fixture.produce("t", 0..10);
    fixture.consume("t --group g --max 4");
    let key = fixture.run("key create publisher --grant publish:topic:t --quiet");
    let mut raw = Raw::hello(&fixture.broker.client);
    let credential = Some(proto::auth::Credential::ApiKey(key.trim().into()));
    let _: proto::AuthOk = raw.ask(&proto::Auth { credential }).unwrap();
    let topology: proto::TopologyOk =
        raw.ask(&proto::Topology { topics: vec![GROUPS_TOPIC.into(), "t".into()] }).unwrap();
    let (topic_id, read) = (topology.topics[0].topic_id, topology.topics[1].topic_id);
    let group = "default/default/g".to_owned();
    let partition = coordinator_of(&group.parse().unwrap());

    let join = proto::GroupHeartbeat {
        topic_id,
        partition,
        group: group.clone(),
        member: "m".into(),
        instance: 1,
        topics: vec![read],
        ..Default::default()
    };
    assert_eq!(raw.ask::<_, proto::GroupHeartbeatOk>(&join).unwrap_err().kind, ErrorKind::Forbidden);
    let offsets = vec![proto::GroupOffset { topic_id: read, offset: 10, ..Default::default() }];
    let commit = proto::CommitOffsets { topic_id, partition, group, offsets, ..Default::default() };
    assert_eq!(raw.ask::<_, proto::CommitOffsetsOk>(&commit).unwrap_err().kind, ErrorKind::Forbidden);
    assert_eq!(fixture.json("group describe g")["lag"], 6);
}

#[test]
fn any_grant_on_a_topic_shows_the_lag_in_it() {
    let fixture = Fixture::new(1);
    fixture.produce("t", 0..10);
    fixture.consume("t --group g --max 3");
    for (name, grant, lag) in [
        ("manager", "manage:topic:*/*/*", json!(7)),
        ("publisher", "publish:topic:t", json!(7)),
        // It sees the group, but none of its topics.
        ("stranger", "view:group:g", json!(null)),
    ] {
        let key = fixture.run(&format!("key create {name} --grant {grant} --quiet"));
        assert_eq!(fixture.json(&format!("group describe g --api-key {}", key.trim()))["lag"], lag, "{name}");
    }
}

#[test]
fn the_reset_grant_moves_offsets_without_reading_records() {
    let fixture = Fixture::new(1);
    fixture.produce("t", 0..10);
    fixture.consume("t --group g --max 3");
    let login = |name: &str, grants: &str| {
        let key = fixture.run(&format!("key create {name} --grant {} --quiet", grants.replace(' ', " --grant ")));
        format!("--api-key {}", key.trim())
    };
    let ops = login("ops", "manage:topic:*/*/* reset:group:*/*/*");
    fixture.run(&format!("group reset g --to last:2 {ops}"));
    for line in ["consume t", "consume t --group g", "group delete g"] {
        assert_eq!(fixture.error(&format!("{line} {ops}"), 1).0, "forbidden", "{line}");
    }
    for (name, grants) in [
        ("manager", "manage:cluster:* manage:topic:*/*/* all:group:*/*/*"),
        ("other-group", "manage:topic:t reset:group:h"),
        ("other-topic", "manage:topic:u reset:group:g"),
        ("denied-read", "manage:topic:t reset:group:g deny-read:group:g"),
        ("denied-reset", "subscribe:topic:t deny-reset:group:g"),
    ] {
        let line = format!("group reset g --topic t --to earliest {}", login(name, grants));
        assert_eq!(fixture.error(&line, 1).0, "forbidden", "{name}");
    }
    assert_eq!(fixture.consume("t --group g"), all(8..10));
}

#[test]
fn delete_offsets_removes_only_a_topic_that_no_member_reads() {
    let fixture = Fixture::new(1);
    fixture.run("topic create u --partitions 2");
    fixture.produce("t", 0..10);
    fixture.produce("u", 0..10);
    fixture.run("group reset g --topic t --topic u --to earliest");
    let _member = fixture.member("member", "");
    fixture.wait_for_group("only u has lag", |group| group["lag"] == 10);
    assert_eq!(fixture.error("group delete-offsets g --topic t", 1).0, "group_not_empty");

    let delete_as = |name: &str, grant: &str| {
        let key = fixture.run(&format!("key create {name} --grant manage:topic:* --grant {grant} --quiet"));
        format!("group delete-offsets g --topic u --api-key {}", key.trim())
    };
    assert_contains(&fixture.error(&delete_as("manager", "all:group:g"), 1).1, "grant reset:group:");
    let delete = delete_as("ops", "reset:group:g");
    assert_eq!(fixture.json(&delete)["partitions"], json!([0, 1]));
    assert_eq!(fixture.json(&delete)["partitions"], json!([]));
    let group = fixture.json("group describe g");
    assert!(group["lag"] == 0 && array(&group["partitions"]).len() == 1, "{group}");
}
