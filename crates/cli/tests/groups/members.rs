//! `consume --group`: sharing partitions, rebalances and commits.

use std::fs::File;

use rustix::process::Signal;

use super::{Fixture, all, array, assert_contains, shares, sorted};
use crate::support::{Running, shown, wait_until, wait_until_full};

#[test]
fn members_share_the_partitions_and_clean_joins_and_leaves_repeat_no_record() {
    let fixture = Fixture::new(6);
    let names = ["a", "b", "c"];
    // A leave that was not noticed at once would outlast the test's waits.
    let [a, b, c] = names.map(|name| fixture.member(name, "--session-timeout 10m"));
    assert_eq!(shares(&fixture.wait_for_members(3)), [2, 2, 2]);
    fixture.produce("t", 0..600);
    fixture.wait_for_values(&names, 0..600);
    assert!(names.iter().all(|name| !fixture.printed(name).is_empty()));

    fixture.produce("t", 600..1_200);
    a.stop();
    fixture.produce("t", 1_200..1_800);
    assert_eq!(shares(&fixture.wait_for_members(2)), [3, 3]);
    let a = fixture.member("a", "");
    fixture.produce("t", 1_800..2_400);
    assert_eq!(shares(&fixture.wait_for_members(3)), [2, 2, 2]);
    fixture.wait_for_values(&names, 0..2_400);
    [a, b, c].into_iter().for_each(|member| member.stop());

    assert_eq!(sorted(names.iter().flat_map(|name| fixture.printed(name)).collect()), all(0..2_400));
    let group = fixture.json("group describe g");
    assert!(group["state"] == "empty" && group["lag"] == 0 && group["unowned_partitions"] == 6, "{group}");
}

#[test]
fn the_partitions_of_a_killed_member_move_after_its_session_timeout() {
    let fixture = Fixture::new(4);
    let (killed, _survivor) = (fixture.member("killed", "--session-timeout 2"), fixture.member("survivor", ""));
    fixture.wait_for_members(2);
    fixture.produce("t", 0..200);
    fixture.wait_for_commits();
    drop(killed);
    fixture.produce("t", 200..400);
    fixture.wait_for_values(&["survivor"], 200..400);
    assert_eq!(sorted([fixture.printed("killed"), fixture.printed("survivor")].concat()), all(0..400));
}

#[test]
fn a_member_that_was_paused_past_its_session_prints_nothing_stale_and_joins_again() {
    let fixture = Fixture::new(4);
    let (paused, _other) = (fixture.member("paused", "--session-timeout 2"), fixture.member("other", ""));
    fixture.wait_for_members(2);
    wait_until("the member reads", || fixture.notes(&paused).contains("assigned"));
    paused.signal(Signal::STOP);
    fixture.produce("t", 0..200);
    fixture.wait_for_values(&["other"], 0..200);
    paused.signal(Signal::CONT);
    assert_eq!(shares(&fixture.wait_for_members(2)), [2, 2]);
    fixture.produce("t", 200..400);
    fixture.wait_for_values(&["paused", "other"], 200..400);
    assert!(fixture.printed("paused").iter().all(|value| *value >= 200));
    assert_contains(&fixture.notes(&paused), "joining the group again");
}

#[test]
fn a_member_with_blocked_output_loses_its_partitions_after_the_release_timeout_and_no_record_is_skipped() {
    let fixture = Fixture::new(2);
    // Far more than a pipe holds.
    fixture.produce("t", 0..50_000);
    let blocked = fixture.command("consume t --group g --follow --release-timeout 1 --quiet");
    let (mut reader, writer) = std::io::pipe().unwrap();
    let mut blocked = Running({ blocked }.stdout(writer.try_clone().unwrap()).spawn().unwrap());
    // A member that is not blocked yet would release one partition in time, and rightly keep the other.
    wait_until_full(writer);
    let _other = fixture.member("other", "");
    fixture.wait_for_commits();

    blocked.0.kill().unwrap();
    let mut output = File::create(fixture.scratch.file("blocked")).unwrap();
    std::io::copy(&mut reader, &mut output).unwrap();
    fixture.wait_for_values(&["blocked", "other"], 0..50_000);
}

#[test]
fn a_static_member_restarts_without_a_rebalance_and_a_duplicate_fences_it() {
    let fixture = Fixture::new(4);
    let start = |name| fixture.member(name, "--member one --session-timeout 10m");
    let (mut member, other) = (start("static"), fixture.member("other", ""));
    let before = fixture.wait_for_members(2);
    fixture.produce("t", 0..100);
    fixture.wait_for_commits();
    let notes = fixture.notes(&other);

    for (signal, values) in [(Signal::TERM, 100..200), (Signal::KILL, 200..300)] {
        member.signal(signal);
        member.exit_status();
        fixture.produce("t", values);
        member = start("static");
        assert_eq!(fixture.wait_for_commits()["members"], before["members"]);
    }
    assert_eq!(fixture.notes(&other), notes);
    assert_eq!(sorted([fixture.printed("static"), fixture.printed("other")].concat()), all(0..300));

    let _duplicate = start("duplicate");
    assert_eq!(member.exit_status().code(), Some(1));
    fixture.produce("t", 300..400);
    fixture.wait_for_values(&["duplicate", "other"], 300..400);
}

