//! Caches through the Rust client and the CLI. `tests/redis` covers the Redis protocol.

use std::collections::BTreeSet;
use std::time::Duration;

use lockgate_client::proto::CacheEventKind;
use lockgate_client::{Cache, CacheChange, CacheWatcher, Client, ClientConfig, Credentials, KeyCursor, PutOptions};
use serde_json::json;

use crate::support::members::Members;
use crate::support::{Scratch, bound, wait_until};

async fn open(members: &Members, node: u32) -> Cache {
    let key = std::fs::read_to_string(members.clients.file("admin-key")).ok();
    let config = ClientConfig::with_seeds([&members.broker(node).client]).unwrap();
    let config = ClientConfig { credentials: key.map(|key| Credentials::ApiKey(key.trim().into())), ..config };
    Client::connect(config).await.unwrap().cache("c").await.unwrap()
}

async fn next(watcher: &mut CacheWatcher) -> Option<(CacheEventKind, String)> {
    match tokio::time::timeout(bound(60), watcher.next()).await.unwrap().unwrap() {
        CacheChange::Event { event, .. } => Some((event.kind(), String::from_utf8_lossy(&event.value).into())),
        CacheChange::Resync { .. } => None,
    }
}

#[tokio::test]
async fn keys_are_read_listed_and_watched_directly_and_through_a_gateway() {
    let members = Members::with_gateway();
    members.run("topic create c --kind cache --partitions 2 --replicas 1");
    let cache = open(&members, 1).await;
    for key in ["a", "b", "c", "d"].map(|name| format!("watched:{name}")) {
        let mut watcher = cache.watch(&key).await.unwrap();
        cache.put("other", "ignored").await.unwrap();
        let first = cache.compare_and_set(&key, None, "1").await.unwrap();
        assert_eq!(cache.compare_and_set(&key, None, "lost").await.unwrap(), None);
        assert_eq!(cache.incr(&key, 4, None).await.unwrap().0, 5);
        assert_eq!(cache.compare_and_set(&key, first, "lost").await.unwrap(), None);
        assert!(cache.delete(&key).await.unwrap());
        let options = PutOptions { ttl: Some(Duration::from_millis(20)), ..Default::default() };
        cache.put_with(&key, "brief", options).await.unwrap();
        use CacheEventKind::{Delete, Expire, Put};
        for (kind, value) in [(Put, "1"), (Put, "5"), (Delete, ""), (Put, "brief"), (Expire, "")] {
            assert_eq!(next(&mut watcher).await, Some((kind, value.into())));
        }
    }
    // More values than one response holds.
    let keys: Vec<String> = (0..40).map(|number| format!("large:{number}")).collect();
    for (number, key) in keys.iter().enumerate() {
        cache.put(key, vec![number as u8; 200_000]).await.unwrap();
    }
    let entries = cache.get_many(keys.iter().map(String::as_str).chain(["missing"])).await.unwrap();
    let first_bytes = entries.iter().map(|entry| entry.as_ref().map(|entry| entry.value[0]));
    assert!(first_bytes.eq((0..40).map(Some).chain([None])));
    let (mut listed, mut cursor) = (Vec::new(), Some(KeyCursor::default()));
    while let Some(from) = cursor {
        let page = cache.keys("large:", from, 7).await.unwrap();
        listed.extend(page.keys.into_iter().map(|one| String::from_utf8(one.key.into()).unwrap()));
        cursor = page.next;
    }
    assert_eq!((listed.len(), BTreeSet::from_iter(listed)), (40, BTreeSet::from_iter(keys)));
}

#[tokio::test]
async fn a_watcher_that_falls_behind_is_told_to_resync() {
    let members = Members::of(1);
    members.run("topic create c --kind cache");
    let cache = open(&members, 1).await;
    let mut watcher = cache.watch("").await.unwrap();
    for _ in 0..16 {
        cache.put("k", vec![b'x'; 1_000_000]).await.unwrap();
    }
    let mut events = 0;
    while next(&mut watcher).await.is_some() {
        events += 1;
    }
    cache.touch("k", None).await.unwrap();
    assert!(events < 16);
    assert_eq!(next(&mut watcher).await, Some((CacheEventKind::Touch, String::new())));
}

