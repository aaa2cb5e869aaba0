"""Three brokers with many idle partitions and a few busy ones, through kills and a rolling restart."""

import statistics
import time
from collections import Counter
from dataclasses import dataclass
from threading import Event, Thread
from typing import NamedTuple

from hooks import barrier

from benchmark import TIMEOUT, Run, execute, wait_until
from brokers import MIB, memory_bytes
from children import summary
from cluster import Node
from deployment import RECOVERY_TIMEOUT, Deployment, cpu_shares
from producer import Producer

BUSY_TOPIC = "busy"
BUSY_PARTITIONS = 6
PARTITIONS_PER_TOPIC = 1000
PAUSE_SECONDS = 0.02
# Idle partitions quiesce within two seconds. A failure should find them in that state.
QUIET_SECONDS = 3
# Above this share of a core, a node is still creating directories or catching up.
QUIET_SHARE_MAX = 0.2
# The noise allowance of the median failover time is the larger of these.
NOISE_FRACTION = 0.25
NOISE_SECONDS = 0.1


@dataclass(frozen=True)
class Options:
    partitions: int
    shards: int
    idle_seconds: float
    kills: int


class Round(NamedTuple):
    start: float
    end: float


class Load(Thread):
    """Publishes rounds of one record per busy partition. A round ends when all of them are acknowledged."""

    def __init__(self, deployment: Deployment) -> None:
        super().__init__(daemon=True)
        self.producer = Producer(deployment, BUSY_TOPIC)
        self.rounds: list[Round] = []
        self.stop = Event()
        self.error = ""

    def run(self) -> None:
        try:
            while not self.stop.wait(PAUSE_SECONDS):
                start = time.monotonic()
                self.producer.publish([{"partition": number} for number in range(BUSY_PARTITIONS)])
                self.rounds.append(Round(start, time.monotonic()))
        except Exception as error:
            self.error = summary(error)

    def first_round_after(self, moment: float) -> Round:
        def has_ended() -> bool:
            assert not self.error, f"the producer failed: {self.error}"
            return bool(self.rounds) and self.rounds[-1].start >= moment

        wait_until("every busy partition acknowledges a record", has_ended, 2 * TIMEOUT)
        return next(one for one in self.rounds if one.start >= moment)

    def longest_round_since(self, moment: float) -> float:
        self.first_round_after(time.monotonic())
        return max(one.end - one.start for one in self.rounds if one.end >= moment)

    def finish(self) -> None:
        self.stop.set()
        self.join(2 * TIMEOUT)
        assert not self.is_alive() and not self.error, f"the producer failed: {self.error or 'it hangs'}"


def wait_in_sync(deployment: Deployment) -> None:
    barrier(deployment.nodes)
    wait_until("health is ok", lambda: not deployment.problems(), RECOVERY_TIMEOUT)


def recover(deployment: Deployment, node: Node) -> float:
    """Starts a node, and returns the seconds until it is in sync.

    Leadership returns to it only after one to two minutes, which this does not wait for.
    """
    start = time.monotonic()
    node.start()
    wait_in_sync(deployment)
    return time.monotonic() - start


def is_quiet(deployment: Deployment) -> bool:
    return max(cpu_shares(deployment.nodes, QUIET_SECONDS)) < QUIET_SHARE_MAX and all(deployment.leaders(BUSY_TOPIC))


def median_failover_seconds(deployment: Deployment, load: Load, kills: int) -> float:
    """Each kill hits the node that leads the most partitions, of those that lead a busy one."""
    times = []
    for _ in range(kills):
        wait_until("the idle partitions are idle", lambda: is_quiet(deployment), RECOVERY_TIMEOUT)
        leads = {one["node"]: one["leads"] for one in deployment.query("cluster", "status")["nodes"]}
        node = deployment.nodes[max(deployment.leaders(BUSY_TOPIC), key=leads.__getitem__) - 1]
        killed = time.monotonic()
        node.kill()
        # A round that starts while the process is dying might still be acknowledged by it.
        times.append(load.first_round_after(time.monotonic()).end - killed)
        deployment.run.note(
            f"killed node {node.number}, which led {leads[node.number]:,} of {sum(leads.values()):,} partitions: "
            f"failover in {1000 * times[-1]:.0f} ms, recovered {recover(deployment, node):.1f} s after its start"
        )
    return statistics.median(times)


def add_idle_partitions(deployment: Deployment, count: int) -> None:
    start = time.monotonic()
    for first in range(0, count, PARTITIONS_PER_TOPIC):
        deployment.add_topic(f"idle-{first}", partitions=min(PARTITIONS_PER_TOPIC, count - first))
    wait_in_sync(deployment)
    deployment.run.note(f"created {count:,} partitions in {time.monotonic() - start:.1f} s")


def restart_in_turn(deployment: Deployment, load: Load) -> None:
    for node in deployment.nodes:
        start = time.monotonic()
        node.stop()
        stopped = time.monotonic() - start
        shutdown_stall = load.longest_round_since(start)
        restart = time.monotonic()
        recovered = recover(deployment, node)
        deployment.run.note(
            f"restarted node {node.number}: stopped in {stopped:.1f} s, recovered in {recovered:.1f} s, "
            f"slowest acknowledgement {1000 * shutdown_stall:.0f} ms in the shutdown "
            f"and {1000 * load.longest_round_since(restart):.0f} ms in the recovery"
        )


def check_records(deployment: Deployment, acknowledged: int) -> None:
    stored = Counter(map(int, execute(*deployment.command("consume", BUSY_TOPIC)).split()))
    expected = Counter(range(1, acknowledged + 1))
    deployment.run.report(
        f"of {acknowledged:,} acknowledged records, {(expected - stored).total()} are lost "
        f"and {(stored - expected).total()} duplicated",
        "none",
        stored == expected,
    )


def check_replicated(run: Run, options: Options) -> None:
    deployment = Deployment(run, 3, {"shards_count": options.shards, "test_hooks": "on"})
    deployment.start()
    deployment.create(BUSY_TOPIC, BUSY_PARTITIONS)
    load = Load(deployment)
    run.cleanup.callback(load.stop.set)
    load.start()
    alone = median_failover_seconds(deployment, load, options.kills)
    add_idle_partitions(deployment, options.partitions)
    beside = median_failover_seconds(deployment, load, options.kills)
    allowed = alone + max(NOISE_SECONDS, NOISE_FRACTION * alone)
    run.report(
        f"median failover: {1000 * alone:.0f} ms alone, {1000 * beside:.0f} ms beside the idle partitions",
        f"at most {1000 * allowed:.0f} ms",
        beside <= allowed,
    )
    restart_in_turn(deployment, load)
    load.finish()
    check_records(deployment, load.producer.sent)
    deployment.check_health("after the rolling restart")
    deployment.wait_settled()
    time.sleep(QUIET_SECONDS)
    for node, share in zip(deployment.nodes, cpu_shares(deployment.nodes, options.idle_seconds), strict=True):
        run.note(f"node {node.number}: {memory_bytes(node, 'VmRSS') / MIB:.0f} MiB resident, idle CPU {share:.2%}")
