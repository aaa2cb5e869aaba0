"""The Java share consumer and kafka-share-groups.sh."""

import collections

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, ResourceType
from reference.kafka import run_tool, start_kafka

from support import brokers
from support.waiting import PATIENCE, until

from .launch import JARS

TOPIC, GROUP = "jobs", "workers"


@pytest.fixture
def cluster(request, tmp_path, monkeypatch):
    monkeypatch.setenv("LOCKGATE_KAFKA_JARS", str(JARS[max(JARS)]))
    with (brokers.LAYOUTS | {"kafka": start_kafka})[getattr(request, "param", "proxied")](tmp_path) as cluster:
        admin, values = AdminClient({"bootstrap.servers": cluster.address}), {"auto.offset.reset": "earliest"}
        entries = [
            ConfigEntry(f"share.{name}", value, incremental_operation=AlterConfigOpType.SET)
            for name, value in (values | {"delivery.count.limit": "3"}).items()
        ]
        resource = ConfigResource(ResourceType.GROUP, GROUP, incremental_configs=entries)
        admin.incremental_alter_configs([resource])[resource].result(PATIENCE)
        yield cluster


def produce(cluster, values, key=None):
    producer = Producer({"bootstrap.servers": cluster.address, "enable.idempotence": True})
    for value in values:
        producer.produce(TOPIC, str(value), key or str(value))
    assert producer.flush(PATIENCE) == 0


def tool(cluster, arguments):
    main = "org.apache.kafka.tools.consumer.group.ShareGroupCommand"
    output = run_tool(main, "--bootstrap-server", cluster.address, *arguments.split())
    return [line.split() for line in output.splitlines() if line.strip()]


def progress(cluster):
    """The sums of the start offsets and of the lags."""
    rows = tool(cluster, f"--describe --group {GROUP}")
    return [sum(int(row[at].replace("-", "0")) for row in rows if row[0] == GROUP) for at in (-2, -1)]


@pytest.mark.parametrize("cluster", ["kafka", "direct", "proxied"], indirect=True)
def test_acknowledgements_and_the_tool_work_as_on_kafka(cluster, start):
    admin = AdminClient({"bootstrap.servers": cluster.address})
    admin.create_topics([NewTopic(TOPIC, 3)])[TOPIC].result(PATIENCE)
    produce(cluster, ["a", "b,RELEASE", "c,REJECT", "d,RENEW", "e,RELEASE,RELEASE,RELEASE"])
    expected = "a 1 ACCEPT, b 1 RELEASE, b 2 ACCEPT, c 1 REJECT, d 1 ACCEPT, d 1 RENEW"
    expected = [f"{line} true" for line in [*expected.split(", "), *(f"e {count} RELEASE" for count in (1, 2, 3))]]
    sharer = start("sharer", cluster.address, GROUP, TOPIC)
    sharer.until(lambda: len(sharer.lines()) >= len(expected))
    assert tool(cluster, "--list --state")[1:] == [[GROUP, "Stable"]]
    assert tool(cluster, f"--describe --members --group {GROUP}")[1][-1] == f"{TOPIC}:0,1,2"
    assert progress(cluster)[1] == 0
    sharer.send("")
    sharer.finish()
    assert sorted(sharer.lines()) == expected

    tool(cluster, f"--reset-offsets --group {GROUP} --topic {TOPIC} --to-earliest --execute")
    assert progress(cluster) == [0, 5]
    tool(cluster, f"--delete-offsets --group {GROUP} --topic {TOPIC}")
    assert progress(cluster) == [0, 0]
    tool(cluster, f"--delete --group {GROUP}")
    assert tool(cluster, "--list") == []


def test_every_record_is_accepted_once_while_leaders_are_killed(cluster, start):
    cluster.topic(6, TOPIC)
    sharers, total = [start("sharer", cluster.address, GROUP, TOPIC) for _ in range(2)], 0

    def lines():
        return [line.split() for sharer in sharers for line in sharer.check() or sharer.lines()]

    for victim in [None, *(cluster.nodes[number] for number in (3, 2, 4))]:
        produce(cluster, range(total, total + 5000))
        if victim:
            victim.kill()
        produce(cluster, range(total + 5000, total + 10_000))
        total += 10_000
        sharers[0].until(lambda total=total: len({line[0] for line in lines()}) == total)
        sharers[0].until(lambda total=total: progress(cluster) == [total, 0])
        if victim:
            victim.start()
            brokers.wait_formed(cluster)
    assert set(collections.Counter(line[0] for line in lines() if line[3] == "true").values()) == {1}


def test_a_group_has_the_key_order_and_the_dead_letters_of_its_work_group(cluster, start):
    cluster.topic(name="dead")
    cluster.topic(name=TOPIC)
    tool(cluster, f"--reset-offsets --group {GROUP} --topic {TOPIC} --to-earliest --execute")
    cluster.cli("queue", "group", "set", TOPIC, GROUP, "dead_letter=dead", "ordering=key")
    produce(cluster, ["a,RELEASE", "b,REJECT", "c"], key="same")
    sharer = start("sharer", cluster.address, GROUP, TOPIC)
    sharer.until(lambda: len(sharer.lines()) == 4)
    assert [line[:3] for line in sharer.lines()] == ["a 1", "a 2", "b 1", "c 1"]
    assert [record.value for record in until(lambda: cluster.read("dead"))] == [b"b,REJECT"]
    assert GROUP in cluster.cli("queue", "stats", TOPIC)


def test_a_consumer_keeps_its_other_topics_when_some_are_or_become_compacted(cluster, start):
    topics = [cluster.topic(name=TOPIC), cluster.topic(name="altered"), cluster.topic(cleanup="compact")]
    cluster.cli("produce", "altered", stdin="first\n")
    sharer = start("sharer", cluster.address, GROUP, ",".join(topics))
    sharer.until(sharer.lines)
    cluster.cli("topic", "alter", "altered", "--set=cleanup=compact")
    assert tool(cluster, f"--describe --members --group {GROUP}")[1][-1] == f"{TOPIC}:0"
    produce(cluster, ["second"])
    sharer.until(lambda: "second 1 ACCEPT true" in sharer.lines())
