"""Publishing and fetching records."""

import base64
import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.api import LONG_POLL_MS, failure, topic_name, unique, values

BINARY = base64.b64encode(bytes(range(256))).decode()
VARIED = [
    {"key": "k", "value": 'grüße <b>"\\\n\0 🦀', "timestamp_ms": 1000},
    {"key_base64": BINARY, "value_base64": BINARY, "timestamp_ms": 2000},
    {"key": "", "value": "", "timestamp_ms": 3000},
    {"timestamp_ms": 4000},
    {
        "value": "with headers",
        "timestamp_ms": 5000,
        "headers": [{"name": "a", "value": "1"}, {"name": "a", "value_base64": BINARY}, {"name": "null"}],
    },
]


def content(record):
    """What the API and the command line have in common. They differ in leaving out nulls, and in one name."""
    fields = ["key", "key_base64", "value", "value_base64"]
    headers = [[one.get(field) for field in ("name", "value", "value_base64")] for one in record.get("headers", [])]
    return [record.get(field) for field in fields], record.get("timestamp_ms", record.get("timestamp")), headers


def read_all(api, topic, **query):
    records, page = [], api.get(f"{topic}/records", **query)
    while page["items"]:
        records += page["items"]
        assert len(records) <= 10_000
        page = api.get(f"{topic}/records", **query, positions=page["next"])
    return records


def test_published_records_are_the_same_over_http_and_the_native_protocol(broker, api):
    topic = api.create_topic()
    assert api.publish(topic, *VARIED) == [{"partition": 0, "offset": offset} for offset in range(len(VARIED))]
    printed = broker.cli("consume", topic_name(topic), "--format", "json").strip().split("\n")
    expected = [content(record) for record in VARIED]
    assert [content(json.loads(line)) for line in printed] == expected
    assert [content(record) for record in api.items(f"{topic}/records")] == expected


@pytest.mark.parametrize("codec", ["none", "gzip", "snappy", "lz4", "zstd"])
def test_records_of_native_producers_are_fetched(broker, api, codec):
    topic = api.create_topic()
    lines = "".join(json.dumps(record).replace("timestamp_ms", "timestamp") + "\n" for record in VARIED)
    broker.cli("produce", topic_name(topic), "--format", "json", "--compression", codec, stdin=lines)
    assert [content(record) for record in api.items(f"{topic}/records")] == [content(record) for record in VARIED]


def test_a_key_has_the_same_partition_in_both_protocols(broker, api):
    topic, keys = api.create_topic(partitions=7), [f"key-{number}" for number in range(40)]
    positions = api.publish(topic, *({"key": key, "value": "http"} for key in keys))
    broker.cli("produce", topic_name(topic), "-K", ":", stdin="".join(f"{key}:native\n" for key in keys))
    native = {one["key"]: one["partition"] for one in read_all(api, topic) if one["value"] == "native"}
    assert native == {key: position["partition"] for key, position in zip(keys, positions, strict=True)}


@pytest.mark.parametrize(
    ("start", "expected"),
    [
        ("earliest", "abcde"),
        ("latest", ""),
        ("3", "de"),
        ("5", ""),
        ("last:2", "de"),
        ("last:99", "abcde"),
        ("time:0", "abcde"),
        ("time:99999999999999", ""),
        ("cursor:billing", "bcde"),
        ("cursor:new", "abcde"),
        ("newest", "abcde"),
    ],
)
def test_a_fetch_starts_where_from_says(api, start, expected):
    topic = api.create_topic()
    api.publish(topic, *"abcde")
    api.put(f"{topic}/partitions/0/cursors/billing", offset=1)
    page = api.get(f"{topic}/records", **{"from": start})
    assert ("".join(values(page["items"])), page["next"]) == (expected, "0:5")


def test_a_time_selects_the_first_record_at_or_after_it(api):
    topic = api.create_topic()
    api.publish(topic, *({"value": str(ms), "timestamp_ms": ms} for ms in (1000, 2000, 3000)))
    assert values(api.items(f"{topic}/records", **{"from": "time:1001"})) == ["2000", "3000"]


def test_newest_returns_the_latest_records_of_all_partitions(api):
    topic = api.create_topic(partitions=3)
    api.publish(topic, *({"value": "old", "partition": number % 3} for number in range(30)))
    # Each publish is durable before the next, but several may share a millisecond; ties go to the higher partition.
    for number, value in enumerate("abcd"):
        api.publish(topic, {"value": value, "partition": min(number + 1, 2)})
    page = api.get(f"{topic}/records", limit=3, **{"from": "newest"})
    assert values(page["items"]) == list("bcd")
    assert api.items(f"{topic}/records", positions=page["next"]) == []


@pytest.mark.parametrize("limit", [7, 1000])
def test_paging_through_partitions_loses_and_repeats_nothing(api, limit):
    topic, published = api.create_topic(partitions=5), {}
    for batch in range(4):
        records = [{"key": str(number), "value": f"{batch}.{number}"} for number in range(50)]
        for record, at in zip(records, api.publish(topic, *records), strict=True):
            published[at["partition"], at["offset"]] = record["value"]
    read = sorted(read_all(api, topic, limit=limit), key=lambda one: one["partition"])
    assert [((one["partition"], one["offset"]), one["value"]) for one in read] == sorted(published.items())
    assert {one["partition"] for one in read_all(api, topic, partition=2)} == {2}


