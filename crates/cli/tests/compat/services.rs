//! What the archives hold beyond plain streams, from the second release on: queues, a cache, groups and tenants.
//!
//! Delays and a key's time to live end on fixed dates, so their expected state depends on the current date.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::net::TcpStream;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use super::Release;
use super::archives::{AS_ADMIN, json, read, records, run};
use crate::support::{Broker, Scratch, bound, shown};

const DAY_MS: i64 = 24 * 3_600_000;
const JOB_DELAY_MS: i64 = 365 * DAY_MS;
const REMINDER_DELAY_MS: i64 = 40 * DAY_MS;
const KEY_TTL_MS: i64 = 3_000 * DAY_MS;

/// Whether a deadline has passed; `None` within a day of it, when both outcomes are accepted.
fn has_passed(deadline_ms: i64) -> Option<bool> {
    let since_ms = now_ms() - deadline_ms;
    (since_ms.abs() > DAY_MS).then_some(since_ms > 0)
}

fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64
}

fn value(message: &Value) -> &str {
    message["value"].as_str().unwrap()
}

/// Consumes the queues.
pub(super) fn assert_contents(release: Release, archive: &Scratch, broker: &Broker) {
    // Each archive was written within minutes of its first record.
    let written_ms = records(&read(archive, "orders.jsonl"))[0]["timestamp"].as_i64().unwrap();
    assert_queues(archive, broker, written_ms);
    assert_cache(archive, broker, written_ms);
    if release >= Release::Third {
        assert_compacted_stream(archive, broker);
        assert_redis_keys(archive, broker);
        assert_quota(archive, broker);
    }
    if release >= Release::Fourth {
        assert_amqp_queue(archive, broker);
        assert_collections(archive, broker);
    }
    if release >= Release::Fifth {
        assert_redis_stream(archive, broker);
        assert_eq!(redis(archive, broker, &["PFCOUNT visitors"]), [":2"]);
        assert_policy(archive, broker);
        assert_delayed_exchange(archive, broker, written_ms);
    }
    if release >= Release::Sixth {
        assert_eq!(redis(archive, broker, &["GET scripted"]), ["$1", "3"]);
        // It was published before its policy's time to live went from 3,000 days to one second.
        if has_passed(written_ms + KEY_TTL_MS) == Some(false) {
            assert_eq!(value(&json(archive, broker, &["queue", "take", "slow", "--max", "1", "--wait", "60"])), "kept");
        }
    }

    let expected: Value = serde_json::from_str(&read(archive, "group.json")).unwrap();
    let offsets = |group: &Value| -> Vec<Value> {
        let partitions = group["partitions"].as_array().unwrap().iter();
        partitions.map(|one| json!([one["topic"], one["partition"], one["offset"]])).collect()
    };
    assert_eq!(offsets(&json(archive, broker, &["group", "describe", "audit"])), offsets(&expected));

    let roles = json(archive, broker, &["role", "list"]);
    let role = roles.as_array().unwrap().iter().find(|role| role["name"] == "shop/writers");
    assert_eq!(role.map(|role| &role["grants"]), Some(&json!(["publish:topic:shop/*/*"])), "{roles}");
    let tenants = json(archive, broker, &["tenant", "list"]);
    let is_shop = |tenant: &Value| tenant["name"] == "shop" && tenant["registered"] == true;
    assert!(tenants.as_array().unwrap().iter().any(is_shop), "{tenants}");
}

fn assert_compacted_stream(archive: &Scratch, broker: &Broker) {
    assert_eq!(run(archive, broker, &["consume", "table"]).lines().count(), 50);
    let settings = json(archive, broker, &["topic", "describe", "table"])["settings"].clone();
    let is_compacted = |setting: &Value| setting["name"] == "cleanup" && setting["value"] == "compact";
    assert!(settings.as_array().unwrap().iter().any(is_compacted), "{settings}");
}

/// Sends Redis commands on one authenticated connection, and returns the lines of their replies.
fn redis(archive: &Scratch, broker: &Broker, commands: &[&str]) -> Vec<String> {
    let mut connection = TcpStream::connect(broker.client.as_str()).unwrap();
    connection.set_read_timeout(Some(bound(60))).unwrap();
    let auth = format!("AUTH {}", read(archive, "admin-key").trim());
    for command in [auth.as_str()].into_iter().chain(commands.iter().copied()).chain(["QUIT"]) {
        let words: Vec<String> = command.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        connection.write_all(format!("*{}\r\n{}", words.len(), words.concat()).as_bytes()).unwrap();
    }
    let all = io::read_to_string(connection).unwrap();
    let replies = all.strip_prefix("+OK\r\n").and_then(|rest| rest.strip_suffix("+OK\r\n"));
    replies.expect(&all).lines().map(str::to_owned).collect()
}

