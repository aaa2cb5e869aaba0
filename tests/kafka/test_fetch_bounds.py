"""A consumer that gets no records still learns how its partition's bounds move."""

from support.transactions import NEW, READ_COMMITTED, Brokers, start
from support.wire import batch

# Together, these fetches are shorter than the broker's own long poll.
FETCHES, WAIT_MS = 12, 500


def fetches(wire, topic, offset, **options):
    for _ in range(FETCHES):
        partition = wire.fetch(topic, offset, max_wait_ms=WAIT_MS, **options)
        assert (partition.error_code, bytes(partition.records)) == (0, b"")
        yield partition.log_start_offset, partition.last_stable_offset, partition.high_watermark


def test_the_high_watermark_moves_behind_an_open_transaction(single, wire):
    topic = single.topic()
    with Brokers(single.address) as brokers:
        producer = start(brokers, NEW)
        for end in range(3):
            assert (0, 0, end) in fetches(wire, topic, 0, isolation_level=READ_COMMITTED)
            producer.write(topic, [b"open"])
        producer.end(False)


def test_the_log_start_moves_after_a_deletion(single, wire):
    topic = single.topic()
    assert wire.produce(topic, batch([b"a", b"b"])).error_code == 0
    assert (0, 2, 2) in fetches(wire, topic, 2)
    topics = [{"name": topic, "partitions": [{"partition_index": 0, "offset": 1}]}]
    assert wire.call("DeleteRecords", topics=topics, timeout_ms=30_000).topics[0].partitions[0].error_code == 0
    assert (1, 2, 2) in fetches(wire, topic, 2)
