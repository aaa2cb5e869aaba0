"""The offending workloads. Each runs in its own process, whose exit drops its connections."""

import os
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice
from threading import Event, Thread
from typing import Any

import pika
import redis
from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka.admin import AdminClient

from benchmark import wait_until
from brokers import MEMORY_BYTES, MIB, OFFENDER_CACHE, TIMEOUT, VOLUME_BYTES, Brokers, series
from victims import GROUP

# Takes the seconds for which to sustain the load after preparing it.
Load = Callable[[Brokers, float], None]
CACHE = {OFFENDER_CACHE: "cache"}
STALLED_QUEUES = {f"stalled-{number}": "queue" for number in range(40)}
FANOUT_QUEUES = {f"fanout-{number}": "queue" for number in range(10)}

MIGRATE_DUE_JOBS = """
local due = redis.call('zrangebyscore', KEYS[1], '-inf', ARGV[1])
if #due > 0 then redis.call('zremrangebyrank', KEYS[1], 0, #due - 1) end
for first = 1, #due, 100 do
    local last = math.min(first + 99, #due)
    redis.call('rpush', KEYS[2], unpack(due, first, last))
    for _ = first, last do redis.call('rpush', KEYS[3], 1) end
end
return due
"""
RUNAWAYS = (
    "while true do end",
    "while true do redis.call('incr', KEYS[1]) end",
    "local kept = {} while true do kept[#kept + 1] = string.rep('x', 65536) .. #kept end",
)


@dataclass(frozen=True)
class Offender:
    name: str
    load: Load
    # Kinds by name. The topics are created before the load, and deleted after it.
    topics: dict[str, str]


OFFENDERS: dict[str, Offender] = {}


def offender(topics: dict[str, str]) -> Callable[[Load], Load]:
    def register(load: Load) -> Load:
        name = load.__name__.replace("_", "-")
        OFFENDERS[name] = Offender(name, load, topics)
        return load

    return register


def window(seconds: float) -> Iterator[None]:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        yield


def concurrently(tasks: list[Callable[[], None]]) -> None:
    with ThreadPoolExecutor(len(tasks)) as pool:
        for future in [pool.submit(task) for task in tasks]:
            future.result()


def fill_sorted_set(client: Any, key: str, count: int) -> None:
    for first in range(0, count, 2000):
        client.zadd(key, {f'{{"job":{score}}}': score for score in range(first, min(first + 2000, count))})


def subscribe(client: Any, channel: str) -> Any:
    subscriber = client.pubsub()
    subscriber.subscribe(channel)
    assert subscriber.get_message(timeout=TIMEOUT), "SUBSCRIBE was not confirmed"
    return subscriber


def produce(brokers: Brokers, topic: str, count: int) -> None:
    process = brokers.run.spawn("produce", *brokers.command("produce", topic), stdin=subprocess.PIPE)
    process.communicate(b"small\n" * count, TIMEOUT)
    assert process.returncode == 0, brokers.run.read("produce.log")


