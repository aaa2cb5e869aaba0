"""One broker with many empty queues: its memory, its idle CPU time, its restart, and the cost of other work."""

import math
import random
import signal
import statistics
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from http.client import HTTPConnection
from typing import Any

import pika
from timeouts import bound

from benchmark import TIMEOUT, Run, wait_until
from brokers import MIB, memory_bytes
from deployment import RECOVERY_TIMEOUT, Deployment, amqp_channel, cpu_seconds, cpu_shares, request, scrape

RESIDENT_BYTES_MAX = 1536 * MIB
IDLE_SHARE_MAX = 0.05
COST_RATIO_MAX = 1.5
# The default of metrics.sample_interval. Any multiple of it holds the same share of the broker's periodic work.
PERIOD_SECONDS = 5
SETTLE_TIMEOUT = bound(180)
CONNECTIONS = 32
SAMPLED_QUEUES = 100
MESSAGES_PER_SAMPLED_QUEUE = 3
# Operations in one round of the cost part.
PUBLISHES = 2000
DECLARATIONS = 500
SCRAPES = 500
# From this percentage of the limit on partitions, health has a warning. 100,000 queues reach that limit.
WARNING_PERCENT = 80
LIMIT_WARNING = r"% of a limit is used: \d+ of \d+ partitions"
PERSISTENT = pika.BasicProperties(delivery_mode=2)


@dataclass(frozen=True)
class Options:
    queues: int
    shards: int
    idle_seconds: float
    rounds: int
    checks_idle: bool
    checks_cost: bool


@contextmanager
def deadline(what: str, seconds: float = RECOVERY_TIMEOUT) -> Iterator[None]:
    """Bounds calls of pika, which has no timeout for a response."""
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"timed out after {seconds} s: {what}"))
    signal.alarm(math.ceil(seconds))
    try:
        yield
    finally:
        signal.alarm(0)


def queue_name(number: int) -> str:
    return f"idle-{number}"