/// Reads over RESP, so that a change to hash tags or to the encoding of databases shows.
fn assert_redis_keys(archive: &Scratch, broker: &Broker) {
    let replies = redis(archive, broker, &["GET {u}1", "GET {u}2", "GET other", "SELECT 1", "GET other"]);
    assert_eq!(replies, ["$1", "a", "$1", "b", "$-1", "+OK", "$1", "c"]);
}

fn assert_redis_stream(archive: &Scratch, broker: &Broker) {
    let entries = records(&run(archive, broker, &["cache", "get", "cache", "stream", "--json"]));
    assert_eq!(entries.len(), 2, "{entries:?}");
    assert_eq!(redis(archive, broker, &["XLEN stream"]), [":2"]);
    // The summary has the count, and then the lowest pending id.
    let pending = redis(archive, broker, &["XPENDING stream readers"]);
    assert_eq!(pending[..2], ["*4", ":1"], "{pending:?}");
    assert_eq!(entries[0]["element"], pending[3].as_str(), "{pending:?}");
}

fn assert_collections(archive: &Scratch, broker: &Broker) {
    // Each key is named after its type.
    for key in ["list", "hash", "set", "zset"] {
        let entries = records(&run(archive, broker, &["cache", "get", "cache", key, "--json"]));
        assert!(entries.iter().all(|entry| entry["type"] == key), "{entries:?}");
        let mut elements: Vec<&str> = entries.iter().map(|entry| entry["element"].as_str().unwrap()).collect();
        if matches!(key, "hash" | "set") {
            elements.sort_unstable();
        }
        assert_eq!(elements, ["first", "second"], "{key}");
    }
}

fn assert_amqp_queue(archive: &Scratch, broker: &Broker) {
    let exchanges = json(archive, broker, &["amqp", "exchanges"]);
    let is_events = |one: &Value| one["name"] == "events" && one["kind"] == "topic";
    assert!(exchanges["exchanges"].as_array().unwrap().iter().any(is_events), "{exchanges}");
    let bindings = json(archive, broker, &["amqp", "bindings"]);
    let is_bound =
        |one: &Value| one["source"] == "events" && one["destination"] == "mail" && one["routing_key"] == "mail.*";
    assert!(bindings["bindings"].as_array().unwrap().iter().any(is_bound), "{bindings}");

    // The later message has the higher priority.
    for expected in ["second", "first"] {
        assert_eq!(value(&json(archive, broker, &["queue", "take", "mail", "--max", "1", "--wait", "60"])), expected);
    }
}

fn assert_policy(archive: &Scratch, broker: &Broker) {
    let definition = json!({ "max-length": 500 });
    let policies = json(archive, broker, &["amqp", "policies"]);
    let is_short = |one: &Value| one["name"] == "short" && one["definition"] == definition;
    assert!(policies["policies"].as_array().unwrap().iter().any(is_short), "{policies}");
    let queues = json(archive, broker, &["amqp", "queues"]);
    let is_applied =
        |one: &Value| one["name"] == "mail" && one["policy"] == "short" && one["policy_definition"] == definition;
    assert!(queues["queues"].as_array().unwrap().iter().any(is_applied), "{queues}");
}

fn assert_delayed_exchange(archive: &Scratch, broker: &Broker, written_ms: i64) {
    let exchanges = json(archive, broker, &["amqp", "exchanges"]);
    let is_later = |one: &Value| one["name"] == "later" && one["kind"] == "x-delayed-message";
    assert!(exchanges["exchanges"].as_array().unwrap().iter().any(is_later), "{exchanges}");
    let bindings = json(archive, broker, &["amqp", "bindings"]);
    let is_bound = |one: &Value| one["source"] == "later" && one["destination"] == "reminders";
    assert!(bindings["bindings"].as_array().unwrap().iter().any(is_bound), "{bindings}");

    let is_due = has_passed(written_ms + REMINDER_DELAY_MS);
    let command: &[&str] = if is_due == Some(true) {
        &["queue", "take", "reminders", "--max", "2", "--wait", "60", "--json"]
    } else {
        &["queue", "peek", "reminders", "--json"]
    };
    let reminders = records(&run(archive, broker, command));
    assert_eq!(reminders.iter().map(value).collect::<Vec<_>>(), ["first", "second"]);
    assert!(is_due != Some(false) || reminders.iter().all(|one| one["state"] == "delayed"), "{reminders:?}");
}

