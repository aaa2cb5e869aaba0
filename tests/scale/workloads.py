"""The churn of the age stage. Each cycle uses new connections and names, and what it creates is deleted or expires."""

import socket
import subprocess
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import Any

import pika
import redis
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from launcher import BINARY
from redis.backoff import NoBackoff
from redis.retry import Retry
from timeouts import bound

from benchmark import ENVIRONMENT
from cluster import Node
from deployment import TOPICS, Deployment, amqp_channel, call, scrape

TIMEOUT = bound(30)
EXPIRY_SECONDS = 20
EXPIRY_MS = 1000 * EXPIRY_SECONDS
VALUE = "v" * 200
# An idle transactional id stays for seven days, and no setting shortens that. So the workload reuses its ids.
TRANSACTIONAL_IDS = 16
SETTINGS = {
    "groups_expire_after": f"{EXPIRY_SECONDS}s",
    "journal_file_bytes": "8MiB",
    "journal_max_bytes": "128MiB",
    # Idle producers are evicted near this limit.
    "limits_producers_per_partition": 200,
}


def create_topics(deployment: Deployment) -> None:
    """Creates the topics that outlive the cycles."""
    log = {"segment_ms": f"{EXPIRY_SECONDS}s", "dedup_window_ms": f"{EXPIRY_SECONDS}s"}
    for name in ("kafka-events", "kafka-ledger", "http-events", "native-events"):
        deployment.add_topic(name, "stream", 1, retention_ms="1m", **log)
    for name in ("amqp-jobs", "http-jobs", "native-jobs"):
        deployment.add_topic(name, "queue", 1, **log)
    deployment.add_topic("cache", "cache")


@dataclass(frozen=True)
class Cycle:
    """One pass of a workload. Successive cycles connect to successive nodes."""

    node: Node
    number: int
    # No other cycle of any workload has this name.
    name: str

    def is_every(self, count: int) -> bool:
        return self.number % count == 0

    def kafka(self, settings: dict[str, Any] | None = None) -> dict[str, Any]:
        return {"bootstrap.servers": self.node.address, "client.id": self.name, "log_level": 2, **(settings or {})}

    def redis(self) -> Any:
        """A client without retries, which would hide errors."""
        host, port = self.node.address.split(":")
        return redis.Redis(host, int(port), client_name=self.name, socket_timeout=TIMEOUT, retry=Retry(NoBackoff(), 0))

    def http(self, method: str, path: str, body: object = None) -> Any:
        """A request for a topic's data route, on the client port."""
        return call(self.node, method, f"{TOPICS}/{path}", body, self.node.address)

    def cli(self, *arguments: str, lines: str = "") -> str:
        command = [BINARY, "--server", self.node.address, *arguments]
        result = subprocess.run(command, input=lines, env=ENVIRONMENT, capture_output=True, text=True, timeout=TIMEOUT)
        assert result.returncode == 0, f"{' '.join(arguments)}: {result.stderr}"
        return result.stdout


Step = Callable[[Cycle], None]


@dataclass(frozen=True)
class Workload:
    name: str
    step: Step
    period_seconds: float


WORKLOADS: list[Workload] = []


def every(seconds: float) -> Callable[[Step], Step]:
    def register(step: Step) -> Step:
        WORKLOADS.append(Workload(step.__name__.replace("_", "-"), step, seconds))
        return step

    return register


@every(0.5)
def connections_dropped(cycle: Cycle) -> None:
    """Connections that close before, during or right after a handshake."""
    openings = (b"", b"PING\r\n", b"AMQP\x00\x00\x09\x01", b"GET /v1/whoami HTTP/1.1\r\n", b"*2\r\n$3\r\nGET\r\n")
    for opening in openings:
        with cycle.node.connect() as connection:
            connection.sendall(opening)
            connection.shutdown(socket.SHUT_WR)


def produce(cycle: Cycle, topic: str) -> int:
    """Writes records with a new idempotent producer, and returns the first one's offset."""
    reports: list[tuple[KafkaError | None, Any]] = []
    producer = Producer(cycle.kafka({"enable.idempotence": True}))
    # Without metadata, the producer waits half a second for its id.
    producer.list_topics(topic, TIMEOUT)
    for _ in range(5):
        producer.produce(topic, VALUE.encode(), partition=0, on_delivery=lambda *report: reports.append(report))
    assert producer.flush(TIMEOUT) == 0, "a record was not acknowledged"
    assert not any(error for error, _ in reports), reports
    return int(reports[0][1].offset())