#[test]
fn offsets_and_members_survive_a_broker_crash() {
    let mut fixture = Fixture::new(3);
    fixture.produce("t", 0..100);
    assert_eq!(fixture.consume("t --group once"), all(0..100));
    let _member = fixture.member("member", "--session-timeout 10m");
    let before = fixture.wait_for_commits();
    fixture.broker.kill();
    fixture.broker = fixture.broker.start_again(&fixture.scratch);

    fixture.produce("t", 100..200);
    assert_eq!(fixture.consume("t --group once"), all(100..200));
    assert_eq!(fixture.wait_for_commits()["members"], before["members"]);
    assert_eq!(sorted(fixture.printed("member")), all(0..200));
}

#[test]
fn only_records_that_were_written_are_committed() {
    let fixture = Fixture::new(1);
    fixture.produce("t", 0..10);
    assert_eq!(fixture.consume("t --group g --max 0"), all(0..0));
    assert_eq!(fixture.consume("t --group g --max 3"), all(0..3));
    let mut full = fixture.command("consume t --group g");
    let output = full.stdout(File::options().write(true).open("/dev/full").unwrap()).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let group = fixture.json("group describe g");
    assert!(group["state"] == "empty" && group["lag"] == 7, "{group}");

    assert_eq!(fixture.run("consume t -G g -n 1 -K ="), "k3=3\n");
    assert_eq!(fixture.run(r"consume t -g g -n 1 -f %t:%p@%o\n"), "t:0@4\n");
    assert_eq!(fixture.json("consume t --group g -n 1")["value"], "5");
    assert_eq!(fixture.consume("t --group g"), all(6..10));
}

#[test]
fn the_start_position_applies_once_and_a_filter_commits_what_it_skips() {
    let fixture = Fixture::new(2);
    assert_eq!(fixture.consume("t --group early --from latest"), all(0..0));
    fixture.produce("t", 0..20);
    assert_eq!(fixture.consume("t --group late --from latest"), all(0..0));
    fixture.produce("t -H kind=wanted", 20..30);
    fixture.produce("t", 30..40);
    assert_eq!(fixture.consume("t --group early --from latest"), all(0..40));
    assert_eq!(fixture.consume("t --group late --from latest"), all(20..40));
    assert_eq!(fixture.consume("t --group g --filter kind=w*"), all(20..30));
    assert_eq!(fixture.json("group describe g")["lag"], 0);
}

#[test]
fn concurrent_members_that_stop_at_the_end_read_every_record_once() {
    let fixture = Fixture::new(8);
    fixture.produce("t", 0..5_000);
    let start = || fixture.command("consume t --group g --quiet");
    let outputs = std::thread::scope(|scope| {
        [(); 4].map(|()| scope.spawn(|| start().output().unwrap())).map(|thread| thread.join().unwrap())
    });
    assert!(outputs.iter().all(|output| output.status.success()));
    let values = outputs.iter().flat_map(|output| super::numbers(str::from_utf8(&output.stdout).unwrap()));
    assert_eq!(sorted(values.collect()), all(0..5_000));
}

#[test]
fn deleted_records_are_never_skipped_silently() {
    let fixture = Fixture::new(1);
    fixture.produce("t", 0..10);
    fixture.consume("t --group g --max 2");
    fixture.run("topic purge t --partition 0 --before 6");
    assert_eq!(fixture.error("consume t --group g", 1).0, "offset_out_of_range");
    assert!(array(&fixture.json("group describe g")["members"]).is_empty());

    let member = fixture.member("member", "--skip-deleted");
    fixture.wait_for_values(&["member"], 6..10);
    assert_contains(&fixture.notes(&member), "unread records before offset 6 were deleted");
}

#[test]
fn a_member_ends_when_its_topic_is_deleted() {
    let fixture = Fixture::new(1);
    let mut member = fixture.member("member", "");
    fixture.wait_for_members(1);
    fixture.run("topic delete t");
    assert_eq!(member.exit_status().code(), Some(1));
    wait_until("the group is removed with its last offset", || array(&fixture.json("group list")).is_empty());
}

#[test]
fn invalid_options_are_rejected_with_the_remedy_and_create_no_group() {
    let fixture = Fixture::new(2);
    fixture.run("topic create other/t");
    fixture.run("topic create jobs --kind queue");
    for (line, expected) in [
        ("t --group g --from cursor:c", "group reset g --topic t --to cursor:c"),
        ("t --group g --from offset:1", "--partition P --to offset:N"),
        ("t --group=", "group name"),
        ("t --group g --member a/b", "member id"),
        ("other/t --group g", "default/other/g"),
        ("jobs --group g", "lockgate queue take jobs --group g"),
    ] {
        assert_contains(&fixture.error(&format!("consume {line}"), 2).1, expected);
    }
    for line in ["t --group g --partition 0", "t --member m", "t --skip-deleted", "t --group g --session-timeout 31m"] {
        let output = fixture.command(&format!("consume {line}")).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{line}: {}", shown(&output));
    }
    assert_eq!(fixture.error("consume missing --group g", 1).0, "topic_not_found");
    assert!(array(&fixture.json("group list")).is_empty());
}
