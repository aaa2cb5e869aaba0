"""Consumers read from the replica in their zone: behind a gateway without a setting, and otherwise with a rack."""

import json
import signal
import urllib.request

import pytest

from support import brokers
from support.records import numbered, values
from support.waiting import PATIENCE, unique, until
from support.wire import Wire, batch
from support.zones import zones

RECORDS = numbered(0, 100, padding=1000)
BYTES = sum(len(record.value) for record in RECORDS)
CONSUMED = 'lockgate_cross_zone_bytes_total{purpose="consume"}'


@pytest.fixture(scope="module")
def gateway(tmp_path_factory):
    with zones(tmp_path_factory.mktemp("gateway"), has_gateway=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def addressed(tmp_path_factory):
    with zones(tmp_path_factory.mktemp("addressed"), has_gateway=False) as cluster:
        yield cluster


def filled(cluster, leader):
    topic = cluster.topic_led_by(leader)
    cluster.write(topic, RECORDS)
    cluster.sync()
    return topic


def count_over_http(cluster, topic):
    topics = f"http://{cluster.address}/v1/tenants/default/namespaces/default/topics"
    url = f"{topics}/{topic}/records?from=earliest&limit={len(RECORDS)}"
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {cluster.nodes[1].key}"})
    with urllib.request.urlopen(request, timeout=PATIENCE) as response:
        return len(json.load(response)["items"])


@pytest.mark.xdist_group("zones-gateway")
def test_a_gateway_serves_every_protocol_from_its_replica_until_it_is_switched_off(gateway, clients):
    topic = filled(gateway, leader=2)
    readers = {
        "native": lambda: len(gateway.read(topic)),
        "kafka": lambda: len(clients.read("confluent-kafka", gateway, topic, len(RECORDS))),
        "http": lambda: count_over_http(gateway, topic),
    }

    def traffic(read):
        local, remote = gateway.served_by_follower(1), gateway.counter(CONSUMED)
        assert read() == len(RECORDS)
        return gateway.served_by_follower(1) - local, gateway.counter(CONSUMED) - remote

    for protocol, read in readers.items():
        local, remote = traffic(read)
        assert local >= BYTES > 20 * remote, protocol
    gateway.cli("settings", "set", "routing.follower_reads=off")
    gateway.sync()
    for protocol, read in readers.items():
        local, remote = traffic(read)
        assert (local, remote >= BYTES) == (0, True), protocol


@pytest.mark.xdist_group("zones-addressed")
@pytest.mark.parametrize(("zone", "follower"), [("a", None), ("b", 2), ("c", 3), ("elsewhere", None), (None, None)])
def test_a_client_reads_from_the_broker_of_the_zone_that_it_names(addressed, clients, zone, follower):
    topic = filled(addressed, leader=1)
    readers = {
        "native": lambda: addressed.read(topic, *(["--zone", zone] if zone else [])),
        "kafka": lambda: clients.read("kcat", addressed, topic, len(RECORDS), **({"rack": zone} if zone else {})),
    }
    for protocol, read in readers.items():
        before = {node: addressed.served_by_follower(node) for node in addressed.nodes}
        assert values(read()) == values(RECORDS)
        served = [node for node in addressed.nodes if addressed.served_by_follower(node) - before[node] >= BYTES]
        assert served == ([follower] if follower else []), protocol


@pytest.mark.xdist_group("zones-addressed")
def test_a_consumer_that_returns_after_each_response_is_referred_again(addressed):
    topic = filled(addressed, leader=1)
    with Wire(addressed.nodes[1].address) as wire:
        referrals = [wire.fetch(topic, offset, rack_id="b").preferred_read_replica for offset in (0, 10, 10, 20)]
    assert referrals == [2, 2, -1, -1]


@pytest.mark.xdist_group("zones-addressed")
@pytest.mark.parametrize(("node", "rack"), [(1, "a"), (2, "b")])
def test_a_fetch_reports_every_publish_that_precedes_it(addressed, node, rack):
    topic = filled(addressed, leader=1)
    with Wire(addressed.nodes[1].address) as writer, Wire(addressed.nodes[node].address) as reader:
        for end in range(len(RECORDS), len(RECORDS) + 60, 2):
            assert reader.fetch(topic, end, rack_id=rack, max_wait_ms=0).high_watermark == end
            for _ in range(2):
                assert writer.produce(topic, batch([b"x"])).error_code == 0
            part = reader.fetch(topic, end, rack_id=rack, max_wait_ms=0)
            assert part.high_watermark == end + 2


@pytest.mark.full
def test_a_follower_that_is_cut_off_reports_no_end(tmp_path):
    with zones(tmp_path, has_gateway=False, can_cut=True) as cluster:
        topic, end = filled(cluster, leader=1), len(RECORDS)
        with Wire(cluster.nodes[1].address) as writer, Wire(cluster.nodes[2].address) as reader:
            until(lambda: reader.fetch(topic, end, rack_id="b", max_wait_ms=100).high_watermark == end)
            cluster.links.cut_off.add(2)
            assert writer.produce(topic, batch([b"x"])).error_code == 0
            assert reader.fetch(topic, end, rack_id="b", max_wait_ms=100).high_watermark == -1


@pytest.mark.full
def test_a_leader_does_not_refer_to_a_lagging_follower(tmp_path):
    with zones(tmp_path, has_gateway=False, can_cut=True) as cluster, Wire(cluster.nodes[1].address) as writer:
        topic, referrals = filled(cluster, leader=1), []
        cluster.links.delays[2] = 1.2

        def lags():
            writer.produce(topic, batch([b"x"]))
            return 2 not in writer.topic(topic).partitions[0].isr_nodes

        def sample():
            until(lags)
            with Wire(cluster.nodes[1].address) as reader:
                referral = reader.fetch(topic, rack_id="b").preferred_read_replica
            if lags():
                referrals.append(referral)
            return len(referrals) == 10

        until(sample)
        # The follower may have caught up for a moment.
        assert referrals.count(-1) >= 9


@pytest.mark.full
def test_a_gateway_is_listed_as_the_private_replica_of_its_zone(tmp_path):
    private = {"broker_visibility": "private"}
    roles = [{"node_zone": "a"}, {"node_zone": "b"} | private, {"node_zone": "c"}]
    gateway = {"node_zone": "b", "node_roles": "controller"}
    nodes = brokers.founders(tmp_path, [*roles, gateway, gateway], {"placement_balance": "off"})
    with brokers.running(nodes, nodes[1].address) as cluster, Wire(nodes[1].address) as wire:
        until(lambda: sum(node["eligible"] for node in cluster.json("cluster", "status")["nodes"]) == 3)
        topic = cluster.topic(prefer_leader="zone=a")
        cluster.write(topic, RECORDS)
        until(lambda: (one := wire.topic(topic).partitions[0]).leader_id == 1 and len(one.isr_nodes) == 3)
        [listed] = set(wire.topic(topic).partitions[0].replica_nodes) - {1, 3}
        assert listed in (4, 5)
        until(lambda: wire.fetch(topic, rack_id="b").preferred_read_replica == listed)
        with Wire(nodes[listed].address) as reader:
            assert reader.fetch(topic, rack_id="b").records


@pytest.mark.full
def test_a_stopped_broker_is_listed_only_as_fenced(tmp_path):
    with brokers.direct(tmp_path) as cluster, Wire(cluster.nodes[1].address) as wire:

        def listed():
            return sorted(broker.node_id for broker in wire.call("Metadata", topics=[]).brokers)

        def described(fenced):
            response = wire.call("DescribeCluster", 2, endpoint_type=1, include_fenced_brokers=fenced)
            return {broker.broker_id: broker.is_fenced for broker in response.brokers}

        cluster.nodes[2].kill()
        until(lambda: listed() == [1, 3])
        assert (described(False), described(True)) == ({1: False, 3: False}, {1: False, 2: True, 3: False})
        cluster.nodes[2].start()
        until(lambda: listed() == [1, 2, 3])


@pytest.mark.full
def test_a_broker_that_is_shutting_down_is_not_listed(tmp_path):
    with zones(tmp_path, has_gateway=False, shards_count=1) as cluster, Wire(cluster.nodes[1].address) as wire:
        topic = cluster.topic_led_by(1)
        cluster.nodes[2].process.send_signal(signal.SIGINT)
        until(lambda: "node 2 is draining" in cluster.nodes[1].log())
        response = wire.call("Metadata", 9, topics=[{"name": topic}])
        assert sorted(broker.node_id for broker in response.brokers) == [1, 3]
        assert response.topics[0].partitions[0].offline_replicas == [2]


@pytest.mark.full
def test_a_drained_broker_is_listed_until_it_begins_to_shut_down(tmp_path):
    with zones(tmp_path, has_gateway=False, shards_count=1) as cluster, Wire(cluster.nodes[1].address) as wire:

        def listed():
            return sorted(broker.node_id for broker in wire.call("Metadata", 9, topics=[]).brokers)

        cluster.cli("node", "drain", 2)
        cluster.sync()
        assert listed() == [1, 2, 3]
        cluster.nodes[2].process.send_signal(signal.SIGINT)
        until(lambda: listed() == [1, 3])
        assert "node 2 is left" not in cluster.nodes[1].log()
        until(lambda: "node 2 is left" in cluster.nodes[1].log())


@pytest.mark.xdist_group("zones-addressed")
def test_a_failing_partition_is_referred_although_other_fetches_omit_it(addressed):
    failing, served = filled(addressed, leader=1), filled(addressed, leader=3)
    with Wire(addressed.nodes[3].address) as wire:

        def referral():
            wire.fetch(served, rack_id="elsewhere")
            return wire.fetch(failing, rack_id="elsewhere").preferred_read_replica

        until(lambda: referral() == 1)


@pytest.mark.full
def test_a_failing_follower_diverts_a_partition_that_the_next_fetch_omits(tmp_path):
    with zones(tmp_path, has_gateway=False, can_cut=True) as cluster, Wire(cluster.nodes[2].address) as wire:
        topic = filled(cluster, leader=1)
        until(lambda: wire.fetch(topic, rack_id="b").records)
        cluster.links.cut_off.add(2)

        def referral():
            wire.fetch("missing", rack_id="b")
            part = wire.fetch(topic, len(RECORDS), rack_id="b")
            assert part.error_code == 0
            return part.preferred_read_replica

        until(lambda: referral() == 3)


@pytest.mark.full
def test_a_follower_does_not_refer_to_a_dead_leader(tmp_path):
    with zones(tmp_path, has_gateway=False, can_cut=True) as cluster:
        topic = filled(cluster, leader=1)
        with Wire(cluster.nodes[2].address) as wire:

            def fetch():
                part = wire.fetch(topic, rack_id="b")
                assert part.preferred_read_replica != 1
                return part

            until(lambda: fetch().records)
            # This delays the election until a fetch has failed.
            cluster.links.cut_off.add(3)
            cluster.nodes[1].kill()
            until(lambda: fetch().error_code)
            cluster.links.cut_off.clear()
            until(lambda: fetch().records)


@pytest.mark.full
def test_an_isolated_follower_refers_a_new_connection_to_another_broker(tmp_path):
    with zones(tmp_path, has_gateway=False, can_cut=True) as cluster:
        topic = filled(cluster, leader=1)
        cluster.links.cut_off.add(2)
        with Wire(cluster.nodes[2].address) as wire:
            until(lambda: wire.call("Metadata", 9, topics=[{"name": topic}]).topics[0].partitions[0].leader_id < 0)
        with Wire(cluster.nodes[2].address) as wire:
            until(lambda: wire.fetch(topic, rack_id="b").preferred_read_replica in (1, 3))


@pytest.mark.full
@pytest.mark.parametrize(
    ("client", "fault"),
    # kcat's librdkafka 2.0 waits five minutes for a follower that has died.
    [
        ("kcat", "cut"),
        ("kcat", "kill-leader"),
        *(("confluent-kafka", f) for f in ("cut", "kill-follower", "kill-leader")),
    ],
)
def test_a_consumer_with_a_rack_reads_each_record_once_through_a_fault(tmp_path, clients, client, fault):
    with zones(tmp_path, has_gateway=False, can_cut=True) as cluster:
        topic, sent = cluster.topic_led_by(1), []
        member = clients.member(client, cluster, topic, unique("group"), rack="b", quick=True, outage=True)
        cluster.address = cluster.nodes[3].address

        def send_and_receive():
            records = numbered(len(sent), len(sent) + 10)
            cluster.write(topic, records)
            sent.extend(records)
            member.until(lambda: len(member.records()) >= len(sent))
            return True

        until(lambda: send_and_receive() and cluster.served_by_follower(2))
        if fault == "cut":
            cluster.links.cut_off.add(2)
        else:
            cluster.nodes[2 if fault == "kill-follower" else 1].kill()
        send_and_receive()
        cluster.links.cut_off.clear()
        send_and_receive()
        assert values(member.records()) == values(sent)
