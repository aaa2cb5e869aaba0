"""The Python API."""

import asyncio
import pickle
import signal
import sys
import threading
from datetime import UTC, datetime, timedelta

import lockgate
import pytest
from launcher import free_address

from processes import PROGRAMS
from support.waiting import PATIENCE, concurrently, until


def texts(reader):
    with reader:
        return [record.text() for record in reader]


def test_records_keep_their_fields(client, create):
    topic, binary, when = create("stream", 2), bytes(range(256)), datetime.now(UTC).replace(microsecond=0)
    options = {"key": "ключ", "headers": {"a": bytearray(b"1"), "b": None}, "timestamp": when, "partition": 1}
    assert client.publish(topic, memoryview(binary), dedup_id="x", **options) == lockgate.Receipt(1, 0, False)
    assert client.publish(topic, "repeat", dedup_id="x", partition=1) == lockgate.Receipt(1, 0, True)
    client.publish(topic, None, partition=1, compression="zstd", ack="leader")
    first, second = client.read(topic, stop_at_end=True)
    assert (first.value, first.key, first.timestamp_ms) == (binary, "ключ".encode(), when.timestamp() * 1000)
    assert first.headers == {"a": b"1", "b": None, "lockgate-dedup-id": b"x"}
    assert (second.key, second.value) == (None, None)


def test_readers_start_where_they_are_told(client, create):
    topic = create("stream")
    for value in "abc":
        client.publish(topic, value, headers={"letter": value})
    with client.read(topic, cursor="mine") as reader:
        next(reader)
        reader.commit()
    cases = [("cursor", "mine", "bc"), ("last", 1, "c"), ("positions", {0: 2}, "c"), ("filter", {"letter": "b"}, "b")]
    for name, value, expected in [
        *cases,
        ("start", "latest", ""),
        ("partitions", range(1), "abc"),
        ("since", 0, "abc"),
    ]:
        assert texts(client.read(topic, stop_at_end=True, **{name: value})) == list(expected)
    with client.read(topic, start="latest") as reader, pytest.raises(TimeoutError):
        reader.receive(0.01)


def test_a_group_does_not_commit_a_record_that_raised(client, create):
    topic, events = create("stream"), []
    for value in ("1", "two", "3"):
        client.publish(topic, value)
    with pytest.raises(ValueError, match="two"), client.consume(topic, group=topic, on_event=events.append) as reader:
        [int(record.text()) for record in reader]
    assert events[0] == lockgate.Event("assigned", ((topic, 0),), "")
    assert texts(client.consume([topic], group=topic, stop_at_end=True)) == ["two", "3"]
    assert texts(client.consume([topic], group=topic, stop_at_end=True)) == []


def test_caches(client, create):
    cache = client.cache(create("cache", 2))
    with cache.watch("a") as watcher:
        version = cache.put("a", "1", ttl=timedelta(hours=1), if_absent=True)
        change = watcher.receive(PATIENCE)
    assert (change.kind, change.key, change.version) == ("put", b"a", version)
    assert 3000 < cache.get("a").ttl <= 3600
    with pytest.raises(lockgate.RefusedError) as caught:
        cache.put("a", "2", if_version=version + 1)
    assert caught.value.kind == "version_mismatch"
    assert sorted(concurrently(lambda _: cache.incr("n", -1), range(20))) == list(range(-20, 0))
    assert cache.touch("a", None)
    assert [entry and (entry.value, entry.ttl) for entry in cache.get_many(["b", "a"])] == [None, (b"1", None)]
    assert sorted(cache.keys()) == [b"a", b"n"]
    assert (cache.delete("a"), cache.delete("a")) == (True, False)


def test_administration(client, create):
    queue = create("queue", exclusive=True)
    assert not client.create_topic(queue, exist_ok=True)
    client.alter_topic(queue, {"max_attempts": 3})
    client.add_partitions(queue, 2)
    topic = client.describe_topic(queue)
    assert (topic.settings["max_attempts"], [one.partition for one in topic.partitions]) == ("3", [0, 1])
    assert lockgate.TopicSummary(topic.name, "queue", 2, 1) in client.list_topics()
    receipt, _ = (client.publish(queue, "later", delay=600) for _ in range(2))
    assert client.cancel_message(queue, receipt.partition, receipt.offset)
    assert not client.delete_queue_if_empty(queue)
    assert client.purge_queue(queue) == 1
    assert client.delete_queue_if_empty(queue)
    with pytest.raises(ValueError, match="not a queue"):
        client.delete_queue_if_empty(create("stream"))
    assert client.create_topic(queue, exist_ok=True)


def test_a_recreated_topic_is_opened_again(client, create):
    client.publish(topic := create("stream"), "old")
    client.delete_topic(topic)
    with pytest.raises(lockgate.NotFoundError) as caught:
        client.publish(topic, "lost")
    assert pickle.loads(pickle.dumps(caught.value)).kind == "topic_not_found"
    client.create_topic(topic)
    assert client.publish(topic, "new").offset == 0


def test_closing_flushes_even_more_producers_than_are_kept(single, client, create):
    topic = create("stream")
    with lockgate.Client(single.address) as other:
        for number in range(1, 1100):
            other.send(topic, "value", batch_bytes=number, ack="leader")
    assert len(texts(client.read(topic, stop_at_end=True))) == 1099
    with pytest.raises(lockgate.ClosedError):
        other.publish(topic, "late")


