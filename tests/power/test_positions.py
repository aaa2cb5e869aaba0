"""Committed positions in a topic with fsync=interval, after a power loss has shortened its log."""

import pytest

from rig.site import start_site
from rig.volume import DROP_ALL
from rig.workloads import kafka_consumer, poll_to_end

SYNCED = 20
UNSYNCED = 100
# The new records of each topic. They end before the committed position in one, and beyond it in the other.
NEW_RECORDS = {"shorter": UNSYNCED // 2, "longer": UNSYNCED * 2}


def publish(site, topic, prefix, count):
    values = [f"{prefix}-{number}" for number in range(count)]
    site.cli("produce", topic, stdin="\n".join(values))
    return values


def read_with_cursor(site, topic):
    return site.cli("consume", topic, "--from", "cursor:reader").split()


def read_in_native_group(site, topic):
    return site.cli("consume", topic, "--group", f"native-{topic}").split()


def read_in_kafka_group(site, topic):
    with kafka_consumer(site, f"kafka-{topic}") as consumer:
        consumer.subscribe([topic])
        messages = poll_to_end(consumer, 1)
        if messages:
            consumer.commit(messages[-1], asynchronous=False)
    return [message.value().decode() for message in messages]


READERS = [read_with_cursor, read_in_native_group, read_in_kafka_group]


def commit_beyond_the_synced_records(site, topic):
    unsynced = publish(site, topic, "unsynced", UNSYNCED)
    for read in READERS:
        assert read(site, topic)[SYNCED:] == unsynced, read.__name__
    assert not read_with_cursor(site, topic)
    for group in (f"native-{topic}", f"kafka-{topic}"):
        assert site.group(group)["partitions"][0]["offset"] == SYNCED + UNSYNCED, group


def check_readers(site, topic, published):
    """Yields a description of each reader that fails or misses a new record."""
    for read in READERS:
        try:
            received = [value for value in read(site, topic) if value.startswith("new")]
        except AssertionError as error:
            yield f"{topic}: {read.__name__} failed: {error}"
        else:
            if received != published:
                yield f"{topic}: {read.__name__} got {len(received)} of {len(published)} new records"


@pytest.mark.parametrize("scenario", ["standalone", "together", "leader_only"])
def test_readers_get_every_record_published_after_a_loss(file_system, scenario, chance, tmp_path):
    with start_site(tmp_path, file_system, 1 if scenario == "standalone" else 3) as site:
        for topic in NEW_RECORDS:
            # A topic with several replicas always syncs.
            site.cli("topic", "create", topic, "--replicas", 1)
            publish(site, topic, "synced", SYNCED)
            site.cli("topic", "alter", topic, "--set", "fsync=interval(1m)")
        for topic in NEW_RECORDS:
            commit_beyond_the_synced_records(site, topic)

        leaders = {site.partitions(topic)[0]["leader"] for topic in NEW_RECORDS}
        machines = [site.nodes[node] for node in leaders] if scenario == "leader_only" else site.machines
        site.cut_power(machines)
        site.restore_power(machines, DROP_ALL, chance)
        site.start(machines)
        site.wait_healthy(notice="fewer than 3 replicas")

        failures = []
        for topic, count in NEW_RECORDS.items():
            (partition,) = site.partitions(topic)
            assert SYNCED <= partition["high_watermark"] < SYNCED + UNSYNCED, "the cut must drop only unsynced records"
            assert partition["last_possible_loss"], f"{topic} does not report its loss"
            published = publish(site, topic, "new", count)
            failures += check_readers(site, topic, published)
        assert not failures, "\n".join(failures)
        site.assert_no_damage_reported(list(NEW_RECORDS))
