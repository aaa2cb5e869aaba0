"""Each test breaks a deployment of its own."""

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from support.api import topic_path
from support.broker import Broker, start_cluster
from support.waiting import until

from .faults import small_disk
from .reports import expect_accepted, expect_healthy

Deploy = Callable[..., list[Broker]]


@pytest.fixture
def deploy(tmp_path: Path) -> Iterator[Deploy]:
    """Starts healthy brokers with a topic `t` of one partition. Returns its leader, its followers, then the others."""

    def start(nodes: int, replicas: int = 0, small_disks: bool = False, **settings: object) -> list[Broker]:
        # The faults are aimed at the journal and the limits of shard 0.
        settings["shards_count"] = 1
        for node in range(1, nodes + 1) if small_disks else ():
            stack.enter_context(small_disk(tmp_path / f"node-{node}/data"))
        if nodes == 1:
            brokers = {1: stack.enter_context(Broker(tmp_path / "node-1", **settings))}
        else:
            brokers = stack.enter_context(start_cluster(tmp_path, [{}] * nodes, **settings))
        first = brokers[1]
        first.cli("topic", "create", "t", "--replicas", replicas or nodes, "--set", "segment_bytes=1MiB")
        expect_accepted(first)
        expect_healthy(first, fragile=0 < replicas < 3 <= nodes)
        leader = until(lambda: first.admin.leader(topic_path("t")))
        holders = first.admin.items(f"{topic_path('t')}/partitions")[0]["replicas"]
        return [brokers[node] for node in sorted(brokers, key=lambda node: (node != leader, node not in holders))]

    with contextlib.ExitStack() as stack:
        yield start
