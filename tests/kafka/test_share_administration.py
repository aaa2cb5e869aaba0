"""Share groups as operators see them: their offsets, the command line, and compacted topics."""

import struct

import pytest

from support import brokers
from support.consumer_protocol import NO_TAGS, NULL, array, call, string
from support.waiting import unique, until
from support.wire import Wire

HEARTBEAT, DESCRIBE_OFFSETS, DELETE_OFFSETS = 76, 90, 92
TOPIC_AUTHORIZATION_FAILED, INVALID_REQUEST = 29, 42
PASSWORD = "correct horse"


def heartbeat(wire: Wire, group: str, topics: list[str] | None) -> tuple[int, str | None, list[list[int]]]:
    """Joins, or without topics leaves. Returns the error, and the partitions of each assigned topic."""
    body = string(group) + string("member") + struct.pack(">i", 0 if topics else -1) + NULL + array(topics, string)
    data = call(wire, HEARTBEAT, 1, body)
    code, message, _member, _epoch_and_interval = data.number("h"), data.string(), data.string(), data.read(8)
    return code, message, list(data.assignment(by_name=False).values()) if data.number("b") > 0 else []


def join(wire: Wire, group: str, *topics: str) -> list[list[int]]:
    return until(lambda: heartbeat(wire, group, list(topics))[2])


def offsets(wire: Wire, group: str, version: int) -> dict[str, list[tuple[int, ...]]]:
    """Each partition's index, start offset, leader epoch and, from version 1 on, lag."""
    data = call(wire, DESCRIBE_OFFSETS, version, array([group], lambda name: string(name) + NULL + NO_TAGS))

    def partition() -> tuple[int, ...]:
        fields = tuple(map(data.number, "iqiq" if version else "iqi"))
        assert (data.number("h"), data.string()) == (0, None)
        return data.end(fields)

    assert (data.length(), data.string()) == (1, group)
    topics = data.array(lambda: data.end((data.string(), data.read(16), data.array(partition))))
    assert (data.number("h"), data.string(), data.read()) == (0, None, NO_TAGS * 2)
    return {name: partitions for name, _, partitions in topics}


def delete_offsets(wire: Wire, group: str, *topics: str) -> list[int]:
    data = call(wire, DELETE_OFFSETS, 0, string(group) + array(topics, lambda name: string(name) + NO_TAGS))
    assert (data.number("h"), data.string()) == (0, None)
    results = data.array(lambda: data.end((data.string(), data.read(16), data.number("h"), data.string())))
    return [code for _, _, code, _ in results]


def test_offsets_have_a_lag_only_from_version_1(single, wire):
    topic, group = single.topic(), unique("group")
    single.cli("produce", topic, stdin="a\nb\n")
    join(wire, group, topic)
    single.cli("produce", topic, stdin="c\n")
    until(lambda: offsets(wire, group, 1) == {topic: [(0, 2, -1, 1)]})
    assert offsets(wire, group, 0) == {topic: [(0, 2, -1)]}


def test_deny_manage_protects_the_offsets_in_its_topic(tmp_path):
    with brokers.single(tmp_path) as cluster:
        topics = [cluster.topic(name="kept"), cluster.topic(name="other")]
        grants = ["--grant=all:topic:*", "--grant=all:group:g", "--grant=deny-manage:topic:kept"]
        cluster.cli("user", "create", "ann", *grants, stdin=PASSWORD)
        with Wire(cluster.address) as wire:
            assert wire.login("ann", PASSWORD).error_code == 0
            until(lambda: len(join(wire, "g", *topics)) == len(topics))
            heartbeat(wire, "g", None)
            assert delete_offsets(wire, "g", *topics) == [TOPIC_AUTHORIZATION_FAILED, 0]
            until(lambda: list(offsets(wire, "g", 0)) == ["kept"])


@pytest.mark.parametrize("prefix", ["plain", "orders:sink"])
def test_group_commands_identify_a_share_group(single, wire, prefix):
    topic, group = single.topic(), unique(prefix)
    join(wire, group, topic)
    for command in ("delete", "delete --if-exists", "reset --to latest", f"reset --to latest -t {topic}", "describe"):
        with pytest.raises(AssertionError, match="is a Kafka share group") as refusal:
            single.cli("group", *command.split(), group)
    remedy = str(refusal.value).partition("show it with: lockgate ")[2].split()[:5]
    assert "active" in single.cli(*remedy)


def test_share_terms_are_listed_as_overrides(single, wire):
    topic, group = single.topic(), unique("a Kafka id")
    join(wire, group, topic)
    single.cli("queue", "group", "set", topic, group, "max_attempts=7")
    assert "lease_ms=30s max_attempts=7 retry_backoff_ms=0" in single.cli("queue", "group", "list", topic)


def test_a_compacted_topic_is_skipped_with_a_warning(single, wire):
    plain, compacted, group = single.topic(2), single.topic(cleanup="compact"), unique("group")

    def is_logged() -> bool:
        assert join(wire, group, plain, compacted) == [[0, 1]]
        return f"{group} skips topic default/default/{compacted}" in single.nodes[1].log()

    until(is_logged)


def test_a_subscription_to_only_compacted_topics_is_refused_with_a_remedy(single, wire):
    topic, group = single.topic(cleanup="compact"), unique("group")
    until(lambda: heartbeat(wire, group, [topic])[0] == INVALID_REQUEST)
    assert f"{topic}, which is compacted; read it with a consumer group" in heartbeat(wire, group, [topic])[1]
    with pytest.raises(AssertionError, match="does not exist"):
        single.group(group)