@offender(CACHE | STALLED_QUEUES)
def mixed_memory(brokers: Brokers, seconds: float) -> None:
    """A full cache, stalled subscribers, and 40 queues with stalled workers without a prefetch limit."""
    client, body = brokers.cache(), os.urandom(100_000)
    stalled = [subscribe(client, f"news-{number}") for number in range(8)]
    for queue in STALLED_QUEUES:
        stalled.append(brokers.channel())
        stalled[-1].basic_consume(queue, lambda *_: None)
    with suppress(redis.ResponseError):
        for key in range(MEMORY_BYTES // len(body)):
            client.set(key, body)

    def notify() -> None:
        for number, _ in enumerate(window(seconds)):
            with suppress(redis.ResponseError):
                client.publish(f"news-{number % 8}", body * 5)

    def enqueue(queue: str) -> None:
        channel = brokers.channel(confirms=True)
        # 400 MB in all queues, which leaves free space on the volumes.
        for _ in islice(window(seconds), 100):
            with suppress(pika.exceptions.NackError):
                channel.basic_publish("", queue, body)

    concurrently([notify, *(partial(enqueue, queue) for queue in STALLED_QUEUES)])


@offender(CACHE)
def unread_pipelines(brokers: Brokers, seconds: float) -> None:
    """50 connections each request 500 MiB and read nothing."""
    client = brokers.cache()
    client.set("page", os.urandom(MIB // 2))
    for connection in [client.connection_pool.get_connection() for _ in range(50)]:
        with suppress(redis.ConnectionError):
            connection.send_packed_command(connection.pack_commands([("GET", "page")] * 1000))
    time.sleep(seconds)


@offender(FANOUT_QUEUES)
def publisher_churn(brokers: Brokers, seconds: float) -> None:
    """AMQP publishers open a connection for each message to a fanout exchange."""
    setup = brokers.channel()
    for queue in FANOUT_QUEUES:
        setup.queue_bind(queue, "amq.fanout")

    def publish() -> None:
        for _ in window(seconds):
            channel = brokers.channel(confirms=True)
            with channel.connection:
                channel.basic_publish("amq.fanout", "", b"event", mandatory=True)

    concurrently([publish] * 4)


@offender(CACHE)
def pubsub_fanout(brokers: Brokers, seconds: float) -> None:
    """Messages of 256 KiB reach 1,000 subscribers on a broker that is not the leader."""
    (leader,) = brokers.leaders(OFFENDER_CACHE)
    address = next(node.address for node in brokers.nodes if node.number != leader)
    # A client closes its subscribers' connections when it is dropped.
    publisher, *clients = (brokers.cache(address=address) for _ in range(1001))
    subscribers, body = [subscribe(client, "news") for client in clients], os.urandom(MIB // 4)
    for _ in window(seconds):
        publisher.publish("news", body)
        for subscriber in subscribers:
            message = subscriber.get_message(timeout=TIMEOUT)
            assert message and message["data"] == body, f"a subscriber got {message!r:.100} instead"


@offender({"abandoned": "queue"})
def abandoned_queue(brokers: Brokers, seconds: float) -> None:
    """A queue without consumers fills the disk. Its publisher is blocked, and the status names it."""
    channel, blocked = brokers.channel(confirms=True), Event()

    def publish() -> None:
        body = os.urandom(MIB // 2)
        for _ in range(VOLUME_BYTES // len(body)):
            channel.basic_publish("", "abandoned", body)

    # BlockingConnection defers its own callbacks while it waits for a confirm.
    channel.connection._impl.add_on_connection_blocked_callback(lambda *_: blocked.set())
    channel.connection._impl.add_on_connection_unblocked_callback(lambda *_: blocked.clear())
    Thread(target=publish, daemon=True).start()
    assert blocked.wait(2 * TIMEOUT), "the publisher did not get connection.blocked"
    wait_until("the status names the queue", lambda: "abandoned" in brokers.problems(), TIMEOUT)
    time.sleep(seconds)


@offender({"jobs": "queue"})
def hung_job(brokers: Brokers, _seconds: float) -> None:
    """One job stays unacknowledged while a volume's worth of jobs is acknowledged behind it."""
    hung, worker, body = brokers.channel(), brokers.channel(confirms=True), os.urandom(MIB // 2)
    worker.basic_publish("", "jobs", b"hangs")
    hung.basic_qos(prefetch_count=1)
    assert next(hung.consume("jobs", inactivity_timeout=TIMEOUT))[0], "the first job was not delivered"
    deliveries = worker.consume("jobs", inactivity_timeout=TIMEOUT)
    for _ in range(VOLUME_BYTES // len(body)):
        worker.basic_publish("", "jobs", body)
        method, _, received = next(deliveries)
        assert received == body, "the worker did not get the next job"
        worker.basic_ack(method.delivery_tag)


@offender(CACHE)
def large_trim(brokers: Brokers, _seconds: float) -> None:
    """One command removes a million members of a sorted set."""
    client, count = brokers.cache(), 1_000_000
    fill_sorted_set(client, "seen", count + 1)
    counts = client.zremrangebyscore("seen", 0, count - 1), client.zcard("seen")
    assert counts == (count, 1), f"removed and remaining members: {counts}"


@offender(CACHE)
def medium_commands(brokers: Brokers, seconds: float) -> None:
    """50 connections each read 20,000 members at a time."""
    client, count = brokers.cache(), 20_000
    fill_sorted_set(client, "ranking", count - 1)
    client.zadd("ranking", {"last": count})

    def read() -> None:
        connection = client.connection_pool.get_connection()
        for _ in window(seconds):
            connection.send_command("ZRANGE", "ranking", 0, -1)
            # Parsing the replies would make the client the bottleneck.
            reply = bytearray()
            while not reply.endswith(b"last\r\n"):
                reply += (chunk := connection._sock.recv(MIB))
                assert chunk and reply.startswith(b"*"), f"ZRANGE failed: {reply[:200]!r}"

    concurrently([read] * 50)


@offender(CACHE)
def due_jobs(brokers: Brokers, _seconds: float) -> None:
    """A script like Laravel's moves 200,000 due jobs to a list."""
    client, count = brokers.cache(), 200_000
    fill_sorted_set(client, "delayed", count)
    moved = client.eval(MIGRATE_DUE_JOBS, 3, "delayed", "ready", "notify", count)
    counts = len(moved), client.llen("ready"), client.llen("notify"), client.zcard("delayed")
    assert counts == (count, count, count, 0), f"moved, ready, notified and delayed jobs: {counts}"


@offender(CACHE)
def runaway_scripts(brokers: Brokers, seconds: float) -> None:
    """Scripts loop, write or allocate without end. Each fails and has no effect."""
    client = brokers.cache()
    for _ in window(seconds):
        for script in RUNAWAYS:
            with suppress(redis.ResponseError):
                client.eval(f"redis.call('set', KEYS[1], 1) {script}", 1, "effect")
                raise AssertionError(f"no error from: {script}")
            assert not client.exists("effect"), f"a write remains from: {script}"


@offender(CACHE)
def password_logins(brokers: Brokers, seconds: float) -> None:
    """Redis and AMQP clients log in with a password for each request."""

    def request() -> None:
        for _ in window(seconds):
            with brokers.cache(with_password=True) as client:
                client.get("page")
            brokers.channel(with_password=True).connection.close()

    concurrently([request] * 8)


@offender({"history": "stream"})
def dead_groups(brokers: Brokers, seconds: float) -> None:
    """5,000 groups without members lag far behind. The victim's lag stays in the metrics."""

    def is_exported(prefix: str) -> bool:
        return any(prefix in labels for node in brokers.nodes for labels in series(node, "group_lag"))

    produce(brokers, "history", 100_000)
    wait_until("the victim's lag is exported", lambda: is_exported(GROUP), TIMEOUT)
    admin = AdminClient(brokers.kafka_config())
    batches = [[f"dead-{batch}-{number}" for number in range(100)] for batch in range(50)]
    for batch in batches:
        offsets = [ConsumerGroupTopicPartitions(group, [TopicPartition("history", 0, 1)]) for group in batch]
        for commit in [admin.alter_consumer_group_offsets([one])[one.group_id] for one in offsets]:
            (partition,) = commit.result(TIMEOUT).topic_partitions
            assert not partition.error, partition.error
    try:
        wait_until("the dead groups' lag is exported", lambda: is_exported("dead-"), TIMEOUT)
        for _ in window(seconds):
            assert is_exported(GROUP), "the victim's lockgate_group_lag series is gone"
            time.sleep(0.5)
    finally:
        for batch in batches:
            for deletion in admin.delete_consumer_groups(batch).values():
                deletion.result(TIMEOUT)


@offender({"hoarded": "queue"})
def unacked_million(brokers: Brokers, seconds: float) -> None:
    """A consumer holds up to a million messages, and then disconnects. A second consumer is served throughout."""
    produce(brokers, "hoarded", 1_000_000)
    hoarder, second = brokers.channel(), brokers.channel(confirms=True)
    assert next(hoarder.consume("hoarded", inactivity_timeout=TIMEOUT))[0], "the first consumer got no message"
    # pika would take a minute to parse the deliveries. Silence means that the broker grants no more.
    socket = hoarder.connection._impl._transport._sock
    socket.settimeout(2)
    with suppress(TimeoutError):
        while True:
            assert socket.recv(MIB), "the first consumer was disconnected"
    second.basic_qos(prefetch_count=10)
    deliveries = second.consume("hoarded", inactivity_timeout=TIMEOUT)

    def consume(when: str) -> None:
        for _ in window(seconds / 2):
            # The first consumer may take a share of these.
            for _ in range(10):
                second.basic_publish("", "hoarded", b"small")
            method = next(deliveries)[0]
            assert method, f"the second consumer starved {when} the first disconnected"
            second.basic_ack(method.delivery_tag)

    consume("before")
    socket.close()
    consume("after")
