"""Cache topics: entries, conditions, counters, expiry, listings and the change feed."""

import base64

import pytest

from support.api import LONG_POLL_MS, failure, topic_name, unique
from support.waiting import concurrently, until

HOUR_MS = 3_600_000
# What a cache's size counts for each key, besides the key and its value.
OVERHEAD = 80


def b64(data):
    return base64.b64encode(data).decode()


class Cache:
    def __init__(self, api, topic):
        self.api, self.topic, self.path = api, topic, f"{topic}/cache"

    def put(self, key, value="v", **options):
        """Returns the new version."""
        return self.api.put(f"{self.path}/entry", key=key, value=value, **options)["version"]

    def get(self, key):
        return self.api.post(f"{self.path}/get", keys=[key])["items"][0]

    def delete(self, **query):
        return self.api.call("DELETE", f"{self.path}/entry", params=query)["existed"]

    def post(self, action, **body):
        return self.api.post(f"{self.path}/{action}", **body)

    def fails(self, method, action, body=None, **query):
        return failure(self.api.send(method, f"{self.path}/{action}", body, params=query))

    def listing(self, **query):
        items = []
        for _ in range(1000):
            page = self.api.get(f"{self.path}/keys", **query)
            assert len(page["items"]) <= query.get("limit", 1000)
            items += page["items"]
            if page["next"] is None:
                return items
            query["cursor"] = page["next"]
        raise AssertionError("the listing does not end")

    def position(self, **query):
        page = self.api.get(f"{self.path}/changes", **query)
        assert page["items"] == []
        return page["next"]

    def changes(self, after, count, **query):
        """Polls for at least `count` changes, and returns them and the position after them."""
        items = []

        def poll():
            nonlocal after
            page = self.api.get(f"{self.path}/changes", after=after, wait_ms=LONG_POLL_MS, **query)
            after = page["next"]
            items.extend(page["items"])
            return len(items) >= count

        until(poll)
        return items, after


def create_cache(api, partitions=1, **settings):
    return Cache(api, api.create_topic(kind="cache", partitions=partitions, settings=settings))


@pytest.fixture
def cache(api):
    return create_cache(api, partitions=3)


def test_an_entry_is_put_read_replaced_and_deleted(api, cache):
    key = "users/1?a=b&c #é+%"
    first = cache.put(key, "grüße")
    entry = api.get(f"{cache.path}/entry", key=key)
    assert entry == {"key": key, "value": "grüße", "value_bytes": 7, "version": first, "ttl_ms": None}
    second = cache.put(key, "")
    assert cache.get(key) == {**entry, "value": "", "value_bytes": 0, "version": second}
    assert [cache.delete(key=key), cache.delete(key=key)] == [True, False]
    assert cache.fails("GET", "entry", key=key) == (404, "key_not_found")
    assert first < second < cache.put(key)


@pytest.mark.parametrize("key", [b"\xff\x00\xfb", bytes(range(256)) * 64], ids=["short", "longest"])
def test_keys_and_values_may_be_any_bytes(api, cache, key):
    fields = {"key_base64": b64(key), "value_base64": b64(bytes(range(256)))}
    api.put(f"{cache.path}/entry", **fields)
    entry = api.get(f"{cache.path}/entry", key_base64=b64(key))
    assert {**fields, "key": None, "value": None, "value_bytes": 256}.items() <= entry.items()
    assert cache.post("get", keys_base64=[b64(key)])["items"] == [entry]
    assert [item["key_base64"] for item in cache.listing()] == [b64(key)]
    assert cache.delete(key_base64=b64(key))


def test_the_empty_key_is_a_key(api, cache):
    cache.put("", "value")
    assert api.get(f"{cache.path}/entry", key="")["value"] == "value"
    assert cache.delete(key="")


