"""Creates and deletes temporary queues, and measures what a broker keeps."""

import itertools
import os
import re
import time
from pathlib import Path

from launcher import shard_count
from pika.spec import Basic, Queue

from support.waiting import concurrently

from .metrics import metric
from .peer import Peer

CONNECTIONS = 16
# The journal may keep further files for reuse.
SPARE_FILES = 32
# A shard opens its journal, that journal's end marker and its ballast when they are first used.
SPARE_DESCRIPTORS = max(16, 3 * shard_count(1))


def delete_explicitly(channel):
    channel.call(Queue.Delete(queue=channel.declare(exclusive=True)))


def cancel_consumer(channel):
    """Subscribes like a Celery client that waits for a reply."""
    queue = channel.declare(auto_delete=True)
    channel.bind(queue, "amq.direct", queue)
    tag = channel.consume(queue, no_ack=True)
    channel.publish(queue, b"reply", "amq.direct")
    assert channel.event().body == b"reply"
    channel.call(Basic.Cancel(tag))


def churn(endpoint, cycle, count=None, seconds=None):
    """Runs `cycle` on several connections, `count` times or for `seconds`. Returns the cycles per second."""
    start, numbers = time.monotonic(), itertools.count()

    def work(_):
        cycles = 0
        with Peer(endpoint) as peer:
            channel = peer.channel()
            while next(numbers) < count if count else time.monotonic() < start + seconds:
                cycle(channel)
                cycles += 1
        return cycles

    return sum(concurrently(work, range(CONNECTIONS))) / (time.monotonic() - start)


def footprint(cluster):
    """What temporary queues could leave behind, summed over the brokers."""
    nodes = cluster.nodes.values()

    def resident_mib(node):
        return int(re.search(r"VmRSS:\s*(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())[1]) >> 10

    return {
        "topics": len(cluster.topics()),
        "queues": len(cluster.json("amqp", "queues")["queues"]),
        "bindings": len(cluster.json("amqp", "bindings")["bindings"]),
        "partitions": metric(nodes, "lockgate_partitions"),
        # Unlike Path.rglob, os.walk tolerates a directory that disappears.
        "files": sum(len(dirs + files) for node in nodes for _, dirs, files in os.walk(node.directory / "data")),
        "descriptors": sum(len(os.listdir(f"/proc/{node.process.pid}/fd")) for node in nodes),
        "resident_mib": sum(map(resident_mib, nodes)),
    }


def leftovers(cluster, before):
    """The growth since a footprint, where it exceeds its allowance. Memory is exempt: allocators keep pages."""
    spare = {"files": SPARE_FILES * len(cluster.nodes), "descriptors": SPARE_DESCRIPTORS * len(cluster.nodes)}
    growth = {name: value - before[name] for name, value in footprint(cluster).items() if name != "resident_mib"}
    return {name: value for name, value in growth.items() if value > spare.get(name, 0)}