def test_a_response_is_limited_in_bytes_and_values_can_be_cut(api):
    topic, value = api.create_topic(), "ü" * 400_000
    for _ in range(2):
        api.publish(topic, *[value] * 4)
    first = api.get(f"{topic}/records")
    assert 0 < len(first["items"]) < 8
    assert values(first["items"] + api.items(f"{topic}/records", positions=first["next"])) == [value] * 8
    cut = api.items(f"{topic}/records", max_value_bytes=5)
    assert [(one["value"], one["value_bytes"], one["is_truncated"]) for one in cut] == [("üü", 800_000, True)] * 8


@pytest.mark.parametrize("partitions", [1, 6])
def test_a_long_poll_returns_the_next_record(broker, api, pool, partitions):
    topic, name = api.create_topic(partitions=partitions), unique("reader")
    reader = api.using(api.create_key(name, "subscribe:topic:*"))
    api.publish(topic, "old")
    end = reader.get(f"{topic}/records", wait_ms=50, **{"from": "latest"})
    assert end["items"] == []
    poll = pool.submit(reader.items, f"{topic}/records", positions=end["next"], wait_ms=LONG_POLL_MS)
    broker.wait_for_requests(name, partitions)
    api.publish(topic, {"value": "new", "partition": partitions - 1})
    assert values(poll.result()) == ["new"]


def test_every_node_publishes_to_and_reads_from_all_partitions(cluster):
    topic, _ = cluster.topic_led_by(3)
    expected = [f"{node}.{partition}" for node in cluster for partition in range(12)]
    for node, broker in cluster.items():
        broker.admin.publish(topic, *({"value": f"{node}.{at}", "partition": at} for at in range(12)))
    for broker in cluster.values():
        assert sorted(values(read_all(broker.admin, topic))) == sorted(expected)


@pytest.mark.parametrize(
    ("record", "expected"),
    [
        ({"value": "a", "value_base64": "YQ=="}, (400, "invalid_request")),
        ({"key_base64": "not base64"}, (400, "invalid_request")),
        ({"timestamp_ms": -1}, (400, "invalid_request")),
        ({"valeu": "a"}, (400, "invalid_request")),
        ({"partition": 1}, (404, "partition_not_found")),
        ({"value": "x" * (1 << 20)}, (413, "batch_too_large")),
    ],
)
def test_an_invalid_record_keeps_all_from_being_published(api, record, expected):
    topic = api.create_topic()
    assert failure(api.send("POST", f"{topic}/records", {"records": [{"value": "good"}, record]})) == expected
    assert api.items(f"{topic}/records") == []


@pytest.mark.parametrize(
    "query", ["from=soon", "from=last:-1", "positions=0", "limit=0", "limit=1001", "wait_ms=30001", "form=latest"]
)
def test_an_invalid_fetch_is_rejected(api, query):
    assert failure(api.send("GET", f"{api.create_topic()}/records?{query}")) == (400, "invalid_request")


def test_a_purged_offset_is_reported_with_the_readable_range(api):
    topic = api.create_topic()
    api.publish(topic, *"abcde")
    assert api.post(f"{topic}/partitions/0/purge", before=2) == {"earliest_offset": 2}
    assert values(api.items(f"{topic}/records")) == list("cde")
    for query in ("from=1", "positions=0:6"):
        response = api.send("GET", f"{topic}/records?{query}")
        assert failure(response) == (410, "offset_out_of_range")
        assert {"earliest_offset": 2, "high_watermark": 5}.items() <= response.json()["error"].items()
    assert api.post(f"{topic}/partitions/0/purge") == {"earliest_offset": 5}


def test_a_read_from_the_earliest_record_follows_concurrent_purges(api):
    topic = api.create_topic()
    for _ in range(30):
        api.publish(topic, *"abcdefghij")

    def purge():
        for before in range(1, 300):
            api.post(f"{topic}/partitions/0/purge", before=before)

    with ThreadPoolExecutor(1) as pool:
        purging = pool.submit(purge)
        while not purging.done():
            assert api.items(f"{topic}/records", limit=1)
        purging.result()


def test_cursors_move_backwards_only_by_force(api):
    topic = api.create_topic(partitions=2)
    api.publish(topic, *({"value": value, "partition": 1} for value in "abc"))
    cursor = f"{topic}/partitions/1/cursors/billing"
    api.put(cursor, offset=3)
    assert failure(api.send("PUT", cursor, {"offset": 1})) == (412, "cursor_backwards")
    api.put(cursor, offset=1, force=True)
    assert [(one["name"], one["partition"], one["offset"]) for one in api.items(f"{topic}/cursors")] == [
        ("billing", 1, 1)
    ]
    assert api.items(f"{topic}/cursors", partition=0) == []
    api.delete(cursor)
    assert api.items(f"{topic}/cursors") == []


def test_a_request_larger_than_a_batch_keeps_its_order(api):
    topic, sent = api.create_topic(), [str(number) * 300_000 for number in range(10)]
    assert [position["offset"] for position in api.publish(topic, *sent)] == list(range(10))
    assert values(read_all(api, topic)) == sent


def test_publishes_follow_added_partitions_and_a_recreated_topic(api, pool):
    name, keyed = unique("topic"), [{"key": str(number)} for number in range(50)]
    topic = api.create_topic(name)
    publishing = pool.submit(lambda: [position for _ in range(20) for position in api.publish(topic, *keyed)])
    for partitions in (2, 3, 4):
        api.post(f"{topic}/partitions", partitions=partitions)
    acknowledged = sorted((one["partition"], one["offset"]) for one in publishing.result())
    assert sorted((one["partition"], one["offset"]) for one in read_all(api, topic)) == acknowledged
    assert {position["partition"] for position in api.publish(topic, *keyed)} == {0, 1, 2, 3}
    api.delete(topic)
    assert api.publish(api.create_topic(name), "first") == [{"partition": 0, "offset": 0}]