class Broker:
    """Has the queues from 0 to `count` - 1."""

    def __init__(self, run: Run, options: Options) -> None:
        self.run = run
        self.options = options
        self.deployment = Deployment(run, 1, {"shards_count": options.shards})
        self.deployment.start()
        (self.node,) = self.deployment.nodes
        self.count = 0
        self.empty_bytes = memory_bytes(self.node, "VmRSS")

    def resize(self, count: int) -> None:
        """Declares or deletes queues over several connections."""
        is_growing = count > self.count
        numbers = range(min(count, self.count), max(count, self.count))

        def change(share: range) -> None:
            with amqp_channel(self.node) as channel:
                for name in map(queue_name, share):
                    if is_growing:
                        channel.queue_declare(name, durable=True)
                    else:
                        channel.queue_delete(name)

        # The pool is not joined: after a failure, its threads end when the broker is killed.
        pool = ThreadPoolExecutor(CONNECTIONS)
        with deadline(f"changing the number of queues to {count}", 3 * RECOVERY_TIMEOUT):
            list(pool.map(change, [numbers[first::CONNECTIONS] for first in range(CONNECTIONS)]))
        pool.shutdown()
        self.count = count

    def fill(self, count: int) -> None:
        start = time.monotonic()
        added = count - self.count
        self.resize(count)
        self.run.note(f"declared {added:,} queues in {time.monotonic() - start:.1f} s")

    def settle(self, resident_bytes_max: float = math.inf) -> None:
        """A broker that does not settle is measured anyway."""

        def is_settled() -> bool:
            (share,) = cpu_shares([self.node], PERIOD_SECONDS)
            return share < IDLE_SHARE_MAX and memory_bytes(self.node, "VmRSS") <= resident_bytes_max

        with suppress(AssertionError):
            wait_until("the broker is idle", is_settled, SETTLE_TIMEOUT)

    def check_idle(self, when: str) -> None:
        self.settle(RESIDENT_BYTES_MAX)
        (share,) = cpu_shares([self.node], self.options.idle_seconds)
        resident = memory_bytes(self.node, "VmRSS")
        each_kib = (resident - self.empty_bytes) / 1024 / self.count
        peak = memory_bytes(self.node, "VmHWM")
        self.run.report(
            f"{self.count:,} queues {when}: {resident / MIB:.0f} MiB resident, "
            f"{each_kib:.1f} KiB each, peak {peak / MIB:.0f} MiB",
            f"at most {RESIDENT_BYTES_MAX // MIB} MiB resident",
            resident <= RESIDENT_BYTES_MAX,
        )
        self.run.report(
            f"idle CPU {when}: {share:.2%} of a core", f"under {IDLE_SHARE_MAX:.0%}", share < IDLE_SHARE_MAX
        )

    def check_restart(self) -> None:
        names = [queue_name(number) for number in range(self.count)]
        sample = random.Random(0).sample(names, min(SAMPLED_QUEUES, self.count))
        sent = {name: [f"{name}/{n}".encode() for n in range(MESSAGES_PER_SAMPLED_QUEUE)] for name in sample}
        with deadline("publishing to the sample"), amqp_channel(self.node) as channel:
            for name, bodies in sent.items():
                for body in bodies:
                    channel.basic_publish("", name, body, PERSISTENT, mandatory=True)
        self.node.kill()
        start = time.monotonic()
        self.node.start()
        self.run.note(f"ready {time.monotonic() - start:.1f} s after the kill")
        self.deployment.check_health("after the restart", expected=LIMIT_WARNING)
        listed = {topic["name"].rsplit("/", 1)[1] for topic in self.deployment.listing("topics", limit=1000)}
        missing = set(names) - listed
        self.run.report(f"{len(missing)} of {self.count:,} queues are missing", "none", not missing)
        with deadline("reading the sample"), amqp_channel(self.node) as channel:
            wrong = [name for name in sample if name in missing or drain(channel, name) != sent[name]]
        self.run.report(
            f"{len(wrong)} of {len(sample)} sampled queues have other messages {wrong[:5]}", "none", not wrong
        )

    def check_health_below_limit(self) -> None:
        """Deletes queues until no warning is expected any more."""
        percent = scrape(self.node)['lockgate_limit_used_percent{limit="partitions"}']
        if percent >= WARNING_PERCENT:
            self.resize(int(self.count * (WARNING_PERCENT - 2) / percent))
        self.deployment.check_health(f"with {self.count:,} queues")

    def cpu_ms(self, operations: Sequence[Callable[[], object]], idle_share: float) -> float:
        """The CPU time of one operation, with the work that it defers to the end of the period, less idle time."""
        start = time.monotonic()
        before = cpu_seconds(self.node)
        with deadline("a round of operations"):
            for operation in operations:
                operation()
        time.sleep(-(time.monotonic() - start) % PERIOD_SECONDS)
        used = cpu_seconds(self.node) - before - idle_share * (time.monotonic() - start)
        return 1000 * used / len(operations)

    def round_of_costs(self) -> dict[str, float]:
        """Leaves the queues as they were."""
        self.settle()
        (idle_share,) = cpu_shares([self.node], PERIOD_SECONDS)
        with closing(HTTPConnection(self.node.admin, timeout=TIMEOUT)) as http, amqp_channel(self.node) as channel:
            publish = partial(channel.basic_publish, "", queue_name(0), b"m" * 100, PERSISTENT, mandatory=True)
            names = map(queue_name, range(self.count, self.count + DECLARATIONS))
            operations: dict[str, list[Callable[[], object]]] = {
                # metrics.per_topic is off by default.
                "a scrape": [partial(request, http, self.node.key, "GET", "/metrics")] * SCRAPES,
                "a publish": [publish] * PUBLISHES,
                "a declaration": [partial(channel.queue_declare, name, durable=True) for name in names],
            }
            costs = {name: self.cpu_ms(calls, idle_share) for name, calls in operations.items()}
            with deadline("purging a queue"):
                channel.queue_purge(queue_name(0))
        self.count += DECLARATIONS
        self.resize(self.count - DECLARATIONS)
        return costs

    def costs(self, count: int) -> dict[str, float]:
        self.fill(count)
        rounds = [self.round_of_costs() for _ in range(self.options.rounds)]
        return {name: statistics.median(one[name] for one in rounds) for name in rounds[0]}

    def check_costs(self) -> None:
        """The measured declarations complete the number of queues, because the broker may accept no more."""
        many = self.options.queues - DECLARATIONS
        few = many // 10
        before = self.costs(few)
        after = self.costs(many)
        for name in before:
            ratio = after[name] / before[name]
            self.run.report(
                f"{name}: {before[name]:.3f} ms of CPU time beside {few:,} queues, "
                f"{after[name]:.3f} ms beside {many:,}, ratio {ratio:.2f}",
                f"at most {COST_RATIO_MAX}",
                # A cost that is not positive means that noise has swamped the measurement.
                min(before[name], after[name]) > 0 and ratio <= COST_RATIO_MAX,
            )


def drain(channel: Any, queue: str) -> list[bytes]:
    """Takes at most one message more than the queue should have."""
    bodies = [channel.basic_get(queue, auto_ack=True)[2] for _ in range(MESSAGES_PER_SAMPLED_QUEUE + 1)]
    return [body for body in bodies if body is not None]


def check_queues(run: Run, options: Options) -> None:
    broker = Broker(run, options)
    if options.checks_cost:
        broker.check_costs()
    if options.checks_idle:
        broker.fill(options.queues)
        broker.check_idle("before the kill")
        broker.check_restart()
        broker.check_idle("after the restart")
        broker.check_health_below_limit()