def test_a_write_with_a_failed_condition_changes_nothing(cache):
    mismatch, body = (412, "version_mismatch"), {"key": "k", "value": "lost"}
    stale = cache.put("k", "first", if_absent=True)
    current = cache.put("k", "second", if_version=stale)
    assert cache.fails("PUT", "entry", {**body, "if_absent": True}) == mismatch
    assert cache.fails("PUT", "entry", {**body, "if_version": stale}) == mismatch
    assert cache.fails("DELETE", "entry", key="k", if_version=stale) == mismatch
    assert (cache.get("k")["value"], cache.get("k")["version"]) == ("second", current)
    assert cache.delete(key="k", if_version=current)
    assert cache.fails("PUT", "entry", {**body, "if_version": current}) == mismatch
    assert cache.get("k") is None


def test_one_of_many_concurrent_conditional_writes_wins(api, cache):
    version = cache.put("k")

    def attempt(number):
        return api.send("PUT", f"{cache.path}/entry", {"key": "k", "value": str(number), "if_version": version})

    statuses = [response.status_code for response in concurrently(attempt, range(20))]
    assert sorted(statuses) == [200] + [412] * 19
    assert cache.get("k")["value"] == str(statuses.index(200))


def test_many_keys_are_read_in_the_order_of_the_request(cache):
    keys = [f"key-{number}" for number in range(20)]
    concurrently(lambda key: cache.put(key, key), keys)
    wanted = [*reversed(keys), "missing", keys[0]]
    items = cache.post("get", keys=wanted)["items"]
    assert [item and item["value"] for item in items] == [key if key in keys else None for key in wanted]
    assert cache.post("get", keys=["missing"] * 100)["items"] == [None] * 100


def test_a_counter_gets_its_ttl_only_when_it_is_created(cache):
    assert cache.post("incr", key="n", ttl_ms=HOUR_MS)["value"] == 1
    result = cache.post("incr", key="n", by=-43, ttl_ms=9 * HOUR_MS)
    entry = cache.get("n")
    assert (result, entry["value"]) == ({"value": -42, "version": entry["version"]}, "-42")
    assert HOUR_MS / 2 < entry["ttl_ms"] <= HOUR_MS


@pytest.mark.parametrize("value", ["text", "1.5", "", str(2**63 - 1)])
def test_an_increment_needs_an_integer_that_does_not_overflow(cache, value):
    version = cache.put("n", value)
    assert cache.fails("POST", "incr", {"key": "n"})[0] == 400
    assert cache.get("n")["version"] == version


def test_touch_sets_and_removes_the_expiry(cache):
    first = cache.put("k")
    second = cache.post("touch", key="k", ttl_ms=HOUR_MS)["version"]
    assert HOUR_MS / 2 < cache.get("k")["ttl_ms"] <= HOUR_MS
    third = cache.post("touch", key="k", ttl_ms=None)["version"]
    assert (cache.get("k")["ttl_ms"], cache.get("k")["value"], first < second < third) == (None, "v", True)
    cache.post("touch", key="k", ttl_ms=20)
    until(lambda: cache.get("k") is None)
    assert cache.fails("POST", "touch", {"key": "k", "ttl_ms": HOUR_MS}) == (404, "key_not_found")


def test_changed_settings_apply_to_later_writes(api):
    cache, large = create_cache(api, max_bytes="1MiB"), "x" * 600_000
    cache.put("first", large)
    assert cache.fails("PUT", "entry", {"key": "second", "value": large}) == (507, "cache_full")
    api.patch(cache.topic, set={"eviction": "evict_lru", "ttl_ms": "1h"})
    position = cache.position()
    cache.put("second", large)
    changes, _ = cache.changes(position, 2)
    assert sorted((change["kind"], change["key"]) for change in changes) == [("evict", "first"), ("put", "second")]
    assert HOUR_MS / 2 < cache.get("second")["ttl_ms"] <= HOUR_MS


