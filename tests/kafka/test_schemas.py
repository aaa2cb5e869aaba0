"""Records from confluent-kafka's serializers are readable in `consume` and over HTTP. The registry is a mock."""

import base64
import importlib
import json
import signal
import ssl
import subprocess

import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from google.protobuf import descriptor_pb2, json_format

from support import brokers, registry
from support.schemas import ADDRESS, command, consume, get, lines, options, produce, protobuf_class, sample
from support.waiting import PATIENCE, unique, until

# One sample for each file of `google/type`, with every field set.
GOOGLE_TYPES = {
    "calendar_period.CalendarPeriod": "YEAR",
    "color.Color": {"red": 0.5, "green": 0.25, "blue": 1, "alpha": 0.75},
    "date.Date": {"year": 2026, "month": 3, "day": 1},
    "datetime.DateTime": {"year": 1, "month": 2, "day": 3, "hours": 4, "minutes": 5, "seconds": 6, "nanos": 7}
    | {"utc_offset": "60s"},
    "dayofweek.DayOfWeek": "SUNDAY",
    "decimal.Decimal": {"value": "1.5"},
    "expr.Expr": {"expression": "a", "title": "b", "description": "c", "location": "d"},
    "fraction.Fraction": {"numerator": 1, "denominator": 3},
    "interval.Interval": {"start_time": "2026-03-01T00:00:00Z", "end_time": "2026-03-02T00:00:00Z"},
    "latlng.LatLng": {"latitude": 47.4, "longitude": 8.5},
    "localized_text.LocalizedText": {"text": "a", "language_code": "b"},
    "money.Money": {"currency_code": "CHF", "units": 3, "nanos": 5},
    "month.Month": "DECEMBER",
    "phone_number.PhoneNumber": {"short_code": {"region_code": "a", "number": "b"}, "extension": "c"},
    "postal_address.PostalAddress": {"revision": 1, "address_lines": ["a"], "recipients": ["b"], "organization": "c"}
    | {name: name for name in ("region_code", "language_code", "postal_code", "sorting_code")}
    | {name: name for name in ("administrative_area", "locality", "sublocality")},
    "quaternion.Quaternion": {"x": 1, "y": 2, "z": 3, "w": 4},
    "timeofday.TimeOfDay": {"hours": 1, "minutes": 2, "seconds": 3, "nanos": 4},
}
UNKNOWN = b"\0\0\0\x27\x0f\xff"
pytestmark = pytest.mark.xdist_group("schemas")


@pytest.fixture(scope="module")
def mock():
    with registry.running() as mock:
        yield mock


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, mock):
    settings = {"schema_registry_url": mock.url, "schema_registry_timeout": "30s"}
    with brokers.single(tmp_path_factory.mktemp("schemas"), **settings) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def client(mock):
    return SchemaRegistryClient({"url": mock.url})


def text_record(mock, text):
    """A record of the Avro schema `string`."""
    schema = mock.register("text", {"schema": '"string"'})
    return b"\0" + schema["id"].to_bytes(4) + bytes([2 * len(text.encode())]) + text.encode()


@pytest.mark.parametrize("place", ["prefix", "header"])
@pytest.mark.parametrize("kind", ["avro", "protobuf", "json"])
def test_keys_and_values_of_each_serializer_are_decoded(cluster, mock, client, kind, place):
    conf = options(**({"schema.id.serializer": header_schema_id_serializer} if place == "header" else {}))
    data, expected, name = sample(kind, client, conf)
    topic = produce(cluster, cluster.topic(), (data, data))

    output, warnings = consume(cluster, topic, "--schema-registry", mock.url, "-K", "\n")
    assert (lines(output), warnings) == ([expected, expected], "")
    [printed] = lines(consume(cluster, topic, "--json", url=mock.url)[0])
    [fetched] = get(cluster, topic, "records?decode=true")
    for part in ("key", "value"):
        [schema] = mock.subjects[f"{topic}-{part}"]
        about = {"schema_guid": schema["guid"]} if place == "header" else {"schema_id": schema["id"]}
        about |= {"format": kind} | ({"type_name": name} if name else {})
        assert printed[f"{part}_decoded"] == about | {"data": expected}
        assert json.loads(fetched[f"{part}_decoded"].pop("text")) == expected
        assert fetched[f"{part}_decoded"] == about | {"is_truncated": False}