@every(6)
def kafka_groups(cycle: Cycle) -> None:
    """A new producer writes, and a new group of either protocol commits. The group is deleted, or expires."""
    offset = produce(cycle, "kafka-events")
    protocol = "classic" if cycle.is_every(2) else "consumer"
    settings = {"group.id": cycle.name, "group.protocol": protocol, "enable.auto.commit": False}
    with closing(Consumer(cycle.kafka(settings))) as consumer:
        start = [TopicPartition("kafka-events", 0, offset)]
        if protocol == "classic":
            consumer.subscribe(["kafka-events"], on_assign=lambda member, _: member.assign(start))
        else:
            consumer.commit(offsets=start, asynchronous=False)
            consumer.subscribe(["kafka-events"])
        record = consumer.poll(TIMEOUT)
        assert record is not None and not record.error(), f"an acknowledged record was not delivered ({protocol})"
        consumer.commit(message=record, asynchronous=False)
    if cycle.number % 4 < 2:
        admin = AdminClient(cycle.kafka())
        admin.delete_consumer_groups([cycle.name])[cycle.name].result(TIMEOUT)


@every(6)
def kafka_topics(cycle: Cycle) -> None:
    """A topic is created, written and deleted."""
    admin = AdminClient(cycle.kafka())
    admin.create_topics([NewTopic(cycle.name, 2, 3)])[cycle.name].result(TIMEOUT)
    try:
        produce(cycle, cycle.name)
    finally:
        admin.delete_topics([cycle.name])[cycle.name].result(TIMEOUT)


@every(6)
def kafka_transactions(cycle: Cycle) -> None:
    """A new incarnation of a transactional producer commits one transaction, and aborts another."""
    producer = Producer(cycle.kafka({"transactional.id": f"ledger-{cycle.number % TRANSACTIONAL_IDS}"}))
    producer.list_topics("kafka-ledger", TIMEOUT)
    producer.init_transactions(TIMEOUT)
    for finish in (producer.commit_transaction, producer.abort_transaction):
        producer.begin_transaction()
        producer.produce("kafka-ledger", VALUE.encode())
        assert producer.flush(TIMEOUT) == 0, "a record was not acknowledged"
        finish(TIMEOUT)


def receive(channel: Any, queue: str) -> Any:
    """Starts a consumer, and returns the method of its first delivery."""
    method = next(channel.consume(queue, inactivity_timeout=TIMEOUT))[0]
    assert method, "a confirmed message was not delivered"
    return method


