"""How a broker scales with its shards, measured in CPU time so that it needs no core for each.

Total CPU time over the busiest thread's bounds the speed-up on more cores. A broker has one partition per shard,
so a shard gets the same concurrency, and can batch as much, with any shard count.
"""

import contextlib
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from harness import servers, threads
from harness.context import Context
from harness.groups.shard_loads import LOADS, Load, Setup
from harness.kafka import usage
from harness.metrics import scrape
from harness.model import Figure, Group, Report, Row, at_least, at_most, number, per_second
from harness.process import SHARDS, START_SECONDS, STOP_SECONDS, BenchError, Command, running

MANY_SHARDS = 16
BALANCE_SECONDS = 3
POLL_SECONDS = 0.1
SAMPLE_SECONDS = 0.25
LEADERS = "lockgate_shard_leaders"


@dataclass(frozen=True)
class Pass:
    seconds: float
    operations: float
    rounds: float
    mesh_frames: float
    # Of the process, which includes threads that have exited.
    cpu_seconds: float
    busiest: threads.Thread
    # By shard.
    leaders: Sequence[float]

    @property
    def cpu_us(self) -> float:
        return self.cpu_seconds * 1e6 / self.operations

    def __str__(self) -> str:
        return (
            f"{sum(count > 0 for count in self.leaders)} of {len(self.leaders)} shards lead: "
            f"{per_second(self.operations / self.seconds)}, {number(self.operations / self.rounds)} per round, "
            f"CPU {number(self.cpu_us)} µs and {number(self.mesh_frames / self.operations)} mesh frames each"
        )


def is_balanced(leaders: Sequence[float], partitions: int) -> bool:
    return sum(leaders) >= partitions and max(leaders) - min(leaders) <= 1


def wait_at_most(seconds: float, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + seconds
    while not condition() and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)


@contextlib.contextmanager
def loaded(broker: servers.Broker, load: Load, commands: Sequence[Command]) -> Iterator[None]:
    """Yields after the warm-up, and fails unless every client runs until the end."""
    with contextlib.ExitStack() as stack:
        clients = {}
        for index, command in enumerate(commands):
            log = broker.directory / f"client-{index}.log"
            with log.open("w") as file:
                clients[log] = stack.enter_context(running(command, stdout=file, stderr=subprocess.STDOUT))

        def check_running() -> None:
            for log, client in clients.items():
                if client.poll() is not None:
                    raise BenchError(f"{client.args!r} exited early with code {client.returncode}:\n{log.read_text()}")

        def has_started() -> bool:
            check_running()
            return scrape(broker.url).total(load.counter) > 0

        wait_at_most(START_SECONDS, has_started)
        time.sleep(load.warmup_seconds)
        yield
        check_running()
        for client in clients.values():
            client.send_signal(load.stop_signal)
        for log, client in clients.items():
            client.wait(STOP_SECONDS)
            if load.check:
                load.check(log.read_text())


def observe(broker: servers.Broker, counter: str, seconds: int) -> Pass:
    assert broker.process
    pid = broker.process.pid
    # Both ends take their readings in the same order, so that all cover equally long periods.
    # A shard publishes its metrics about every 250 ms, so longer passes count operations more precisely.
    before = scrape(broker.url)
    start = time.monotonic()
    cpu_before = usage.cpu_seconds([pid])
    samples = [threads.sample(pid)]
    while time.monotonic() < start + seconds:
        time.sleep(SAMPLE_SECONDS)
        samples.append(threads.sample(pid))
    after = scrape(broker.url)
    elapsed = time.monotonic() - start
    cpu_seconds = usage.cpu_seconds([pid]) - cpu_before
    samples.append(threads.sample(pid))

    def increase(name: str) -> float:
        return after.total(name) - before.total(name)

    return Pass(
        seconds=elapsed,
        operations=increase(counter),
        rounds=increase("lockgate_shard_rounds_total"),
        mesh_frames=increase("lockgate_mesh_frames_total"),
        cpu_seconds=cpu_seconds,
        busiest=threads.busiest(samples),
        leaders=after.values(LEADERS),
    )


def run_pass(context: Context, load: Load, shards: int) -> Pass:
    with servers.single(context.lockgate, servers.exact_shards(shards)) as (broker, address):
        commands = load.prepare(Setup(context.lockgate, broker, address, shards, context.seconds + int(START_SECONDS)))
        # A broker that stays unbalanced is measured as it is.
        wait_at_most(BALANCE_SECONDS, lambda: is_balanced(scrape(broker.url).values(LEADERS), shards))
        with loaded(broker, load, commands):
            result = observe(broker, load.counter, context.seconds)
    if result.operations <= 0:
        raise BenchError(f"the {load.protocol} load completed no {load.operation} on {shards} shards")
    return result


def measure(context: Context) -> Report:
    counts = (SHARDS, MANY_SHARDS) if context.run % 2 else (MANY_SHARDS, SHARDS)
    return {load.protocol: {shards: run_pass(context, load, shards) for shards in counts} for load in LOADS}


def parallelism(protocol: str, report: Report) -> Figure:
    many = report[protocol][MANY_SHARDS]
    detail = f"{many.busiest.name}: {number(many.busiest.cpu_seconds)} of {number(many.cpu_seconds)} s"
    return Figure(many.cpu_seconds / many.busiest.cpu_seconds, detail)


def overhead(protocol: str, report: Report) -> Figure:
    many = report[protocol][MANY_SHARDS]
    few = report[protocol][SHARDS]
    return Figure(many.cpu_us / few.cpu_us, f"{many}; {few}")


def rows() -> Iterator[Row]:
    for load in LOADS:
        label = f"{load.protocol} on {MANY_SHARDS} shards: CPU time"
        yield Row(f"{label} against the busiest thread's", partial(parallelism, load.protocol), at_least(10))
        yield Row(
            f"{label} per {load.operation}, against {SHARDS} shards", partial(overhead, load.protocol), at_most(1.5)
        )


GROUPS = (Group("shards", measure, tuple(rows()), ("perftest", "valkey", "wrk"), seconds=3),)