def test_imports_that_serializers_do_not_register_are_built_in(cluster, mock, client):
    file = descriptor_pb2.FileDescriptorProto(name="common.proto", syntax="proto3")
    message, expected = file.message_type.add(name="Common"), {}
    for number, (path, value) in enumerate(GOOGLE_TYPES.items(), 1):
        module, name = path.split(".")
        file.dependency.append(importlib.import_module(f"google.type.{module}_pb2").DESCRIPTOR.name)
        kind = "TYPE_ENUM" if isinstance(value, str) else "TYPE_MESSAGE"
        message.field.add(name=module, number=number, type=kind, type_name=f".google.type.{name}")
        expected[module] = value
    file.dependency.extend(["confluent/meta.proto", "confluent/types/decimal.proto", "confluent/type/variant.proto"])
    message.field.add(name="price", number=99, type="TYPE_MESSAGE", type_name=".confluent.type.Decimal")
    common = protobuf_class([file], "Common")
    data = json_format.ParseDict(expected | {"price": {"value": "BNI=", "scale": 2}}, common())
    topic = produce(cluster, cluster.topic(), (None, (ProtobufSerializer(common, client, options()), data)))
    assert mock.subjects[f"{topic}-value"][0].get("references", []) == []
    assert lines(consume(cluster, topic, url=mock.url)[0]) == [expected | {"price": "12.34"}]


def test_a_schema_of_plain_bytes_is_decoded(cluster, mock, client):
    topic = produce(cluster, cluster.topic(), (None, (AvroSerializer(client, '"bytes"', conf=options()), b"\xff\0")))
    assert consume(cluster, topic, url=mock.url)[0] == b'"/wA="\n'


def test_output_only_changes_on_request_and_still_copies(cluster, mock):
    value = text_record(mock, "é")
    topic = produce(cluster, cluster.topic(), (b"k", value), (b"k", b"plain"), (b"k", None))
    stored = value + b"\nplain\n\n"
    assert consume(cluster, topic) == consume(cluster, topic, "--no-decode", url=mock.url) == (stored, "")
    assert consume(cluster, topic, "--format", "raw", url=mock.url)[0] == value + b"plain"
    for mode in ([], ["--group", unique("group")], ["--key", "k"]):
        assert consume(cluster, topic, *mode, url=mock.url)[0].decode() == '"é"\nplain\n\n'

    plain, decoded = (consume(cluster, topic, "--json", url=url)[0] for url in ("", mock.url))
    first, *others = lines(decoded)
    assert first.pop("value_decoded")["data"] == "é"
    assert [first, *others] == lines(plain)
    copy = cluster.topic()
    cluster.cli("produce", copy, "--format", "json", stdin=decoded.decode())
    assert consume(cluster, copy, "--json")[0] == plain

    first, *others = get(cluster, topic, "records?decode=true")
    assert first.pop("value_decoded")["text"] == '"é"'
    assert [first, *others] == get(cluster, topic, "records")


def test_every_listing_decodes_before_it_cuts(cluster, mock):
    queue = unique("jobs")
    cluster.cli("topic", "create", f"{queue}-dead", "--kind", "queue")
    cluster.cli("topic", "create", queue, "--kind", "queue", f"--set=dead_letter={queue}-dead")
    record = json.dumps({"value_base64": base64.b64encode(text_record(mock, "aéz")).decode()})
    cluster.cli("produce", queue, "--format", "json", stdin=record)
    for route in ("records?", "records?order=time&", "records/search?", "groups/default/messages?", "dead-letters?"):
        # Only now, because the queue removes a settled message at any time, even during a fetch.
        if route == "dead-letters?":
            cluster.cli("queue", "take", queue, "--max", 1, "--settle", "fail")
        query = f"{route}decode=true&max_value_bytes=3"
        decoded = until(lambda query=query: get(cluster, queue, query))[0]["value_decoded"]
        assert (decoded["text"], decoded["is_truncated"]) == ('"a', True), route


def test_undecodable_records_keep_their_bytes_and_give_the_reason(cluster, mock):
    cut = text_record(mock, "text")[:-1]
    topic = produce(cluster, cluster.topic(), *[(None, UNKNOWN)] * 3, (None, cut), (None, text_record(mock, "ok")))
    output, warnings = consume(cluster, topic, url=mock.url)
    assert output == (UNKNOWN + b"\n") * 3 + cut + b'\n"ok"\n'
    unknown, mismatch = warnings.splitlines()
    reason = "the schema registry does not have this schema"
    assert unknown == f"warning: the value at offset 0 of partition 0 is not decoded: schema 9999: {reason}"
    assert mismatch.endswith("the bytes do not match the schema: they end too early")
    for record in (
        lines(consume(cluster, topic, "--json", url=mock.url)[0])[0],
        get(cluster, topic, "records?decode=true")[0],
    ):
        assert (base64.b64decode(record["value_base64"]), record["value_decoded"]["error"]) == (UNKNOWN, reason)


