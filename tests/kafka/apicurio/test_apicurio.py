"""Apicurio Registry stores its schemas in Lockgate, which decodes records through it."""

import json
import os
import subprocess

import pytest
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from launcher import ServerProcess, free_port
from timeouts import bound

from support import brokers
from support.schemas import consume, get, lines, options, produce, sample
from support.waiting import until


class Apicurio(ServerProcess):
    def __init__(self, directory):
        super().__init__(directory, bound(120))
        self.port, self.bootstrap = free_port(), None
        self.url = f"http://127.0.0.1:{self.port}/apis/ccompat/v7"

    def launch(self):
        properties = {
            "apicurio.storage.kind": "kafkasql",
            "apicurio.kafkasql.bootstrap.servers": self.bootstrap,
            "apicurio.storage.snapshot.location": self.directory,
            "quarkus.http.host": "127.0.0.1",
            "quarkus.http.port": self.port,
            "quarkus.management.host": "127.0.0.1",
            "quarkus.management.port": free_port(),
        }
        command = ["java", "-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
        command += [f"-D{name}={value}" for name, value in properties.items()]
        command += ["-jar", f"{os.environ['LOCKGATE_APICURIO']}/quarkus-run.jar"]
        with (self.directory / "log").open("w") as log:
            self.process = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log)

    def wait_ready(self):
        self.wait_for_output("log", "KafkaSQL storage bootstrapped")
        self.wait_for_output("log", "Listening on")


@pytest.fixture(scope="module")
def deployment(tmp_path_factory):
    directory = tmp_path_factory.mktemp("apicurio")
    registry = Apicurio(directory / "registry")
    with brokers.single(directory, schema_registry_url=registry.url) as cluster:
        registry.bootstrap = cluster.address
        try:
            registry.start()
            yield cluster, registry, SchemaRegistryClient({"url": registry.url})
        finally:
            registry.kill()


def fetched(cluster, topic):
    """The first value, once the broker has its schema. A cold JVM may miss the first timeout."""

    def decoded():
        return get(cluster, topic, "records?decode=true")[0]["value_decoded"]

    return json.loads(until(lambda: decoded().get("text"), decoded))


@pytest.mark.parametrize("kind", ["avro", "protobuf", "json"])
def test_keys_and_values_of_each_serializer_are_decoded(deployment, kind):
    cluster, registry, client = deployment
    data, expected, _ = sample(kind, client, options())
    topic = produce(cluster, cluster.topic(), (data, data))
    output, warnings = consume(cluster, topic, "-K", "\n", url=registry.url, timeout="30s")
    assert (warnings, lines(output)) == ("", [expected, expected])
    assert fetched(cluster, topic) == expected


def test_protobuf_source_with_an_import_is_decoded(deployment):
    cluster, registry, client = deployment
    unit = 'syntax = "proto3"; package stock; enum Unit { PIECE = 0; KG = 1; }'
    line = 'syntax = "proto3"; import "stock/unit.proto"; message Line { stock.Unit unit = 1; }'
    client.register_schema("unit", Schema(unit, "PROTOBUF"))
    number = client.register_schema("line", Schema(line, "PROTOBUF", [SchemaReference("stock/unit.proto", "unit", 1)]))
    topic = produce(cluster, cluster.topic(), (None, b"\0" + number.to_bytes(4) + b"\0\x08\x01"))
    assert consume(cluster, topic, url=registry.url, timeout="30s") == (b'{"unit":"KG"}\n', "")


def test_an_unknown_id_gives_the_reason(deployment):
    cluster, registry, _ = deployment
    topic = produce(cluster, cluster.topic(), (None, b"\0\0\x01\0\0"))
    assert "does not have this schema" in consume(cluster, topic, url=registry.url, timeout="30s")[1]


def test_a_killed_registry_recovers_its_schemas_from_lockgate(deployment):
    cluster, registry, client = deployment
    number = client.register_schema("survivor", Schema('{"type":"enum","name":"State","symbols":["KEPT"]}', "AVRO"))
    topic = produce(cluster, cluster.topic(), (None, b"\0" + number.to_bytes(4) + b"\0"))
    registry.kill()
    assert "Connection refused" in get(cluster, topic, "records?decode=true")[0]["value_decoded"]["error"]
    registry.start()
    assert fetched(cluster, topic) == "KEPT"
