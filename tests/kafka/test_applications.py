"""What frameworks, admin tools and clients with other defaults rely on."""

import struct
import time
from dataclasses import replace

import pytest

from support import brokers
from support.clients import CLIENTS
from support.records import Record, numbered
from support.waiting import concurrently, unique, until
from support.wire import SCHEMAS, Wire, batch, batches, values_in

full = pytest.mark.full
layouts = pytest.mark.parametrize("layout", ["proxied", pytest.param("single", marks=full)])
INVALID_TOPIC, INVALID_TIMESTAMP, UNSUPPORTED_VERSION, FENCED_INSTANCE_ID, INVALID_RECORD = 17, 32, 35, 82, 87


def create(wire, partitions=1, configs=None):
    configs = [{"name": name, "value": value} for name, value in (configs or {}).items()]
    topic = {"name": unique("topic"), "num_partitions": partitions, "replication_factor": -1, "configs": configs}
    [created] = wire.call("CreateTopics", topics=[topic], timeout_ms=30_000).topics
    assert created.error_code == 0, created
    return created.name


def produce_to_all(wire, topic, partitions, records):
    data = [{"name": topic, "partition_data": [{"index": index, "records": records} for index in range(partitions)]}]
    [response] = wire.call("Produce", 12, transactional_id=None, acks=-1, timeout_ms=30_000, topic_data=data).responses
    return {partition.error_code for partition in response.partition_responses}


@pytest.mark.parametrize("layout", ["single", pytest.param("proxied", marks=full)])
def test_every_client_reads_a_compacted_topic_to_its_end(cluster, clients):
    configs = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0"}
    old = numbered(0, 12, padding=100)
    # This leaves gaps at the start of the log, and at the start, in the middle and at the end of a batch.
    new = [replace(old[n], value=b"new") for n in (0, 1, 2, 4, 7, 8)] + [Record(old[11].key, None)]
    kept = [(offset, (old + new)[offset].value) for offset in [3, 5, 6, 9, 10, *range(12, 19)]]
    with Wire(cluster.address) as wire:
        topic = create(wire, configs=configs)
        assert wire.produce(topic, batch([b"no key"])).error_code == INVALID_RECORD
    for records, codec in [(old[:2], "none"), (old[2:8], "gzip"), (old[8:], "none"), (new, "none")]:
        cluster.write(topic, records, "--compression", codec)
    until(lambda: len(cluster.read(topic)) == len(kept))

    def check(client):
        assert [(one.offset, one.value) for one in clients.read(client, cluster, topic, len(kept))] == kept

    concurrently(check, CLIENTS)


@layouts
def test_a_request_may_exceed_the_frame_limit(cluster):
    with Wire(cluster.address) as wire:
        topic = create(wire, 12)
        until(lambda: produce_to_all(wire, topic, 12, batch([bytes(900_000)])) == {0})


def test_the_decompression_limit_applies_to_each_batch(wire):
    assert produce_to_all(wire, create(wire, 12), 12, batch([bytes(900_000)], "zstd")) == {0}


@pytest.mark.parametrize("codec", ["none", "zstd"])
def test_a_new_queue_takes_16_mib(single, codec):
    queue, data = unique("queue"), batch([bytes(16 << 20)], codec)
    single.cli("topic", "create", queue, "--kind", "queue")
    with Wire(single.address) as wire:
        assert wire.produce(queue, data).error_code == 0
        assert [len(value) for value in values_in(wire.fetch(queue))] == [16 << 20]


def test_large_requests_share_a_memory_budget(tmp_path):
    with brokers.single(tmp_path, kafka_request_memory_bytes="128MiB", shards_count=2) as cluster:
        before, size = cluster.nodes[1].peak_memory(), 70 << 20
        head = struct.pack(">hhihhhiih1siii", 0, 3, 7, -1, -1, 1, 0, 1, 1, b"t", 1, 0, size)
        request = (len(head) + size).to_bytes(4) + head + bytes(size)

        def send(_):
            with Wire(cluster.address) as wire:
                wire.socket.sendall(request)
                return wire.receive("Produce", 3, 7).responses[0].partition_responses[0].error_code

        assert concurrently(send, range(10)) == [3] * 10
        assert cluster.nodes[1].peak_memory() - before < 6 * size


def test_the_command_line_works_with_a_raised_frame_limit(tmp_path):
    with brokers.single(tmp_path, limits_frame_bytes="64MiB") as cluster:
        assert cluster.topics() == []


@layouts
def test_adding_partitions_loses_no_unacknowledged_record(cluster):
    with Wire(cluster.address) as wire:
        topic = create(wire)
        until(lambda: wire.produce(topic, batch([b"before"])).error_code == 0)
        cluster.cli("topic", "alter", topic, "--partitions", 2)
        wire.send_produce(topic, batch([b"after"]), acks=0)
        until(lambda: b"after" in values_in(wire.fetch(topic)))