def test_another_tenant_cannot_probe_the_registry(cluster, mock):
    cluster.cli("tenant", "create", "acme")
    cluster.topic(name="acme/default/forged")
    secret = mock.register("secret", {"schema": json.dumps(ADDRESS)})["id"]
    record = {"value_base64": base64.b64encode(b"\0" + secret.to_bytes(4) + b"\0").decode()}
    cluster.cli("produce", "acme/default/forged", "--format", "json", stdin=json.dumps(record))
    [fetched] = get(cluster, "forged", "records?decode=true", tenant="acme")
    assert "schema_registry.tenants" in fetched["value_decoded"].pop("error")
    assert fetched["value_decoded"] == {"schema_id": secret, "is_truncated": False}
    assert f"/schemas/ids/{secret}" not in mock.reads


def test_a_silent_registry_costs_one_timeout(cluster):
    topic = produce(cluster, cluster.topic(), *((None, b"\0\0\0\0" + bytes([n])) for n in range(1, 100)))
    with registry.running() as silent:
        silent.responding.clear()
        output, warnings = consume(cluster, topic, "--json", url=silent.url, timeout="1s")
        until(lambda: silent.reads)
        assert silent.reads == ["/schemas/ids/1"]
    reason = "the schema registry is unavailable: no response within 1s"
    assert [record["value_decoded"]["error"] for record in lines(output)] == [reason] * 99
    assert warnings.count(reason) == 1


@pytest.mark.parametrize("position", [["--from", "cursor:reader"], ["--group", "waiting"]], ids=["cursor", "group"])
def test_a_signal_during_a_lookup_commits_no_unprinted_record(cluster, position):
    topic = produce(cluster, cluster.topic(), (None, b"first"), (None, UNKNOWN), (None, b"last"))
    with registry.running() as silent:
        silent.responding.clear()
        slow = ["--schema-registry", silent.url, "--schema-registry-timeout", "30s", "--follow"]
        arguments = command(cluster, topic, *position, *slow)
        with subprocess.Popen(arguments, stdout=subprocess.PIPE, env=brokers.ENVIRONMENT) as process:
            try:
                until(lambda: silent.reads)
                process.send_signal(signal.SIGTERM)
                assert (process.communicate(timeout=PATIENCE)[0], process.returncode) == (b"first\n", 0)
            finally:
                process.kill()
    assert consume(cluster, topic, *position)[0].endswith(UNKNOWN + b"\nlast\n")


def test_tls_and_credentials_are_used_and_never_shown(tmp_path):
    certificate, key, credentials = tmp_path / "cert.pem", tmp_path / "key.pem", tmp_path / "credentials"
    create = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
    create += ["-subj", "/CN=registry", "-addext", "subjectAltName=IP:127.0.0.1"]
    create += ["-addext", "basicConstraints=critical,CA:FALSE", "-keyout", key, "-out", certificate]
    subprocess.run(create, check=True, capture_output=True, timeout=PATIENCE)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)
    credentials.write_text("Bearer expired-secret\n")
    basic = base64.b64encode(b"ann:hunter2").decode()
    with registry.running(authorization=f"Basic {basic}", tls=tls) as mock:
        settings = {"url": mock.url, "ca_file": str(certificate), "credentials_file": str(credentials)}
        prefixed = {f"schema_registry_{name}": text for name, text in settings.items()}
        with brokers.single(tmp_path, **prefixed, schema_registry_timeout="500ms", log_level="debug") as cluster:
            topic = produce(cluster, cluster.topic(), (None, text_record(mock, "ok")))

            def decoded():
                return get(cluster, topic, "records?decode=true")[0]["value_decoded"]

            rejected = "the schema registry is unavailable: it rejects the credentials (status 401)"
            until(lambda: decoded()["error"] == rejected)
            credentials.write_text("ann:hunter2\n")
            assert until(lambda: decoded().get("text")) == '"ok"'
            log = cluster.nodes[1].log()
            assert rejected in log
            assert not any(secret in log for secret in ("expired-secret", "hunter2", basic))

            patient = {"url": mock.url, "timeout": "30s"}
            assert consume(cluster, topic, **settings, timeout="30s") == (b'"ok"\n', "")
            assert (
                consume(cluster, topic, **patient, ca_file=str(certificate), credentials="ann:hunter2")[0] == b'"ok"\n'
            )
            assert "certificate" in consume(cluster, topic, **patient, credentials="ann:hunter2")[1]
            for invalid in ({"url": "http://ann:hunter2@127.0.0.1"}, {**patient, "credentials": "hunter2"}):
                assert "hunter2" not in consume(cluster, topic, status=2, **invalid)[1]