def test_keys_are_listed_by_prefix_and_counted(api, cache):
    keys = [f"{prefix}{number:02}" for prefix in ("a*", "ab", "b:") for number in range(20)]
    versions = dict(zip(keys, concurrently(cache.put, keys), strict=True))
    items = cache.listing(limit=7)
    assert {item["key"]: item["version"] for item in items} == versions
    assert {(item.get("value"), item["value_bytes"]) for item in items} == {(None, 1)}
    assert sorted(item["key"] for item in cache.listing(prefix="a*", limit=7)) == keys[:20]
    assert cache.listing(prefix="c") == []
    totals = api.get(cache.path)
    assert (totals["keys"], totals["bytes"]) == (60, 60 * (4 + 1 + OVERHEAD))
    assert [one["partition"] for one in totals["partitions"]] == [0, 1, 2]
    assert sum(one["keys"] for one in totals["partitions"]) == 60
    assert sum(one["size_bytes"] for one in api.items(f"{cache.topic}/partitions")) == totals["bytes"]


def test_the_feed_has_every_later_change_of_a_prefix_in_order(api):
    cache = create_cache(api)
    cache.put("a:earlier")
    start = cache.position(prefix="a:")
    versions = [cache.put("a:1", "one"), cache.post("incr", key="a:2")["version"]]
    cache.put("b:other")
    cache.delete(key="a:1")
    cache.post("touch", key="a:2", ttl_ms=20)
    changes, end = cache.changes(start, 5, prefix="a:")
    expected = [("put", "a:1"), ("put", "a:2"), ("delete", "a:1"), ("touch", "a:2"), ("expire", "a:2")]
    assert [(change["kind"], change["key"]) for change in changes] == expected
    assert [(change["value"], change["version"]) for change in changes[:2]] == [
        ("one", versions[0]),
        ("1", versions[1]),
    ]
    assert api.items(f"{cache.path}/changes", prefix="a:", after=end, wait_ms=20) == []
    # A client that lost a response asks again.
    assert cache.changes(start, 5, prefix="a:")[0] == changes


def test_a_long_poll_returns_at_a_change_of_any_partition(broker, api, cache, pool):
    name = unique("watcher")
    watcher = Cache(api.using(api.create_key(name, "subscribe:topic:*")), cache.topic)
    position = watcher.position()
    for key in "abcdef":
        poll = pool.submit(watcher.changes, position, 1)
        broker.wait_for_requests(name)
        cache.put(key)
        changes, position = poll.result()
        assert [change["key"] for change in changes] == [key]


def test_a_watcher_that_falls_behind_is_told_to_resync(api):
    cache = create_cache(api)
    position = cache.position()
    for _ in range(12):
        cache.put("large", "x" * 1_000_000)
    changes, _ = cache.changes(position, 1)
    assert (changes[0]["kind"], changes[0]["partition"]) == ("resync", 0)


ENTRY = {"key": "k", "value": "v"}
INVALID = {
    "no key": ("PUT", "entry", {"value": "v"}, {}),
    "no value": ("PUT", "entry", {"key": "k"}, {}),
    "two keys": ("PUT", "entry", {**ENTRY, "key_base64": "aw=="}, {}),
    "bad base64": ("PUT", "entry", {"key": "k", "value_base64": "!"}, {}),
    "two conditions": ("PUT", "entry", {**ENTRY, "if_absent": True, "if_version": 1}, {}),
    "misspelled field": ("PUT", "entry", {**ENTRY, "ttl": 1000}, {}),
    "zero ttl": ("PUT", "entry", {**ENTRY, "ttl_ms": 0}, {}),
    "negative ttl": ("PUT", "entry", {**ENTRY, "ttl_ms": -1}, {}),
    "overflowing ttl": ("PUT", "entry", {**ENTRY, "ttl_ms": 2**64 - 1}, {}),
    "long key": ("PUT", "entry", {**ENTRY, "key": "k" * 16385}, {}),
    "large value": ("PUT", "entry", {**ENTRY, "value": "v" * (1 << 20)}, {}),
    "read without a key": ("GET", "entry", None, {}),
    "delete without a key": ("DELETE", "entry", None, {}),
    "too many keys": ("POST", "get", {"keys": ["k"] * 101}, {}),
    "fractional increment": ("POST", "incr", {"key": "k", "by": 0.5}, {}),
    "bad cursor": ("GET", "keys", None, {"cursor": "nonsense"}),
    "bad position": ("GET", "changes", None, {"after": "nonsense"}),
}


