"""Counts in requests are bounded, and the widest topics are usable."""

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from support.api import LONG_POLL_MS, Api, failure, unique, values
from support.broker import Broker
from support.waiting import until

JSON = {"Content-Type": "application/json"}
MAX_PARTITIONS = 1024


@pytest.fixture(scope="module")
def wide(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Broker]:
    """A broker of its own, so that thousands of partitions do not slow down other tests."""
    with Broker(tmp_path_factory.mktemp("wide")) as broker:
        yield broker


def peak_bytes(broker: Broker) -> int:
    match = re.search(r"VmHWM:\s+(\d+) kB", Path(f"/proc/{broker.process.pid}/status").read_text())
    assert match
    return int(match[1]) << 10


def array(item: str, count: int) -> str:
    return f"[{','.join([item] * count)}]"


def records(count: int, headers: int) -> str:
    header = '{"name":""}'
    record = f'{{"headers":{array(header, headers)}}}' if headers else "{}"
    return f'{{"records":{array(record, count)}}}'


@pytest.mark.parametrize(
    ("count", "headers", "limit", "text"),
    [
        (1_000_000, 0, 10_000, "1000000 items in `records`"),
        (1, 700_000, 10_000, "700000 items in `records[0].headers`"),
        (1_000, 700, 250_000, "701000 items in all arrays"),
    ],
)
def test_too_many_items_are_rejected_before_they_are_stored(
    tmp_path: Path, count: int, headers: int, limit: int, text: str
) -> None:
    with Broker(tmp_path) as broker:
        topic, body = broker.admin.create_topic(), records(count, headers)
        before = peak_bytes(broker)
        response = broker.admin.send("POST", f"{topic}/records", data=body, headers=JSON)
        assert failure(response) == (400, "invalid_request")
        error = response.json()["error"]
        assert error["limit"] == limit
        assert text in error["message"]
        # The body is held in pieces and then joined.
        assert peak_bytes(broker) - before < 3 * len(body) + (24 << 20)


def test_the_most_records_and_headers_are_accepted(api: Api) -> None:
    response = api.send("POST", f"{api.create_topic()}/records", data=records(10_000, 24), headers=JSON)
    assert len(response.json()["items"]) == 10_000


@pytest.mark.parametrize(
    ("method", "route", "body", "limit"),
    [
        ("POST", "{topic}/groups/default/settle", {"receipts": [""] * 10_001}, 10_000),
        ("POST", "{topic}/groups/default/extend", {"receipts": [""] * 10_001}, 10_000),
        ("POST", "{topic}/cache/get", {"keys": [""] * 10_001}, 100),
        ("POST", "/v1/roles", {"name": "many", "grants": [""] * 10_001}, 10_000),
        ("PUT", "/v1/tenants/acme/identity-providers/many", {"jwks": {"keys": [{"x5c": [0] * 10_001}]}}, 10_000),
        ("GET", "/v1/nodes?" + "label=a%3Db&" * 101, None, 100),
        ("GET", "{topic}/records?positions=" + "0:0," * 1025, None, 1024),
    ],
    ids=["settle", "extend", "keys", "grants", "nested", "parameters", "positions"],
)
def test_every_list_has_a_limit(api: Api, method: str, route: str, body: object, limit: int) -> None:
    response = api.send(method, route.format(topic=api.create_queue()), body)
    assert failure(response) == (400, "invalid_request")
    assert response.json()["error"]["limit"] == limit


def test_a_count_that_the_catalog_limits_is_reported_as_such(api: Api) -> None:
    grants = [f"publish:topic:t{number}" for number in range(1001)]
    response = api.send("POST", "/v1/api-keys", {"name": unique("key"), "grants": grants})
    assert (*failure(response), response.json()["error"]["limit"]) == (429, "limit_reached", 1000)


def test_a_fetch_waits_on_every_partition_of_the_widest_stream(wide: Broker, pool: ThreadPoolExecutor) -> None:
    topic, name = wide.admin.create_topic(partitions=MAX_PARTITIONS), unique("reader")
    reader = wide.admin.using(wide.admin.create_key(name, "subscribe:topic:*"))
    fetched = pool.submit(reader.items, f"{topic}/records", wait_ms=LONG_POLL_MS)
    wide.wait_for_requests(name, MAX_PARTITIONS)
    wide.admin.publish(topic, {"value": "last", "partition": MAX_PARTITIONS - 1})
    assert values(fetched.result()) == ["last"]


def test_a_watch_waits_on_every_partition_of_the_widest_cache(wide: Broker, pool: ThreadPoolExecutor) -> None:
    topic, name = wide.admin.create_topic(kind="cache", partitions=MAX_PARTITIONS), unique("watcher")
    watcher = wide.admin.using(wide.admin.create_key(name, "subscribe:topic:*"))
    after = watcher.get(f"{topic}/cache/changes")["next"]
    changes = pool.submit(watcher.items, f"{topic}/cache/changes", after=after, wait_ms=LONG_POLL_MS)
    wide.wait_for_requests(name, MAX_PARTITIONS)
    wide.admin.put(f"{topic}/cache/entry", key="key", value="value")
    assert values(changes.result()) == ["value"]


def test_a_lease_finds_the_only_message_of_the_widest_queue(wide: Broker) -> None:
    queue = wide.admin.create_queue(partitions=MAX_PARTITIONS, lease_ms="1h")
    # A lease ends its search early if partitions are still starting.
    until(lambda: not wide.admin.counts(queue)["unavailable_partitions"])
    for partition in range(0, MAX_PARTITIONS, 256):
        wide.admin.publish(queue, {"value": str(partition), "partition": partition})
        assert values(wide.admin.lease(queue)) == [str(partition)]
