"""Whether group members keep their partitions, and a reader its place, when their gateway behind HAProxy freezes."""

import re
import socket

from launcher import free_address

from benchmark import TIMEOUT, Run, wait_until
from cluster import Cluster
from producer import Producer

MEMBERS = ("member-1", "member-2")
# The second gateway is a backup, so that every client starts on the first.
HAPROXY_CONFIG = """\
global
    maxconn 200
listen gateways
    bind {address}
    mode tcp
    option httpchk GET /v1/system/ready
    timeout connect 1s
    timeout client 10m
    timeout server 10m
    server first {nodes[0].address} check port {admin_ports[0]} inter 1s fall 2
    server second {nodes[1].address} check port {admin_ports[1]} inter 1s fall 2 backup
"""


def is_listening(address: str) -> bool:
    host, port = address.split(":")
    with socket.socket() as probe:
        probe.settimeout(TIMEOUT)
        return probe.connect_ex((host, int(port))) == 0


def start_behind_haproxy(run: Run) -> Cluster:
    cluster, address, config = Cluster(run, size=3, gateways=2), free_address(), run.directory / "haproxy.cfg"
    for node in cluster.nodes[:2]:
        node.settings["broker_advertise"] = address
    cluster.start()
    admin_ports = [node.url.rsplit(":", 1)[1] for node in cluster.nodes]
    config.write_text(HAPROXY_CONFIG.format(address=address, nodes=cluster.nodes, admin_ports=admin_ports))
    run.spawn("haproxy", "haproxy", "-db", "-f", config)
    wait_until("HAProxy listens", lambda: is_listening(address))
    cluster.address = address
    return cluster


def owners(cluster: Cluster) -> dict[int, str]:
    members = cluster.query("group", "describe", "billing")["members"]
    return {assigned["partition"]: member["member"] for member in members for assigned in member["assigned"]}


def assignment_changes(run: Run) -> int:
    """Includes partitions that a member loses and then gets back."""
    return sum(len(re.findall(r"(?:assigned|revoked|lost) partition", run.read(f"{name}.log"))) for name in MEMBERS)


def values(run: Run, *names: str) -> list[int]:
    return [int(line) for name in names for line in run.read(f"{name}.out").split("\n")[:-1]]


def missed_or_repeated(run: Run, who: str, names: tuple[str, ...], producer: Producer) -> int:
    sent = range(1, producer.sent + 1)
    last_round = set(sent[-producer.partitions :])
    wait_until(f"{who} has reached the end of every partition", lambda: last_round <= set(values(run, *names)))
    received = values(run, *names)
    missed, repeated = len(set(sent) - set(received)), len(received) - len(set(received))
    run.note(f"{who} missed {missed} and repeated {repeated} of {len(sent)} records")
    return missed + repeated


def measure(run: Run) -> dict[str, object]:
    cluster = start_behind_haproxy(run)
    cluster.create("events", 6)
    consume = cluster.command("consume", "events", "--follow")
    run.spawn("reader", *consume)
    for name in MEMBERS:
        run.spawn(name, *consume, "--group", "billing")
    wait_until("both members have partitions", lambda: all("assigned" in run.read(f"{name}.log") for name in MEMBERS))
    wait_until("every partition has an owner", lambda: len(owners(cluster)) == 6)
    cluster.wait_settled()
    producer = Producer(cluster, "events")
    producer.load(2)
    wait_until("every consumer has records", lambda: all(values(run, name) for name in ("reader", *MEMBERS)))
    before, earlier_changes = owners(cluster), assignment_changes(run)
    assert cluster.nodes[1].metric("connections_by_way_total") == 0, "a client has already used the second gateway"

    cluster.nodes[0].freeze()
    # Long enough for an election of the group's coordinator, and two session timeouts.
    run.note(f"the slowest write took {max(producer.load(1 if run.is_smoke else 25)):.1f} s")
    return {
        "reader_faults": missed_or_repeated(run, "the reader", ("reader",), producer),
        "group_faults": missed_or_repeated(run, "the group", MEMBERS, producer),
        "moved": len(before.items() - owners(cluster).items()),
        "assignment_changes": assignment_changes(run) - earlier_changes,
    }