fn assert_quota(archive: &Scratch, broker: &Broker) {
    let quotas = json(archive, broker, &["tenant", "quota", "shop"]);
    let is_kept = |quota: &Value| quota["name"] == "partitions" && quota["limit"] == 77;
    assert!(quotas.as_array().unwrap().iter().any(is_kept), "{quotas}");
}

fn assert_queues(archive: &Scratch, broker: &Broker, written_ms: i64) {
    let peek = |queue| records(&run(archive, broker, &["queue", "peek", queue, "--json"]));
    let take = |queue, count: usize| {
        records(&run(archive, broker, &["queue", "take", queue, "--max", &count.to_string(), "--wait", "60", "--json"]))
    };
    let settings = json(archive, broker, &["topic", "describe", "jobs"])["settings"].clone();
    let is_key_ordered = |setting: &Value| setting["name"] == "ordering" && setting["value"] == "key";
    assert!(settings.as_array().unwrap().iter().any(is_key_ordered), "{settings}");

    let unsettled = peek("jobs");
    assert_eq!(unsettled.len(), 76, "{unsettled:?}");
    let later = unsettled.iter().find(|job| value(job) == "later").expect("the delayed job is lost");
    let is_due = has_passed(written_ms + JOB_DELAY_MS);
    assert!(is_due != Some(false) || later["state"] == "delayed", "{later}");
    let mut jobs = take("jobs", 75 + usize::from(is_due == Some(true)));
    if is_due == Some(false) {
        assert_eq!(peek("jobs").iter().map(value).collect::<Vec<_>>(), ["later"]);
    } else if is_due.is_none() && jobs.iter().any(|job| value(job) == "later") {
        jobs.extend(take("jobs", 1));
    }
    jobs.retain(|job| value(job) != "later");
    assert_eq!(jobs.iter().map(value).collect::<BTreeSet<_>>().len(), 75, "{jobs:?}");
    let attempts = |attempt: u64| jobs.iter().filter(|job| job["attempt"] == attempt).count();
    assert_eq!((attempts(1), attempts(2)), (70, 5), "{jobs:?}");

    let expected = read(archive, "dead");
    assert_eq!(peek("dead").len(), expected.lines().count());
    let dead = take("dead", expected.lines().count());
    assert_eq!(dead.iter().map(value).collect::<BTreeSet<_>>(), expected.lines().collect());
}

fn assert_cache(archive: &Scratch, broker: &Broker, written_ms: i64) {
    let get = |key| {
        let output =
            archive.lockgate(broker, &["cache", "get", "cache", key, "--json"]).args(AS_ADMIN).output().unwrap();
        assert!(output.status.success() || shown(&output).contains("key_not_found"), "{key}: {}", shown(&output));
        output.status.success().then(|| serde_json::from_slice::<Value>(&output.stdout).unwrap())
    };
    for (key, expected) in [("before", "1"), ("counter", "42")] {
        let entry = get(key).expect(key);
        assert_eq!((value(&entry), &entry["ttl_ms"]), (expected, &Value::Null), "{key}");
    }
    assert_eq!(get("deleted"), None);
    match (get("expiring"), has_passed(written_ms + KEY_TTL_MS)) {
        (Some(entry), Some(false) | None) => {
            assert_eq!(value(&entry), "größe");
            // A broker's time never goes back, so on an earlier date it counts from the time in the archive.
            let expires_ms = now_ms().max(written_ms) + entry["ttl_ms"].as_i64().unwrap();
            assert!(expires_ms > written_ms + KEY_TTL_MS - DAY_MS, "{entry}");
            assert!(now_ms() < written_ms || expires_ms < written_ms + KEY_TTL_MS + DAY_MS, "{entry}");
        }
        (None, Some(true) | None) => {}
        (entry, has_expired) => panic!("found {entry:?}, but whether it has expired is {has_expired:?}"),
    }
}
