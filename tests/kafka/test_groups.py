"""Consumer groups of real clients."""

import itertools

import pytest

from support.clients import CLIENTS, received, wait_balanced, wait_received
from support.records import numbered, values
from support.waiting import concurrently, unique, until

full = pytest.mark.full
PARTITIONS = 6
STATIC_CLIENTS = [client for client in CLIENTS if client != "kafkajs"]
COOPERATIVE_CLIENTS = ["kcat", "confluent-kafka", "kafka-python"]


@pytest.mark.parametrize(
    ("layout", "libraries"),
    [
        pytest.param("proxied", ["confluent-kafka"], id="short"),
        *(pytest.param(layout, CLIENTS, id=layout, marks=full) for layout in ("proxied", "single", "direct")),
    ],
)
def test_each_record_is_read_once_while_members_come_and_go(cluster, clients, libraries):
    def scenario(client):
        topic, group, members, sent = cluster.topic(PARTITIONS), unique("group"), [], []

        def join():
            members.append(clients.member(client, cluster, topic, group))
            return members[-1]

        def write():
            records = numbered(len(sent), len(sent) + 60)
            sent.extend(records)
            clients.write(client, cluster, topic, records)

        first = join()
        write()
        wait_received(members, sent)
        second = join()
        wait_balanced([first, second], PARTITIONS)
        write()
        wait_received(members, sent)
        assert second.records()
        first.stop()
        write()
        wait_received(members, sent)
        second.stop()
        described = cluster.group(group)
        assert (described["state"], described["lag"]) == ("empty", 0)

        write()
        third = join()
        wait_received(members, sent)
        assert received([third]) == values(sent[-60:])
        assert received(members) == values(sent)

    concurrently(scenario, libraries)


@full
@pytest.mark.parametrize("layout", ["single", "proxied"])
def test_different_clients_share_a_group(cluster, clients):
    # KafkaJS names its only assignor differently from all others.
    topic, group, records = cluster.topic(8), unique("group"), numbered(0, 200)
    members = [clients.member(client, cluster, topic, group, quick=True) for client in STATIC_CLIENTS]
    wait_balanced(members, 8)
    cluster.write(topic, records)
    wait_received(members, records)
    assert received(members) == values(records)


@full
@pytest.mark.parametrize("layout", ["single", "proxied"])
def test_a_cooperative_member_keeps_the_partitions_that_do_not_move(cluster, clients):
    def scenario(client):
        topic, group, records = cluster.topic(PARTITIONS), unique("group"), numbered(0, 120)
        first = clients.member(client, cluster, topic, group, cooperative=True, quick=True)
        cluster.write(topic, records[:60])
        wait_received([first], records[:60])
        second = clients.member(client, cluster, topic, group, cooperative=True, quick=True)
        wait_balanced([first, second], PARTITIONS)
        kept = first.assignment()
        cluster.write(topic, records[60:])
        wait_received([first, second], records)
        second.stop()
        wait_balanced([first], PARTITIONS)
        assert len(kept) == PARTITIONS // 2
        assert all(kept <= owned for owned in itertools.dropwhile(lambda owned: not owned, first.assignments()))

    concurrently(scenario, COOPERATIVE_CLIENTS)


@full
@pytest.mark.parametrize("layout", ["single", "proxied"])
def test_a_static_member_restarts_without_a_rebalance(cluster, clients):
    def scenario(client):
        topic, group, records = cluster.topic(PARTITIONS), unique("group"), numbered(0, 60)

        def start(instance):
            return clients.member(client, cluster, topic, group, instance=instance, quick=True)

        leader = start("one")
        wait_balanced([leader], PARTITIONS)
        follower = start("two")
        wait_balanced([leader, follower], PARTITIONS)
        history, owned, generation = leader.assignments(), follower.assignment(), cluster.group(group)["generation"]
        follower.kill()
        restarted = start("two")
        wait_balanced([leader, restarted], PARTITIONS)
        cluster.write(topic, records)
        wait_received([leader, restarted], records)
        assert (leader.assignments(), restarted.assignment()) == (history, owned)
        assert cluster.group(group)["generation"] == generation

    concurrently(scenario, STATIC_CLIENTS)


@full
def test_a_second_process_with_the_same_instance_id_fences_the_first(single, clients):
    topic, group = single.topic(), unique("group")
    first = clients.member("confluent-kafka", single, topic, group, instance="one", quick=True)
    wait_balanced([first], 1)
    second = clients.member("confluent-kafka", single, topic, group, instance="one", quick=True)
    wait_balanced([second], 1)
    until(first.process.poll, first.report)
    assert "fenced" in first.errors().lower()


@full
def test_the_partitions_of_a_crashed_member_move_after_its_session_timeout(proxied, clients):
    topic, group = proxied.topic(PARTITIONS), unique("group")
    members = [clients.member("aiokafka", proxied, topic, group, quick=True) for _ in range(2)]
    wait_balanced(members, PARTITIONS)
    members[0].kill()
    wait_balanced(members[1:], PARTITIONS)


@full
def test_a_pattern_subscription_follows_new_topics_and_partitions(proxied, clients):
    prefix, group, records = unique("pattern"), unique("group"), numbered(0, 40)
    first = proxied.topic(name=f"{prefix}.a")
    member = clients.member("confluent-kafka", proxied, f"^{prefix}[.].*", group, quick=True)
    wait_balanced([member], 1)
    proxied.cli("topic", "alter", first, "--partitions", 3)
    proxied.write(first, records[:20], "--partition", 2)
    proxied.write(proxied.topic(name=f"{prefix}.b"), records[20:])
    wait_received([member], records)
    member.stop()
    assert proxied.group(group)["lag"] == 0


def test_the_command_line_describes_a_kafka_group(single, clients):
    topic, group = single.topic(4), unique("group")
    members = [clients.member("kcat", single, topic, group, quick=True) for _ in range(2)]
    wait_balanced(members, 4)
    described = single.group(group)
    assert (described["state"], len(described["members"])) == ("stable", 2)
    owned = {}
    for partition in described["partitions"]:
        owned.setdefault(partition["owner"], []).append(partition["partition"])
    assert sorted(owned.values()) == sorted(sorted(member.assignment()) for member in members)
    assert all(owner in single.cli("group", "describe", group) for owner in owned)
    assert group in single.cli("group", "list")
    with pytest.raises(AssertionError, match="members"):
        single.cli("group", "delete", group)


def test_an_empty_group_changes_between_kafka_and_native_members(single, clients):
    topic, group, records = single.topic(), unique("group"), numbered(0, 30)
    single.write(topic, records[:20])
    assert values(single.read(topic, "--group", group, "--max", 10)) == values(records[:10])
    member = clients.member("kcat", single, topic, group)
    wait_received([member], records[10:20])
    with pytest.raises(AssertionError, match=r"(?i)kafka|protocol"):
        single.read(topic, "--group", group)
    member.stop()
    assert received([member]) == values(records[10:20])
    single.write(topic, records[20:])
    assert values(single.read(topic, "--group", group)) == values(records[20:])
