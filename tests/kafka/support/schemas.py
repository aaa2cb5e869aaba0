"""Sample records from confluent-kafka's serializers, and the two ways to read them decoded."""

import datetime
import decimal
import json
import subprocess
import urllib.error
import urllib.request
import uuid

from confluent_kafka import Producer
from confluent_kafka.schema_registry import Schema, SchemaReference
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory, text_format
from launcher import BINARY

from . import brokers
from .waiting import PATIENCE

ADDRESS = {"type": "record", "name": "Address", "namespace": "shop", "fields": [{"name": "city", "type": "string"}]}
ORDER_FIELDS = {
    "id": {"type": "string", "logicalType": "uuid"},
    "total": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2},
    "at": {"type": "long", "logicalType": "timestamp-millis"},
    "due": {"type": "int", "logicalType": "date"},
    "to": ["null", "Address"],
    "counts": {"type": "map", "values": "long"},
}
ORDER = {**ADDRESS, "name": "Order", "fields": [{"name": name, "type": kind} for name, kind in ORDER_FIELDS.items()]}
AVRO_ORDER = {
    "id": uuid.UUID(int=7),
    "total": decimal.Decimal("-19.90"),
    "at": datetime.datetime(2026, 3, 1, 12, 30, 0, 250_000, datetime.UTC),
    "due": datetime.date(2026, 4, 1),
    "to": {"city": "Zürich"},
    "counts": {"pens": 2**53 + 1},
}
AVRO_JSON = AVRO_ORDER | {
    "id": "00000000-0000-0000-0000-000000000007",
    "total": "-19.90",
    "at": "2026-03-01T12:30:00.25Z",
    "due": "2026-04-01",
}
NOTE = {"$schema": "http://json-schema.org/draft-07/schema#", "title": "Note", "type": "object"}
PROTO_FILES = [
    """name: "shop/carrier.proto" package: "shop" syntax: "proto3"
    message_type { name: "Carrier" field { name: "name" number: 1 type: TYPE_STRING } }""",
    """name: "shop/parcel.proto" package: "shop" syntax: "proto3"
    dependency: ["shop/carrier.proto", "google/protobuf/timestamp.proto"]
    message_type { name: "First" }
    message_type { name: "Parcel" nested_type { name: "Sent"
        field { name: "carrier" number: 1 type: TYPE_MESSAGE type_name: ".shop.Carrier" }
        field { name: "sent_at" number: 2 type: TYPE_MESSAGE type_name: ".google.protobuf.Timestamp" }
        field { name: "grams" number: 3 type: TYPE_SINT32 label: LABEL_REPEATED } } }""",
]
PROTO_JSON = {"carrier": {"name": "Post"}, "sent_at": "2026-03-01T12:30:00Z", "grams": [-1, 500]}


def options(**more):
    return {"subject.name.strategy.type": "TOPIC", **more}


def produce(cluster, topic, *records):
    """A record is a key and a value. Each is bytes, None, or a serializer with its data."""
    producer = Producer({"bootstrap.servers": cluster.address})
    for record in records:
        headers = []
        key, value = (
            part[0](part[1], SerializationContext(topic, field, headers)) if isinstance(part, tuple) else part
            for part, field in zip(record, (MessageField.KEY, MessageField.VALUE), strict=True)
        )
        producer.produce(topic, value, key, headers=headers)
    assert producer.flush(PATIENCE) == 0
    return topic


def command(cluster, *arguments):
    return [BINARY, "--server", cluster.address, "consume", *map(str, arguments)]


def consume(cluster, *arguments, status=0, **variables):
    env = brokers.ENVIRONMENT | {f"LOCKGATE_SCHEMA_REGISTRY_{name.upper()}": text for name, text in variables.items()}
    result = subprocess.run(command(cluster, *arguments), capture_output=True, env=env, timeout=PATIENCE)
    assert result.returncode == status, result.stderr
    return result.stdout, result.stderr.decode()


def lines(output):
    return [json.loads(line) for line in output.splitlines()]


def get(cluster, topic, route, tenant="default"):
    url = f"{cluster.nodes[1].url}/v1/tenants/{tenant}/namespaces/default/topics/{topic}/{route}"
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {cluster.nodes[1].key}"})
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=PATIENCE) as response:
            return json.load(response)["items"]
    except urllib.error.HTTPError as error:
        error.add_note(f"{url}: {error.read().decode()}")
        raise


def protobuf_class(files, name):
    pool = descriptor_pool.Default()
    for file in files:
        try:
            pool.FindFileByName(file.name)
        except KeyError:
            pool.AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName(name))


def sample(kind, client, conf):
    """A serializer with its data, the JSON of that, and the name of its type."""
    if kind == "avro":
        client.register_schema("address", Schema(json.dumps(ADDRESS), "AVRO"))
        schema = Schema(json.dumps(ORDER), "AVRO", [SchemaReference("shop.Address", "address", 1)])
        return (AvroSerializer(client, schema, conf=conf), AVRO_ORDER), AVRO_JSON, "shop.Order"
    if kind == "protobuf":
        files = [text_format.Parse(text, descriptor_pb2.FileDescriptorProto()) for text in PROTO_FILES]
        sent = protobuf_class(files, "shop.Parcel.Sent")
        data = json_format.ParseDict(PROTO_JSON, sent())
        return (ProtobufSerializer(sent, client, conf), data), PROTO_JSON, "shop.Parcel.Sent"
    return (JSONSerializer(json.dumps(NOTE), client, conf=conf), {"a": [1]}), {"a": [1]}, None
