"""HTTP publishes against native ones. Each connection has one record in flight."""

import json
import re

from harness import servers
from harness.context import Context
from harness.groups.streams import records_ratio
from harness.model import Group, Report, Row, at_least
from harness.process import BenchError, output

CONNECTIONS = 50
RECORD_BYTES = 100
TOPIC = "bench"
RECORDS_PATH = f"/v1/tenants/default/namespaces/default/topics/{TOPIC}/records"
SCRIPT = 'wrk.method = "POST"\nwrk.headers["Content-Type"] = "application/json"\nwrk.body = [=[{}]=]\n'


def parse_wrk(text: str) -> Report:
    rate = re.search(r"Requests/sec:\s*([\d.]+)", text)
    if not rate or "Non-2xx" in text or "Socket errors" in text:
        raise BenchError(f"wrk had failed requests:\n{text}")
    return {"records_per_second": float(rate[1])}


def measure(context: Context) -> Report:
    with servers.single(context.lockgate) as (broker, address):
        output([context.lockgate, "--json", "--server", address, "topic", "create", TOPIC])
        load = ("--producers", CONNECTIONS, "--in-flight", 1, "--size", RECORD_BYTES, "--seconds", context.seconds)
        native = context.bench("produce", "--server", address, "--topic", TOPIC, "--idempotent", "off", *load)
        script = broker.directory / "publish.lua"
        script.write_text(SCRIPT.format(json.dumps({"records": [{"value": "x" * RECORD_BYTES}]})))
        url = broker.url + RECORDS_PATH
        return [
            native,
            parse_wrk(output(["wrk", "-t", 1, "-c", CONNECTIONS, "-d", context.seconds, "-s", script, url])),
        ]


GROUPS = (
    Group(
        "http",
        measure,
        (Row("HTTP publishes against native ones, 50 connections", records_ratio, at_least(0.6, floor=0.42)),),
        ("wrk",),
    ),
)