#[tokio::test]
async fn a_new_replica_gets_every_key_and_keeps_it_through_a_kill() {
    let mut members = Members::of(3);
    members.run("topic create c --kind cache --replicas 1");
    let (cache, first) = (open(&members, 1).await, members.replicas("c")[0][0]);
    let mut versions = Vec::new();
    for number in 0..50_u8 {
        versions.push(cache.put([number], vec![number; 100_000]).await.unwrap());
    }
    members.run("topic alter c --replicas 3");
    wait_until("three replicas are in sync", || {
        members.json("topic describe c")["partitions"][0]["in_sync"].as_array().unwrap().len() == 3
    });
    members.settle();
    let others: Vec<u32> = (1..=3).filter(|node| *node != first).collect();
    for node in &others {
        members.kill(*node);
        members.restart(*node);
    }
    members.kill(first);
    let entries = open(&members, others[0]).await.get_many((0..50_u8).map(|number| [number])).await.unwrap();
    for ((number, entry), version) in (0..).zip(entries).zip(versions) {
        assert!(entry.is_some_and(|entry| entry.version == version && entry.value == vec![number; 100_000]));
    }
}

#[test]
fn the_commands_report_values_versions_and_misses() {
    let members = Members::of(1);
    members.run("topic create c --kind cache");
    members.run("topic create s");
    assert_eq!(members.json("cache put c k v --if-absent"), json!({ "version": 1 }));
    members.fails("cache put c k w --if-absent", 1, "exists with version 1");
    assert_eq!(members.run("cache get c k"), "v\n");
    members.fails("cache get c k missing", 1, "key `missing` does not exist");
    members.fails("cache incr c k", 1, "does not hold a 64-bit integer");
    assert_eq!(members.run("cache incr c n --by -3 --ttl 1h"), "-3\n");
    assert!(members.json("cache get c n")["ttl_ms"].is_u64());
    members.run("cache touch c n --persist");
    assert_eq!(members.json("cache get c n"), json!({ "key": "n", "value": "-3", "version": 3, "ttl_ms": null }));
    members.fails("cache del c k --if-version 9", 1, "exists with version 1");
    assert_eq!(members.json("cache del c k"), json!({ "existed": true }));
    assert_eq!((members.run("cache keys c"), &members.json("cache stats c")["keys"]), ("n\n".into(), &json!(1)));
    members.fails("cache get s k", 1, "is not a cache");
    members.fails("consume c", 1, "is a cache and has no records");
    members.fails("topic alter c --partitions 2", 1, "partition count is fixed");
}

#[tokio::test]
async fn a_full_cache_rejects_or_evicts_and_the_metrics_say_so() {
    let scratch = Scratch::new();
    let broker = scratch.broker_with(&[("LOCKGATE_METRICS_PER_TOPIC", "on")]);
    scratch.run(&broker, &["topic", "create", "c", "--kind", "cache", "-c", "max_bytes=1MiB"]);
    let client = Client::connect(ClientConfig::with_seeds([&broker.client]).unwrap()).await.unwrap();
    let (cache, value) = (client.cache("c").await.unwrap(), vec![0; 400_000]);
    for key in ["a", "b"] {
        cache.put(key, value.clone()).await.unwrap();
    }
    assert_eq!(cache.put("c", value.clone()).await.unwrap_err().kind(), "cache_full");
    assert!(cache.get("a").await.unwrap().is_some() && cache.get("c").await.unwrap().is_none());
    scratch.run(&broker, &["topic", "alter", "c", "-c", "eviction=evict_lru"]);
    let brief = PutOptions { ttl: Some(Duration::from_millis(1)), ..Default::default() };
    cache.put_with("brief", "", brief).await.unwrap();
    wait_until("the key expires", || broker.metric("lockgate_cache_removed_total{reason=\"expired\"}") == 1.0);
    cache.put("c", value).await.unwrap();
    for (series, expected) in [
        ("lockgate_cache_removed_total{reason=\"evicted\"}", 1),
        ("lockgate_cache_reads_total{result=\"hit\"}", 1),
        ("lockgate_cache_reads_total{result=\"miss\"}", 1),
        ("lockgate_cache_writes_total", 4),
        ("lockgate_cache_rejected_total", 1),
        ("lockgate_cache_keys", 2),
        ("lockgate_cache_bytes", 2 * 400_081),
        ("lockgate_cache_memory_bytes", 2 * 400_081),
        ("lockgate_topic_cache_keys{topic=\"default/default/c\"}", 2),
    ] {
        wait_until(series, || broker.metric(series) == f64::from(expected));
    }
    assert_eq!(cache.get("b").await.unwrap(), None, "it was the least recently used key");
}