@pytest.mark.parametrize("name", INVALID)
def test_an_invalid_request_is_rejected_and_writes_nothing(api, name):
    cache, (method, action, body, query) = create_cache(api, max_batch_bytes="1MiB"), INVALID[name]
    assert cache.fails(method, action, body, **query)[0] in (
        (400, 413) if name in ("long key", "large value") else (400,)
    )
    assert api.get(cache.path)["keys"] == 0


def test_a_new_cache_takes_16_mib_in_base64(api):
    cache, value = create_cache(api), b64(b"\xff" * (16 << 20))
    api.put(f"{cache.path}/entry", key="k", value_base64=value)
    assert len(cache.get("k")["value_base64"]) == len(value)
    assert cache.delete(key="k")


def test_caches_and_other_topics_reject_each_others_operations(api, cache):
    for method, path, body in [
        ("POST", "records", {"records": [{"value": "v"}]}),
        ("GET", "records", None),
        ("POST", "partitions", {"partitions": 4}),
        ("POST", "groups", {"name": "workers"}),
        ("POST", "groups/default/lease", {}),
        ("POST", "partitions/0/purge", {}),
        ("PUT", "partitions/0/cursors/billing", {"offset": 0}),
    ]:
        response = api.send(method, f"{cache.topic}/{path}", body)
        assert (failure(response)[0], "cache" in response.text) == (400, True), path
    assert api.items(f"{cache.topic}/groups") == []
    for topic in (api.create_topic(), api.create_queue()):
        assert Cache(api, topic).fails("PUT", "entry", ENTRY)[0] == 400
        assert [api.status(f"{topic}/cache{path}") for path in ("", "/keys", "/entry?key=k", "/changes")] == [400] * 4
    api.delete(cache.topic)
    status, kind = cache.fails("GET", "entry", key="k")
    assert (status, kind != "key_not_found") == (404, True)


def test_a_cache_cannot_receive_dead_letters(api, cache):
    response = api.send("PATCH", api.create_queue(), {"set": {"dead_letter": topic_name(cache.topic)}})
    assert (failure(response)[0], "cache" in response.text) == (400, True)


def test_every_node_serves_every_partition(cluster):
    topic, _ = cluster.topic_led_by(3, kind="cache")
    caches, keys = [Cache(node.admin, topic) for node in cluster.values()], [f"key-{number}" for number in range(30)]
    position = caches[0].position()
    concurrently(lambda case: case[0].post("incr", key=case[1]), [(cache, key) for cache in caches for key in keys])
    for cache in caches:
        assert [item["value"] for item in cache.post("get", keys=keys)["items"]] == ["3"] * len(keys)
        assert sorted(item["key"] for item in cache.listing(limit=10)) == sorted(keys)
    # A position is valid on every node, so a load balancer needs no affinity.
    changes, _ = caches[1].changes(position, 3 * len(keys))
    assert all([change["value"] for change in changes if change["key"] == key] == ["1", "2", "3"] for key in keys)
    assert cluster[2].cli("cache", "get", topic_name(topic), keys[0]).strip() == "3"


def test_reads_and_writes_appear_in_the_rates(api):
    cache = Cache(api, api.create_topic(kind="cache"))

    def has_rates():
        cache.put("k")
        cache.get("k")
        topics = api.get("/v1/activity")["topics"]
        return any(one["name"] == topic_name(cache.topic) and all(one["rates"].values()) for one in topics)

    until(has_rates)