@full
def test_a_new_topic_takes_its_first_record(proxied):
    with Wire(proxied.address) as wire:
        results = [produce_to_all(wire, create(wire, 3), 3, batch([b"v"])) for _ in range(6)]
    # The wait for elections is bounded, so a loaded machine may miss some.
    assert results.count({0}) >= 3


@layouts
def test_a_replaced_static_member_is_fenced_at_its_commit(cluster):
    with Wire(cluster.address) as wire:
        topic, (group, old) = create(wire), wire.stable_group(group_instance_id="one")
        new = wire.join(group, group_instance_id="one")
        codes = [
            wire.commit(group, topic, 0, member=one.member_id, generation=one.generation_id, group_instance_id="one")
            for one in (old, new)
        ]
    assert codes == [FENCED_INSTANCE_ID, 0]


def test_a_consumer_can_read_and_commit_what_metadata_offers(single, wire):
    queue, cache, group = unique("queue"), unique("cache"), wire.group()
    single.cli("topic", "create", queue, "--kind", "queue")
    single.cli("topic", "create", cache, "--kind", "cache")
    assert {queue, cache} & {topic.name for topic in wire.call("Metadata", topics=None).topics} == {queue}
    assert [wire.topic(name).error_code for name in (cache, "__groups")] == [INVALID_TOPIC] * 2
    assert wire.produce(queue, batch([b"v"])).error_code == 0
    assert values_in(wire.fetch(queue)) == [b"v"]
    assert (wire.commit(group, queue, 1), wire.committed(group, queue)) == (0, (1, ""))
    assert single.group(group)["lag"] == 0


def replica_counts(wire, topic):
    """Sorted pairs of the numbers of replicas and of those in sync."""
    partitions = wire.topic(topic).partitions
    assert all(one.leader_id in [-1, *one.isr_nodes] for one in partitions)
    return sorted((len(set(one.replica_nodes)), len(set(one.isr_nodes))) for one in partitions)


def test_all_replicas_are_reported_behind_one_address(proxied):
    with Wire(proxied.address) as wire:
        topic = create(wire, 4)
        until(lambda: replica_counts(wire, topic) == [(3, 3)] * 4)


@full
def test_a_dead_node_is_not_in_sync(tmp_path):
    with brokers.direct(tmp_path) as cluster, Wire(cluster.nodes[1].address) as wire:
        topic = create(wire, 3)
        cluster.nodes[3].close()
        until(lambda: replica_counts(wire, topic) == [(3, 2)] * 3)


def test_a_lagging_follower_is_not_in_sync(tmp_path):
    """The catalog keeps regarding its node as running."""
    with brokers.direct(tmp_path) as cluster, Wire(cluster.nodes[1].address) as wire:
        topic = create(wire, 3)
        until(lambda: replica_counts(wire, topic) == [(3, 3)] * 3)
        cluster.cli("settings", "set", "cluster.node_timeout=600s")
        cluster.nodes[3].close()
        until(lambda: replica_counts(wire, topic) == [(3, 2)] * 3)
        assert not any(one.offline_replicas for one in wire.topic(topic).partitions)


def test_a_produce_response_has_the_append_time(wire):
    topic = create(wire, configs={"message.timestamp.type": "LogAppendTime"})
    result = wire.produce(topic, batch([b"v"], timestamp=1))
    assert result.log_append_time_ms == batches(wire.fetch(topic).records)[0].max_timestamp > 1


def test_timestamp_bounds_are_enforced(wire):
    topic, now = create(wire, configs={"message.timestamp.after.max.ms": "3600000"}), int(time.time() * 1000)
    codes = [wire.produce(topic, batch([b"v"], timestamp=now + ms)).error_code for ms in (-(10**8), 0, 10**8)]
    assert codes == [0, 0, INVALID_TIMESTAMP]


@pytest.mark.parametrize(
    ("api", "fields"),
    [
        ("UpdateFeatures", {}),
        ("DescribeQuorum", {}),
    ],
)
def test_an_unsupported_api_gets_an_error_response(wire, api, fields):
    schema = SCHEMAS[f"{api}Request"]
    for version in range(schema.min_version, min(schema.max_version, 4) + 1):
        assert f"error_code={UNSUPPORTED_VERSION}" in repr(wire.call(api, version, **fields))


def test_a_fetch_of_an_old_record_format_gets_an_error_response(wire):
    assert {wire.fetch("any", 0, version).error_code for version in range(4)} == {UNSUPPORTED_VERSION}
