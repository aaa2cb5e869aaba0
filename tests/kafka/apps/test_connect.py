"""A distributed Kafka Connect worker copies one file to another through a topic."""

import contextlib
import json
from http.client import HTTPConnection

import pytest
from launcher import free_address

from support.waiting import PATIENCE

from .launch import JARS
from .topics import compact, kill_leader

WORKER = """\
bootstrap.servers={brokers}
listeners=http://{rest}
group.id=connect
key.converter=org.apache.kafka.connect.json.JsonConverter
value.converter=org.apache.kafka.connect.json.JsonConverter
config.storage.topic=connect-configs
offset.storage.topic=connect-offsets
status.storage.topic=connect-status
"""


def put_connector(rest, kind, **config):
    """Returns false while the worker is starting or rebalancing."""
    body = json.dumps({"connector.class": f"FileStream{kind}", **config})
    with contextlib.suppress(OSError), contextlib.closing(HTTPConnection(rest, timeout=PATIENCE)) as http:
        http.request("PUT", f"/connectors/{kind}/config", body, {"Content-Type": "application/json"})
        return http.getresponse().status in (200, 201)
    return False


@pytest.mark.parametrize("jars", JARS)
def test_connect_resumes_after_restarts_and_a_leader_kill(tmp_path, cluster, start, jars):
    topic, rest, written = cluster.topic(4), free_address(), []
    source, sink, properties = (tmp_path / name for name in ("source", "sink", "worker.properties"))
    properties.write_text(WORKER.format(brokers=cluster.address, rest=rest))
    sink.touch()

    def append():
        lines = [f"line-{len(written) + n:05}" for n in range(1000)]
        written.extend(lines)
        with source.open("a") as file:
            file.writelines(f"{line}\n" for line in lines)
        return lines

    def wait_copied(worker):
        worker.until(lambda: set(sink.read_text().split()) == set(written))
        return sorted(sink.read_text().split())

    append()
    worker = start(f"connect-{jars}", properties)
    worker.until(lambda: put_connector(rest, "Source", file=str(source), topic=topic))
    worker.until(lambda: put_connector(rest, "Sink", file=str(sink), topics=topic))
    wait_copied(worker)
    worker.stop()

    append()
    worker = start(f"connect-{jars}", properties)
    assert wait_copied(worker) == written
    append()
    kill_leader(cluster, topic)
    append()
    wait_copied(worker)
    worker.stop()

    # Connect delivers at least once, so the failover may have repeated lines. A graceful restart must not.
    expected = sorted(sink.read_text().split() + append())
    for internal in ("connect-offsets", "connect-status"):
        compact(cluster, internal)
    assert wait_copied(start(f"connect-{jars}", properties)) == expected