def test_invalid_arguments_are_named(client, create):
    topic, cycle = create("queue"), []
    cycle.append(cycle)
    for problem, attempt in {
        "value must be bytes or a string": lambda: client.publish(topic, {"to": "ann"}),
        "key must be": lambda: client.publish(topic, "v", key=cycle),
        "unknown option dealy": lambda: client.publish(topic, "v", dealy=1),
        "delay must be a duration": lambda: client.publish(topic, "v", delay=float("nan")),
        "partition must be from 0 to 4294967295, not -1": lambda: client.publish(topic, "v", partition=-1),
        "one of stream, queue, cache": lambda: client.create_topic("t", kind="table"),
        "concurrency is 0": lambda: client.worker(topic, concurrency=0),
        "only one of": lambda: client.read(topic, last=1, since=1),
        "cannot read /missing": lambda: lockgate.Client(free_address(), api_key_file="/missing").connect(),
    }.items():
        with pytest.raises(lockgate.InvalidArgumentError, match=problem):
            attempt()
    with pytest.raises(lockgate.UnavailableError, match="no broker could be reached"):
        lockgate.Client(free_address(), timeout=1, connect_timeout=1).publish(topic, "v")


def test_batched_acknowledgements_wait_neither_for_a_slow_handler_nor_for_a_full_batch(client, create):
    def handle(message):
        if message.offset == 3:
            until(lambda: client.queue_stats(queue).acked == 3)
        if message.offset == 99:
            worker.stop()

    queue = create("queue")
    for delivery in [client.send(queue, "job") for _ in range(200)]:
        delivery.result()
    worker = client.worker(queue, prefetch=256)
    assert worker.run(handle) == lockgate.WorkerReport(100, 0, 0)
    assert client.queue_stats(queue).acked == 100


def test_a_lease_ends_after_extend_for(client, create):
    client.publish(queue := create("queue", lease_ms=1000, retry_backoff_ms=1), "slow")
    with client.worker(queue, extend_for=0) as worker:
        first, second = next(worker), next(worker)
        assert first.lease_lost
        assert second.fencing > first.fencing
        with pytest.raises(lockgate.LeaseLostError):
            first.retry()


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_a_blocking_worker_does_not_acknowledge_a_coroutine(client, create):
    client.publish(queue := create("queue"), "job")
    with pytest.raises(lockgate.InvalidArgumentError, match="use AsyncClient"):
        client.work(queue, lambda _: asyncio.sleep(0))
    assert client.queue_stats(queue).acked == 0


def test_a_signal_handler_can_close_the_reader_that_it_interrupts(client, create):
    reader = client.consume(topic := create("stream"), group=topic)
    previous = signal.signal(signal.SIGUSR1, lambda *_: reader.close())
    threading.Timer(0.2, signal.raise_signal, [signal.SIGUSR1]).start()
    assert list(reader) == []
    signal.signal(signal.SIGUSR1, previous)


def test_forks_and_ctrl_c(single, create, start):
    program = start(single, sys.executable, PROGRAMS / "forks.py", stream := create("stream"), create("queue"))
    program.expect("joined", 2)
    assert len(single.group(stream)["members"]) == 2
    program.send()
    program.expect("waiting")
    program.process.send_signal(signal.SIGINT)
    program.finish()
    assert (program.lines("child"), program.lines("received")) == (["forked"] * 2, ["after"])


def test_asyncio_keeps_order_and_loses_nothing_to_cancellations(single, create):
    topic, cache, values = create("stream"), create("cache"), [str(number) for number in range(500)]

    async def main():
        async with lockgate.AsyncClient(single.address) as client:
            published = asyncio.gather(*(client.publish(topic, value, buffer_bytes=2000) for value in values))
            async with await client.consume(topic, group=topic, auto_commit=False) as reader:
                received = []
                while len(received) < len(values):
                    try:
                        async with asyncio.timeout(0.0002):
                            received.append((await reader.receive()).text())
                    except TimeoutError:
                        pass
                # Neither a commit nor a close waits for a pending receive.
                waiting = asyncio.create_task(reader.receive())
                await asyncio.sleep(0.01)
                await reader.commit()
            assert (received, await waiting, (await published)[-1].offset) == (values, None, 499)
            assert (await (await client.send(topic, "last")).result()).offset == 500
            assert [one.text() async for one in await client.consume(topic, group=topic, stop_at_end=True)] == ["last"]
            async with await client.cache(cache).watch() as watcher:
                await client.cache(cache).put("k", "v")
                assert [(await anext(watcher)).key] == [key async for key in client.cache(cache).keys("k")]

    asyncio.run(main())


def test_descriptions_without_a_controller_may_be_stale(private):
    with lockgate.Client(private.address, connect_timeout=PATIENCE) as client:
        client.create_topic("orders")

        def marks():
            return {client.describe_topic("orders").may_be_stale, client.list_topics()[0].may_be_stale}

        until(lambda: marks() == {False})
        private.nodes[2].kill()
        private.nodes[3].kill()
        until(lambda: marks() == {True})
