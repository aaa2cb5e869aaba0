"""Runs light churn on three brokers, and fails on anything that keeps growing with history."""

import csv
import os
import statistics
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from threading import Event, Thread

from timeouts import bound

from benchmark import Run, wait_until
from children import summary
from cluster import Node
from deployment import Deployment, cpu_seconds, cpu_shares
from growth import GAUGES, Sample, measure
from workloads import EXPIRY_SECONDS, SETTINGS, TIMEOUT, Cycle, Workload, create_topics

SAMPLE_SECONDS_MAX = 10
SAMPLES_MIN = 30
IDLE_SECONDS = 10
FAILED_FRACTION_MAX = 0.01
# Below this share of its schedule, a workload has not made the history that the run claims.
COMPLETED_FRACTION_MIN = 0.5
LOGGED_ERRORS_MAX = 10


@dataclass(frozen=True)
class Options:
    workloads: Sequence[Workload]
    seconds: float
    # Multiplies the rate of every workload.
    rate: float
    shards: int
    samples: Path


class Churn(Thread):
    """Repeats a workload at its rate. A late cycle causes no burst."""

    def __init__(self, deployment: Deployment, workload: Workload, rate: float, stop: Event) -> None:
        super().__init__(name=workload.name, daemon=True)
        self.deployment = deployment
        self.workload = workload
        self.period_seconds = workload.period_seconds / rate
        self.stop = stop
        self.completed = 0
        self.failed = 0

    def run(self) -> None:
        nodes = self.deployment.nodes
        while not self.stop.is_set():
            due = time.monotonic() + self.period_seconds
            number = self.completed + self.failed
            try:
                self.workload.step(Cycle(nodes[number % len(nodes)], number, f"{self.name}-{number}"))
                self.completed += 1
            except Exception as error:
                self.failed += 1
                if self.failed <= LOGGED_ERRORS_MAX:
                    self.deployment.run.note(f"{self.name}, cycle {number}: {summary(error)}")
            self.stop.wait(due - time.monotonic())


class History:
    """A node's samples."""

    def __init__(self, node: Node, idle_share: float) -> None:
        self.node = node
        self.idle_share = idle_share
        self.samples: list[Sample] = []
        self.previous = {"seconds": 0.0, "cycles": 0.0, "cpu_seconds": cpu_seconds(node)}

    def sample(self, seconds: float, cycles: int) -> Sample:
        """Subtracts the idle CPU time of the new node, so background work that grows counts against the cycles."""
        totals = {"seconds": seconds, "cycles": cycles, "cpu_seconds": cpu_seconds(self.node)}
        change = {name: total - self.previous[name] for name, total in totals.items()}
        self.previous = totals
        busy_ms = 1000 * (change["cpu_seconds"] - self.idle_share * change["seconds"])
        cost = {"cpu_ms_per_cycle": busy_ms / max(1, change["cycles"])}
        self.samples.append({"node": self.node.number} | totals | cost | measure(self.node))
        return self.samples[-1]

    def progress(self) -> str:
        return f"node {self.node.number}: " + ", ".join(
            f"{one.name} {self.samples[-1][one.name]:.4g}" for one in GAUGES
        )

    def check(self, run: Run) -> None:
        third = len(self.samples) // 3
        for gauge in GAUGES:
            values = [sample[gauge.name] for sample in self.samples]
            thirds = [values[:third], values[-2 * third : -third], values[-third:]]
            medians = ", ".join(f"{statistics.median(part):.4g}" for part in thirds)
            run.report(
                f"node {self.node.number}: {gauge.name} by third: {medians}",
                f"a last rise of at most {gauge.allowance(thirds[1]):.3g}",
                not gauge.has_grown(thirds[1], thirds[2]),
            )


def record(run: Run, histories: list[History], churns: list[Churn], options: Options) -> None:
    """Samples the nodes until the time is over."""
    count = max(SAMPLES_MIN, round(options.seconds / SAMPLE_SECONDS_MAX))
    start = time.monotonic()
    minutes = 0
    options.samples.parent.mkdir(parents=True, exist_ok=True)
    with options.samples.open("w", buffering=1, newline="") as file:
        writer = None
        for number in range(1, count + 1):
            time.sleep(max(0, start + options.seconds * number / count - time.monotonic()))
            seconds = time.monotonic() - start
            cycles = sum(churn.completed for churn in churns)
            rows = [history.sample(seconds, cycles) for history in histories]
            if writer is None:
                writer = csv.DictWriter(file, list(rows[0]), extrasaction="ignore")
                writer.writeheader()
            writer.writerows({name: round(value, 3) for name, value in row.items()} for row in rows)
            if seconds // 60 > minutes:
                minutes = int(seconds // 60)
                used = sum(row["cpu_seconds"] for row in rows) + sum(os.times()[:4])
                failed = sum(churn.failed for churn in churns)
                run.note(f"minute {minutes}: {cycles} cycles, {failed} failed; {used:.0f} CPU-seconds with the clients")
                for history in histories:
                    run.note(history.progress())


def definitions(deployment: Deployment) -> set[str]:
    """Everything in the listings, except the internal topics, which appear on first use."""
    fields = {"topics": "name", "groups": "name", "amqp/exchanges": "name", "amqp/bindings": "destination"}
    found = {f"{route} {item[field]}" for route, field in fields.items() for item in deployment.listing(route)}
    return {name for name in found if "/__" not in name}


def check_workload(run: Run, churn: Churn, seconds: float) -> None:
    churn.join(2 * TIMEOUT)
    needed = int(COMPLETED_FRACTION_MIN * seconds / churn.period_seconds)
    run.report(
        f"{churn.name}: {churn.completed} cycles, {churn.failed} failed{', one hangs' if churn.is_alive() else ''}",
        f"at least {needed}, at most {FAILED_FRACTION_MAX:.0%} failed",
        churn.completed >= needed and churn.failed <= FAILED_FRACTION_MAX * churn.completed and not churn.is_alive(),
    )


def check_age(run: Run, options: Options) -> None:
    deployment = Deployment(run, 3, {**SETTINGS, "shards_count": options.shards})
    deployment.start()
    create_topics(deployment)
    deployment.wait_settled()
    initial = definitions(deployment)
    idle_shares = cpu_shares(deployment.nodes, IDLE_SECONDS)
    run.note(f"idle CPU: {', '.join(f'{share:.1%}' for share in idle_shares)}; samples go to {options.samples}")
    histories = [History(node, share) for node, share in zip(deployment.nodes, idle_shares, strict=True)]
    stop = Event()
    run.cleanup.callback(stop.set)
    churns = [Churn(deployment, workload, options.rate, stop) for workload in options.workloads]
    for churn in churns:
        churn.start()
    record(run, histories, churns, options)
    stop.set()
    for churn in churns:
        check_workload(run, churn, options.seconds)
    for history in histories:
        history.check(run)
    with suppress(AssertionError):
        wait_until("everything has expired", lambda: definitions(deployment) <= initial, EXPIRY_SECONDS + bound(90))
    left = sorted(definitions(deployment) - initial)
    run.report(f"{len(left)} topics, groups, exchanges and bindings remain {left[:10]}", "none", not left)
    deployment.check_health("after the churn")
