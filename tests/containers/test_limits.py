"""The Compose cluster under limits that the kernel enforces."""

import subprocess

import pytest

from rig.compose import Project
from rig.tools import until

MEMORY_BYTES = 256 << 20
OPEN_FILES = 512


@pytest.fixture(scope="module")
def project(engine):
    project = Project(engine)
    project.override(
        mem_limit=MEMORY_BYTES,
        memswap_limit=MEMORY_BYTES,
        cpus=0.25,
        ulimits={"nofile": OPEN_FILES},
        environment={"LOCKGATE_ADMIN_PUBLIC_METRICS": "on"},
    )
    project.create()
    return project


def test_throttled_brokers_store_more_than_their_memory(project):
    value_bytes = 256 << 10
    throttled = {node: broker.throttled_periods() for node, broker in project.brokers.items()}
    with project.client.load(value_bytes=value_bytes) as load:
        while len(load.confirmed()) * value_bytes <= MEMORY_BYTES:
            load.advance()
    for node, broker in project.brokers.items():
        assert broker.metrics()["lockgate_memory_limit_bytes"] == MEMORY_BYTES
        assert broker.throttled_periods() > throttled[node]
        assert broker.inspect("RestartCount") == 0


def test_excess_connections_are_rejected_while_writes_continue(engine, project):
    public = project.brokers[1]
    assert public.metrics()["process_max_fds"] == OPEN_FILES
    # The shell holds its connections until its input ends.
    connect = f"for _ in $(seq {OPEN_FILES}); do exec {{socket}}<>/dev/tcp/127.0.0.1/7400; done; read -r"
    command = [*engine.enter, "bash", "-c", connect]
    with project.client.load() as load, subprocess.Popen(command, stdin=subprocess.PIPE):
        until(lambda: public.metrics()["lockgate_connections_refused_total"] > 0, "rejected connections")
        load.advance()
    assert public.metrics()["lockgate_file_failures_total"] == 0
    assert public.inspect("RestartCount") == 0
