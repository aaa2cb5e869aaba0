"""How long writes stall after the link between the only gateway and a private broker silently drops."""

import ctypes
import os

from benchmark import Run, execute
from cluster import Cluster, Node
from producer import Producer

CLONE_NEWNET = 0x40000000


def enter_network_namespace(run: Run) -> None:
    """Keeps the packet filter away from the machine's network."""
    libc = ctypes.CDLL(None, use_errno=True)
    original = os.open("/proc/self/ns/net", os.O_RDONLY)
    run.cleanup.callback(os.close, original)
    if libc.unshare(CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "cannot create a network namespace")
    run.cleanup.callback(libc.setns, original, CLONE_NEWNET)
    execute("ip", "link", "set", "lo", "up")


def mark_connections(one: Node, other: Node) -> None:
    execute("nft", "add table ip cut")
    for hook in ("input", "output"):
        execute("nft", f"add chain ip cut {hook} {{ type filter hook {hook} priority 0; }}")
    for source, target in ((one, other), (other, one)):
        source.group, port = 60000 + source.number, target.peer.split(":")[1]
        execute("nft", f"add rule ip cut output meta skgid {source.group} tcp dport {port} ct mark set 1")


def measure(run: Run) -> dict[str, object]:
    enter_network_namespace(run)
    cluster = Cluster(run, size=3, gateways=1)
    gateway, _, broker = cluster.nodes
    mark_connections(gateway, broker)
    cluster.start()
    cluster.create("events", 6)
    producer = Producer(cluster, "events")
    producer.load(3)
    leaders = cluster.leaders("events")
    assert broker.number in leaders, f"node {broker.number} leads nothing: {leaders}"

    # A drop on output would be reported to the sender's TCP stack.
    execute("nft", "add rule ip cut input ct mark 1 counter drop")
    latencies = producer.load(1 if run.is_smoke else 20)
    assert "packets 0 " not in execute("nft", "list chain ip cut input"), "no packet was dropped"
    first, later = latencies[: len(leaders)], latencies[len(leaders) :]
    run.note(f"leaders: {leaders} before, {cluster.leaders('events')} after")
    return {"first_seconds": max(first), "later_seconds": max(later, default=0)}