@every(2)
def amqp_temporary(cycle: Cycle) -> None:
    """A bound queue is exclusive, is deleted with its last consumer, or expires with a message in it."""
    kinds: list[dict[str, Any]] = [
        {"queue": "", "exclusive": True},
        {"queue": cycle.name, "auto_delete": True},
        {"queue": cycle.name, "durable": True, "arguments": {"x-expires": EXPIRY_MS}},
    ]
    with amqp_channel(cycle.node) as channel:
        # The nodes take turns too, so each kind stays for three cycles.
        queue = channel.queue_declare(**kinds[cycle.number // 3 % len(kinds)]).method.queue
        channel.queue_bind(queue, "amq.topic", f"{cycle.name}.*")
        channel.basic_publish("amq.topic", f"{cycle.name}.created", VALUE, mandatory=True)
        receive(channel, queue)


@every(4)
def amqp_durable(cycle: Cycle) -> None:
    """An exchange, a durable queue and a binding are declared, used and deleted."""
    with amqp_channel(cycle.node) as channel:
        channel.exchange_declare(cycle.name, ("direct", "topic", "fanout", "headers")[cycle.number % 4], durable=True)
        channel.queue_declare(cycle.name, durable=True)
        channel.queue_bind(cycle.name, cycle.name, "key")
        channel.basic_publish(cycle.name, "key", VALUE, pika.BasicProperties(delivery_mode=2), mandatory=True)
        channel.basic_ack(receive(channel, cycle.name).delivery_tag)
        channel.cancel()
        channel.queue_delete(cycle.name)
        channel.exchange_delete(cycle.name)


@every(1)
def amqp_consumers(cycle: Cycle) -> None:
    """A new consumer of a long-lived queue requeues a message, and then acknowledges it."""
    with amqp_channel(cycle.node) as channel:
        channel.basic_publish("", "amqp-jobs", VALUE, pika.BasicProperties(delivery_mode=2), mandatory=True)
        channel.basic_nack(receive(channel, "amqp-jobs").delivery_tag)
        channel.basic_ack(receive(channel, "amqp-jobs").delivery_tag)


@every(1)
def redis_keys(cycle: Cycle) -> None:
    """Keys of each type expire, and a watched key changes in a transaction."""
    with cycle.redis() as client, client.pipeline() as block:
        block.watch(cycle.name)
        block.multi()
        for number in range(10):
            block.set(f"{cycle.name}:{number}", VALUE, px=EXPIRY_MS)
        block.hset(f"{cycle.name}:hash", "field", VALUE).rpush(f"{cycle.name}:list", VALUE)
        block.sadd(f"{cycle.name}:set", VALUE).zadd(f"{cycle.name}:sorted", {VALUE: 1}).incr(cycle.name)
        for suffix in (":hash", ":list", ":set", ":sorted", ""):
            block.pexpire(cycle.name + suffix, EXPIRY_MS)
        block.execute()
        assert client.get(cycle.name) == b"1", "GET missed the transaction"


@every(2)
def redis_streams(cycle: Cycle) -> None:
    """A new group reads a capped stream, and is destroyed with or without a pending entry."""
    with cycle.redis() as client:
        client.xgroup_create("events", cycle.name, mkstream=True)
        entry = client.xadd("events", {"value": VALUE}, maxlen=20, approximate=False)
        assert client.xreadgroup(cycle.name, cycle.name, {"events": ">"}), "the new entry was not delivered"
        if cycle.is_every(2):
            client.xack("events", cycle.name, entry)
        client.xgroup_destroy("events", cycle.name)


@every(2)
def redis_pubsub(cycle: Cycle) -> None:
    """A subscriber of a new channel and a new pattern disconnects without unsubscribing."""
    with cycle.redis() as client, client.pubsub() as subscriber:
        subscriber.subscribe(cycle.name)
        subscriber.psubscribe(f"{cycle.name}*")
        assert all(subscriber.get_message(timeout=TIMEOUT) for _ in range(2)), "a subscription was not confirmed"
        client.publish(cycle.name, VALUE)
        assert all(subscriber.get_message(timeout=TIMEOUT) for _ in range(2)), "a message was not delivered"


@every(2)
def redis_scripts(cycle: Cycle) -> None:
    """A new script sets a key that expires. The scripts are flushed now and then."""
    with cycle.redis() as client:
        script = f"redis.call('set', KEYS[1], ARGV[1], 'px', {EXPIRY_MS}) return {cycle.number}"
        assert client.evalsha(client.script_load(script), 1, cycle.name, VALUE) == cycle.number
        if cycle.is_every(50):
            client.script_flush()


@every(2)
def redis_blocked(cycle: Cycle) -> None:
    """One blocked client is served, one times out, and one disconnects."""
    with cycle.redis() as client:
        served, abandoned = client.connection_pool.get_connection(), client.connection_pool.get_connection()
        served.send_command("BLPOP", cycle.name, TIMEOUT)
        abandoned.send_command("XREAD", "BLOCK", 0, "STREAMS", f"{cycle.name}:abandoned", "$")
        assert client.bzpopmin(f"{cycle.name}:empty", 0.05) is None
        client.rpush(cycle.name, VALUE)
        assert served.read_response(), "BLPOP missed the push"


@every(2)
def http_data(cycle: Cycle) -> None:
    """Records with deduplication ids, a cursor, a lease, and a key that expires."""
    records = {"records": [{"value": VALUE, "dedup_id": cycle.name}]}
    offset = cycle.http("POST", "http-events/records", records)["items"][0]["offset"]
    assert cycle.http("GET", f"http-events/records?positions=0:{offset}&wait_ms=10000")["items"], "no record"
    cursor = partial(cycle.http, path=f"http-events/partitions/0/cursors/{cycle.name}")
    cursor("PUT", body={"offset": offset})
    cursor("DELETE")
    cycle.http("POST", "http-jobs/records", records)
    leased = cycle.http("POST", "http-jobs/groups/default/lease", {"max_messages": 10, "wait_ms": 10_000})["items"]
    receipts = [message["receipt"] for message in leased]
    assert receipts, "a published message was not leased"
    cycle.http("POST", "http-jobs/groups/default/settle", {"receipts": receipts, "action": "ack"})
    cycle.http("PUT", "cache/cache/entry", {"key": cycle.name, "value": VALUE, "ttl_ms": EXPIRY_MS})


@every(5)
def http_admin(cycle: Cycle) -> None:
    """A topic of each kind in turn is created and deleted, beside a dashboard's listings and a scrape."""
    kind = ("stream", "queue", "cache")[cycle.number // 3 % 3]
    call(cycle.node, "POST", TOPICS, {"name": cycle.name, "kind": kind})
    try:
        for route in ("topics", "groups", "connections", "activity", "system/health"):
            call(cycle.node, "GET", f"/v1/{route}")
        scrape(cycle.node)
    finally:
        call(cycle.node, "DELETE", f"{TOPICS}/{cycle.name}")


@every(4)
def native_streams(cycle: Cycle) -> None:
    """A new producer writes, and a new consumer group reads and later expires."""
    cycle.cli("produce", "native-events", lines=f"{cycle.name}\n")
    assert cycle.cli("consume", "native-events", "--group", cycle.name, "--from", "last:1", "--max", "1"), "no record"


@every(4)
def native_queues(cycle: Cycle) -> None:
    """A new producer publishes a job, and a new worker runs it."""
    cycle.cli("produce", "native-jobs", lines=f"{VALUE}\n")
    cycle.cli("queue", "work", "native-jobs", "--max", "1", "--", "true")
