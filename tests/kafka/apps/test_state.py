"""Stream processors restore their state from a compacted changelog.

Each program keeps a basket, a set of items, per key. An event adds an item, or deletes the basket if the item is null.
The program then prints the key and its basket. Repeated events do not change the result.
"""

import json

import pytest

from support.records import Record

from .topics import compact, is_committed, kill_leader

PARTITIONS = 8  # Faust's default for a changelog, which must match the source topic.
KEYS = [f"key-{n}" for n in range(64)]
GROUP = "shop"


@pytest.mark.parametrize("framework", ["faust", "quix"])
def test_state_is_restored_from_a_compacted_changelog(cluster, start, framework):
    topic, expected = cluster.topic(PARTITIONS), {}

    def publish(keys, item):
        cluster.write(topic, [Record(key.encode(), json.dumps({"item": item}).encode()) for key in keys])
        expected.update({key: item and [*(expected.get(key) or []), item] for key in keys})

    def start_ready():
        """Faust resumes fetching before its recovery ends, and then discards the events that it has queued."""
        application = start(framework, cluster.address, topic, GROUP)
        if framework == "faust":
            application.until(lambda: "Worker ready" in application.err.read_text(errors="replace"))
        return application

    def wait_processed():
        first.until(lambda: dict(map(json.loads, first.lines())) == expected)
        first.until(lambda: is_committed(cluster, GROUP, topic))

    first = start_ready()
    publish(KEYS, "apple")
    wait_processed()
    [changelog] = [name for name in cluster.topics() if "changelog" in name]
    publish(KEYS[::2], "bean")
    kill_leader(cluster, changelog)
    publish(KEYS[::3], "corn")
    publish(KEYS[::5], None)
    wait_processed()
    first.stop()
    compact(cluster, changelog)
    assert sum(record.value is None for record in cluster.read(changelog)) == len(KEYS[::5])

    second = start_ready()
    publish(KEYS, "date")
    second.until(lambda: len(second.lines()) >= len(KEYS))
    # One line per key shows that the state came from the changelog, and not from replaying the source topic.
    assert sorted(map(json.loads, second.lines())) == sorted(map(list, expected.items()))
