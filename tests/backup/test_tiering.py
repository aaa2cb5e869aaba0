"""A stream whose older records are only in the store."""

import json
import random

from hooks import flush
from support.api import topic_path
from support.waiting import until

from rig.brokers import TRANSFER_TIMEOUT, kcat, local_bytes, records, standalone

COUNT = 16_000
VALUE_BYTES = 1024
FIRST_TIMESTAMP_MS = 1_700_000_000_000
# An offset that is evicted, and a time between its record and the one before.
REMOTE_OFFSET = 5_000
REMOTE_TIME_MS = FIRST_TIMESTAMP_MS + 10 * REMOTE_OFFSET - 5
PATH = f"{topic_path('events')}/records"


def read_native(node):
    (found,) = records(node, "events", "--from", f"time:{REMOTE_TIME_MS}", "--max", 1)
    return [(one["offset"], one["timestamp"], one["value"]) for one in records(node, "events")], found["offset"]


def read_http(node):
    (found,) = until(lambda: node.admin.items(PATH, limit=1, wait_ms=5000, **{"from": f"time:{REMOTE_TIME_MS}"}))
    read, positions = [], "0:0"
    while len(read) < COUNT:
        page = node.admin.get(PATH, positions=positions, limit=1000, wait_ms=15_000)
        assert page["items"], f"no records at {positions}"
        read += [(one["offset"], one["timestamp_ms"], one["value"]) for one in page["items"]]
        positions = page["next"]
    return read, found["offset"]


def read_kafka(node):
    found = kcat(node, "-Q", "-t", f"events:0:{REMOTE_TIME_MS}").split()[-1]
    lines = kcat(node, "-C", "-t", "events", "-p", 0, "-o", "beginning", "-e", "-f", r"%o %T %s\n").splitlines()
    return [(int(offset), int(time), value) for offset, time, value in map(str.split, lines)], int(found)


def test_every_protocol_reads_and_searches_evicted_records(access, tmp_path):
    expected = [(at, FIRST_TIMESTAMP_MS + 10 * at, random.randbytes(VALUE_BYTES // 2).hex()) for at in range(COUNT)]
    with standalone(tmp_path / "broker", access) as node:
        node.cli("topic", "create", "events", "--set", "segment_bytes=1MiB")
        lines = (json.dumps({"timestamp": time, "value": value}) for _, time, value in expected)
        node.cli("produce", "events", "--format", "json", stdin="\n".join(lines))
        flush([node])
        assert local_bytes(node) >= COUNT * VALUE_BYTES

        node.cli("topic", "alter", "events", "--set", "local_retention_bytes=1MiB")
        until(lambda: local_bytes(node) < COUNT * VALUE_BYTES // 3, TRANSFER_TIMEOUT)
        (partition,) = node.json("topic", "describe", "events")["partitions"]
        assert (partition["earliest_offset"], partition["high_watermark"]) == (0, COUNT)
        assert partition["size_bytes"] < COUNT * VALUE_BYTES // 3

        for read in (read_native, read_http, read_kafka):
            # Empties the broker's caches, so that each protocol reads from the store.
            node.restart()
            found, offset = read(node)
            assert offset == REMOTE_OFFSET, read.__name__
            assert found == expected, read.__name__
            until(lambda: node.metric("lockgate_object_store_downloaded_bytes_total") > COUNT * VALUE_BYTES // 2)
