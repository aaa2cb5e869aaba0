"""The reference servers take settings, listen only on loopback, and keep their data across a kill."""

import contextlib
import re
import subprocess

import pika
import redis
from reference.kafka import run_tool, start_kafka
from reference.rabbitmq import RabbitMQ
from reference.redis import Redis

from support.clients import Clients
from support.records import numbered, values
from support.waiting import PATIENCE


def assert_on_loopback(*servers):
    sockets = subprocess.check_output(["ss", "-Hlntup"], text=True, timeout=PATIENCE).splitlines()
    for server in servers:
        addresses = [line.split()[4] for line in sockets if f"pid={server.process.pid}," in line]
        assert addresses
        assert all(re.match(r"(\[::ffff:)?127\.|\[::1\]", address) for address in addresses), addresses


def test_kafka(tmp_path):
    settings, records = {"default.replication.factor": 3, "num.partitions": 2}, numbered(0, 10)
    with start_kafka(tmp_path, 3, settings) as cluster, contextlib.closing(Clients(tmp_path)) as clients:
        assert_on_loopback(*cluster.nodes.values())
        clients.write("confluent-kafka", cluster, "orders", records)
        described = run_tool("org.apache.kafka.tools.TopicCommand", "--bootstrap-server", cluster.address, "--describe")
        assert "PartitionCount: 2\tReplicationFactor: 3" in described
        cluster.nodes[1].kill()
        cluster.nodes[1].start()
        assert sorted(values(clients.read("confluent-kafka", cluster, "orders", len(records)))) == values(records)
        cluster.nodes[2].stop()


def test_rabbitmq(tmp_path):
    with RabbitMQ(tmp_path, {"default_queue_type": "quorum"}) as server:
        assert_on_loopback(server, server.port_mapper)
        with pika.BlockingConnection(pika.URLParameters(server.url)) as connection:
            connection.channel().queue_declare("jobs", durable=True)
        # RabbitMQ does not recover a quorum queue that was declared just before a kill.
        server.restart()
        with pika.BlockingConnection(pika.URLParameters(server.url)) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            # A classic queue would not store this transient message.
            channel.basic_publish("", "jobs", b"job")
        server.kill()
        server.start()
        with pika.BlockingConnection(pika.URLParameters(server.url)) as connection:
            assert next(connection.channel().consume("jobs", inactivity_timeout=PATIENCE))[2] == b"job"


def test_redis(tmp_path):
    with Redis(tmp_path, {"appendonly": "yes", "appendfsync": "always"}) as server:
        assert_on_loopback(server)
        with redis.Redis.from_url(server.url) as client:
            client.set("key", "value")
        server.kill()
        server.start()
        with redis.Redis.from_url(server.url) as client:
            assert client.get("key") == b"value"
        server.stop()
