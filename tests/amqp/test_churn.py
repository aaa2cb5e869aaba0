"""Temporary queues leave nothing behind, however they end."""

import os

import pytest

from harness.churn import cancel_consumer, churn, delete_explicitly, footprint, leftovers
from harness.peer import Endpoint, Peer
from support import brokers
from support.waiting import PATIENCE, until

COUNT = int(os.environ.get("LOCKGATE_AMQP_TEMPORARY_QUEUES") or 2000)


@pytest.mark.parametrize(
    ("topology", "count"),
    [("single", 48), *(pytest.param(name, COUNT, marks=pytest.mark.full) for name in ("single", "proxied"))],
)
def test_temporary_queues_leave_nothing_behind(tmp_path, topology, count):
    def disconnect(_):
        with Peer(endpoint) as owner:
            channel = owner.channel()
            channel.bind(channel.declare(exclusive=True), "amq.fanout")
            owner.socket.close()

    with brokers.LAYOUTS[topology](tmp_path) as cluster:
        endpoint, before = Endpoint(cluster.address), footprint(cluster)
        for cycle in (delete_explicitly, cancel_consumer, disconnect):
            churn(endpoint, cycle, count=-(-count // 3))
        # Each new leader waits 20 s for an auto-delete queue's consumers, and balancing keeps moving the last ones.
        until(lambda: not leftovers(cluster, before), lambda: leftovers(cluster, before), 4 * PATIENCE)
