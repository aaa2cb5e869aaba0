"""Every client reads what every other writes."""

import time
from dataclasses import replace

import pytest

from support.clients import CLIENTS, ClientError
from support.records import Record, numbered, values
from support.waiting import concurrently, until
from support.wire import CODECS, batches

full = pytest.mark.full
HOUR = 3_600_000
BINARY = bytes(byte for byte in range(256) if byte not in b"\t\n")


def now():
    return int(time.time() * 1000)


def samples(writer):
    """The records that a writer's interface can express."""
    records = [
        Record(b"key", b"value"),
        Record(None, b"no key"),
        Record(b"tombstone", None),
        Record(BINARY, BINARY),
        Record("ключ".encode(), "値".encode(), (("trace", b"1"), ("trace", b"2"), ("größe", b"\xff\x01"), ("e", b""))),
    ]
    if writer not in ("kafka-python", "kafkajs"):
        records.append(Record(b"null header", b"v", (("null", None),)))
    if writer != "kcat":
        # Explicit timestamps on both sides of the default ones, out of order.
        records += [Record(b"", b""), Record(b"past", b"v", timestamp=now() - HOUR), Record(b"default", b"v")]
        records.append(Record(b"future", b"v", timestamp=now() + HOUR // 2))
    return records


def write(clients, writer, cluster, topic, records, codec=None):
    if writer == "native":
        cluster.write(topic, records, "--compression", codec or "none")
    else:
        clients.write(writer, cluster, topic, records, **({"codec": codec} if codec else {}))


def assert_all_read(clients, readers, cluster, topic, stored):
    def check(reader):
        read = clients.read(reader, cluster, topic, len(stored))
        assert read == stored
        assert [record.offset for record in read] == list(range(len(stored)))

    concurrently(check, readers)


@pytest.mark.parametrize("layout", ["proxied", pytest.param("single", marks=full)])
def test_keys_nulls_headers_and_timestamps_are_identical_in_all_clients(cluster, clients):
    topic, sent, start = cluster.topic(), [], now()
    for writer in ["native", *CLIENTS]:
        records = samples(writer)
        write(clients, writer, cluster, topic, records)
        sent += records
    stored = cluster.read(topic)
    for record, found in zip(sent, stored, strict=True):
        assert found == replace(record, partition=0, timestamp=record.timestamp or found.timestamp)
        assert record.timestamp or start <= found.timestamp <= now()
    assert_all_read(clients, CLIENTS, cluster, topic, stored)


@pytest.mark.parametrize("codec", [pytest.param(codec, marks=[] if codec == "zstd" else full) for codec in CODECS[1:]])
def test_batches_are_stored_and_delivered_in_the_producers_codec(single, clients, wire, codec):
    # KafkaJS includes only gzip.
    able = [client for client in CLIENTS if client != "kafkajs" or codec == "gzip"]
    topic, records = single.topic(), numbered(0, 40, padding=2000)
    concurrently(lambda writer: write(clients, writer, single, topic, records, codec), ["native", *able])
    stored = single.read(topic)
    assert sorted(values(stored)) == sorted(values(records) * (len(able) + 1))
    delivered = batches(wire.fetch(topic).records)
    assert sum(batch.records_count for batch in delivered) == len(stored)
    assert {CODECS[batch.compression_type] for batch in delivered} == {codec}
    assert_all_read(clients, able, single, topic, stored)


@pytest.mark.parametrize("codec", [None, "gzip"])
def test_a_wrong_max_timestamp_from_kafkajs_is_repaired(single, clients, wire, codec):
    topic, past = single.topic(), now() - HOUR
    write(clients, "kafkajs", single, topic, [Record(b"a", b"1", timestamp=past), Record(b"b", b"2")], codec)
    stored = single.read(topic)
    [batch] = batches(wire.fetch(topic).records)
    assert batch.validate_crc()
    assert stored[0].timestamp == past < stored[1].timestamp == batch.max_timestamp
    assert wire.list_offset(topic, past + 1).offset == 1


@full
def test_append_timestamps_replace_the_producers(single, clients):
    topic, start = single.topic(timestamps="append"), now()
    record = Record(b"key", b"value", timestamp=start - HOUR)
    concurrently(lambda writer: clients.write(writer, single, topic, [record]), CLIENTS)
    stored = single.read(topic)
    assert [start <= record.timestamp <= now() for record in stored] == [True] * len(CLIENTS)
    assert_all_read(clients, CLIENTS, single, topic, stored)


@full
@pytest.mark.parametrize("layout", ["direct", "proxied"])
def test_offsets_are_found_by_time(cluster, clients):
    topic, start = cluster.topic(), now() - HOUR
    for times in ([0, 10, 20], [30, 40, 50]):
        cluster.write(topic, [Record(value=b"v" * 200, timestamp=start + time) for time in times], "-z", "gzip")

    def check(client):
        found = [clients.call(client, cluster, "offset", topic, timestamp=start + time)[0] for time in (-5, 35, 51)]
        # KafkaJS substitutes the high watermark for "no such record".
        assert found == [0, 4, 6 if client == "kafkajs" else -1]

    concurrently(check, CLIENTS)


@full
def test_a_record_near_the_clients_default_limit_fits_a_default_topic(proxied, clients):
    def check(client):
        topic = proxied.topic()
        record = Record(b"k", b"x" * (998_000 if client in ("kcat", "confluent-kafka") else (1 << 20) - 200))
        clients.write(client, proxied, topic, [record])
        assert values(clients.read(client, proxied, topic, 1)) == [record.value]

    concurrently(check, CLIENTS)


@full
@pytest.mark.parametrize("layout", ["single", "proxied"])
def test_a_backlog_larger_than_a_fetch_response_is_read(cluster, clients):
    topic = cluster.topic(40)
    records = [replace(record, partition=n % 40) for n, record in enumerate(numbered(0, 120, padding=100_000))]
    cluster.write(topic, records)

    def check(client):
        assert sorted(values(clients.read(client, cluster, topic, len(records)))) == values(records)

    concurrently(check, CLIENTS)


@full
def test_a_record_above_the_topics_limit_is_an_error(single, clients):
    topic = single.topic(max_batch_bytes="4KiB")

    def check(client):
        with pytest.raises(ClientError, match=r"(?i)too.?large"):
            clients.write(client, single, topic, [Record(b"k", b"x" * 8192)])

    concurrently(check, CLIENTS)
    assert single.read(topic) == []


@full
def test_murmur2_clients_choose_the_same_partitions_as_the_native_one(single, clients):
    def partitions(writer):
        topic = single.topic(7)
        write(clients, writer, single, topic, numbered(0, 50))
        return {record.key: record.partition for record in single.read(topic)}

    native, *others = concurrently(partitions, ["native", "kafka-python", "aiokafka", "kafkajs"])
    assert others == [native] * 3


@full
@pytest.mark.parametrize("layout", ["single", "proxied"])
def test_an_idempotent_producer_continues_after_its_topic_is_recreated(cluster, clients):
    def check(client):
        topic, records = cluster.topic(), numbered(0, 40)
        producer = clients.start(client, cluster, "produce", topic, idempotent=True)
        producer.send(records[:20])
        producer.until(lambda: len(cluster.read(topic)) == 20)
        cluster.cli("topic", "delete", topic)
        cluster.topic(name=topic)
        until(lambda: cluster.partitions(topic)[0]["leader"])
        producer.send(records[20:])
        producer.finish()
        assert values(cluster.read(topic)) == values(records[20:])

    # kcat buffers its input, so the test cannot tell which records precede the deletion.
    concurrently(check, CLIENTS[1:])
