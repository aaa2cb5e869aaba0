"""The peak memory of one gateway whose Redis clients each hold a session with every owner."""

import socket
from pathlib import Path

from benchmark import TIMEOUT, Run
from cluster import Cluster, Node
from producer import Producer

CONCURRENT_REQUESTS = 50


def peak_rss_mib(node: Node) -> float:
    assert node.process
    return int(Path(f"/proc/{node.process.pid}/status").read_text().split("VmHWM:")[1].split()[0]) / 1024


def key_per_owner(cluster: Cluster) -> list[str]:
    """A key has the same partition in the cache as in a stream of the same size, whose acknowledgements name it."""
    producer, partitions = Producer(cluster, "events"), cluster.query("topic", "describe", "cache")["partitions"]
    candidates = [f"key-{number}" for number in range(200 * len(cluster.nodes))]
    keys: dict[int, str] = {}
    while len(keys) < len(cluster.nodes):
        assert candidates, f"only the nodes {sorted(keys)} own a key"
        key = candidates.pop()
        partition = partitions[producer.publish([{"key": key}])[0].partition]
        # The first replica is the preferred leader, so this owner stays.
        if partition["leader"] == partition["replicas"][0]:
            keys[partition["leader"]] = key
    producer.process.communicate(timeout=TIMEOUT)
    return list(keys.values())


def exchange(clients: list[socket.socket], command: list[str], expected: list[str]) -> None:
    request = resp_array(command)
    for client in clients:
        client.sendall("".join(request).encode())
    for client in clients:
        with client.makefile("r", newline="\r\n") as response:
            for line in expected:
                received = response.readline()
                assert received == line, f"{command[0]} returned {received!r} instead of {line!r}"


def resp_array(words: list[str]) -> list[str]:
    return [f"*{len(words)}\r\n", *(f"{line}\r\n" for word in words for line in (f"${len(word)}", word))]


def measure(run: Run) -> dict[str, object]:
    size, partitions, count = (5, 10, 200) if run.is_smoke else (30, 1000, 9000)
    cluster = Cluster(run, size, gateways=1)
    gateway = cluster.nodes[0]
    # The first clients' sessions must stay open until the last client has connected.
    gateway.settings["routing_upstream_idle_close_ms"] = "24h"
    cluster.start()
    for topic, kind in (("cache", "cache"), ("events", "stream"), ("jobs", "queue")):
        # Leaders take up to two minutes to return to their preferred replicas.
        cluster.create(topic, partitions, kind, settles=False)
    keys, elections = key_per_owner(cluster), cluster.elections()
    run.note(f"{size} nodes, {3 * partitions} partitions, no clients: {peak_rss_mib(gateway):.0f} MiB")

    for served in range(CONCURRENT_REQUESTS, count + 1, CONCURRENT_REQUESTS):
        clients = [run.cleanup.enter_context(gateway.connect()) for _ in range(CONCURRENT_REQUESTS)]
        if served == CONCURRENT_REQUESTS:
            first = clients
            for key in keys:
                exchange(first[:1], ["SET", key, key], ["+OK\r\n"])
        exchange(clients, ["MGET", *keys], resp_array(keys))
        if served % 1000 == 0:
            run.note(f"{served} clients: {peak_rss_mib(gateway):.0f} MiB")
    exchange(first, ["MGET", *keys], resp_array(keys))

    cluster.wait_for_metrics()
    sessions, needed, peak = gateway.metric("forward_sessions"), count * (size - 1), peak_rss_mib(gateway)
    run.note(f"{cluster.elections() - elections} elections while the clients connected")
    assert sessions >= needed, f"{count} clients hold {sessions} upstream sessions instead of {needed}"
    return {"peak_mib": peak}
