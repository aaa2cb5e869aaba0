"""Input, output and configuration of the Python client programs."""

import base64
import json
import logging
import os
import signal
import ssl
import sys
import threading

from .librdkafka import security_protocol

options = json.loads(sys.argv[1])
topic = options["topic"]
stopping = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopping.set())
logging.basicConfig(level="DEBUG" if options["debug"] else "WARNING", format="%(asctime)s %(name)s %(message)s")


def emit(**event):
    os.write(1, json.dumps(event).encode() + b"\n")


def fail(error):
    print(repr(error), file=sys.stderr, flush=True)
    os._exit(1)


def emit_record(key, value, headers, timestamp, partition, offset):
    def encoded(data):
        return None if data is None else base64.b64encode(data).decode()

    headers = [{"name": name, "value_base64": encoded(data)} for name, data in headers or []]
    position = {"timestamp": timestamp, "partition": partition, "offset": offset}
    emit(record={"key_base64": encoded(key), "value_base64": encoded(value), "headers": headers, **position})


def emit_rebalance(kind, partitions):
    emit(rebalance=[kind, [partition.partition for partition in partitions]])


def parse_record(line, timestamp_name):
    return send_arguments(json.loads(line), timestamp_name)


def send_arguments(fields, timestamp_name):
    """Returns the keyword arguments of a library's send function."""

    def decoded(fields, name):
        return base64.b64decode(fields[name]) if name in fields else None

    arguments = {"key": decoded(fields, "key_base64"), "value": decoded(fields, "value_base64")}
    arguments["headers"] = [(header["name"], decoded(header, "value_base64")) for header in fields["headers"]]
    optional = {"timestamp": timestamp_name, "partition": "partition"}
    return arguments | {name: fields[field] for field, name in optional.items() if field in fields}


def keywords(token_provider):
    """The constructor arguments that kafka-python and aiokafka share."""
    names = {
        "address": "bootstrap_servers",
        "codec": "compression_type",
        "idempotent": "enable_idempotence",
        "transactional_id": "transactional_id",
        "transaction_timeout_ms": "transaction_timeout_ms",
        "isolation": "isolation_level",
        "group": "group_id",
        "instance": "group_instance_id",
        "mechanism": "sasl_mechanism",
        "user": "sasl_plain_username",
        "password": "sasl_plain_password",
    }
    result = {name: options[option] for option, name in names.items() if option in options}
    result["security_protocol"] = security_protocol(options)
    if "ca" in options:
        result["ssl_context"] = ssl.create_default_context(cafile=options["ca"])
    if options.get("mechanism") == "OAUTHBEARER":
        result["sasl_oauth_token_provider"] = token_provider
    if options["role"] in ("consume", "drain"):
        result["auto_offset_reset"] = "earliest"
    if options.get("quick"):
        result |= {"heartbeat_interval_ms": 200, "fetch_max_wait_ms": 200}
    return result


def extensions():
    return {"namespace": options["namespace"]} if "namespace" in options else {}
