"""Runs one offender beside the victims, and compares the measurements with the baseline."""

import math
import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

from benchmark import wait_until
from brokers import MIB, TIMEOUT, Brokers, memory_bytes, reset_peak_memory, series
from children import child, summary
from offenders import Offender
from victims import TOPICS, WORKLOADS, Victim

# The measuring window includes the offender's disconnection, and the followers' share of its last command.
AFTERMATH_SECONDS = 2
ROW = "{:17} {:>6} {:>9} {:>7} {:>15} {:>15} {:>15} {:>7} {:>12} {:>4}"
HEADER = ROW.format(
    "offender",
    "errors",
    "elections",
    "RSS MiB",
    *(f"{one.__name__} p99 ms" for one in WORKLOADS),
    "max ms",
    "unpooled MiB",
    "s",
)


def unpooled_bytes(brokers: Brokers) -> list[float]:
    """By node; NaN if the gauge is absent."""
    return [series(node, "memory_unpooled_bytes").get("", math.nan) for node in brokers.nodes]


class Baseline:
    def __init__(self, brokers: Brokers, victims: list[Victim], seconds: float) -> None:
        start = time.monotonic()
        time.sleep(seconds)
        errors = [one.error for victim in victims for one in victim.between(start) if one.error]
        assert not errors, f"a victim failed without an offender: {errors[0]}"
        self.p99_ms = {victim: victim.latency_ms(start, start + seconds) for victim in victims}
        assert math.inf not in self.p99_ms.values(), "a victim stalled without an offender"
        self.unpooled_bytes = unpooled_bytes(brokers)
        self.peak_bytes = max(memory_bytes(node, "VmHWM") for node in brokers.nodes)

    def row(self) -> str:
        latencies = (f"{p99:.1f}" for p99 in self.p99_ms.values())
        unpooled = f"{max(self.unpooled_bytes) / MIB:.0f}"
        return ROW.format("baseline", 0, "", self.peak_bytes // MIB, *latencies, "", unpooled, "")


class Trial:
    def __init__(self, brokers: Brokers, baseline: Baseline, offender: Offender) -> None:
        self.brokers, self.baseline, self.offender = brokers, baseline, offender
        self.failures: list[str] = []
        self.created = self.start = self.end = time.monotonic()
        self.peak_bytes = self.unpooled_growth_bytes = math.nan
        self.elections: list[str] = []
        # The pools of the node with the highest sampled resident memory.
        self.pools: dict[str, float] = {}
        self.sampled_bytes = 0

    @contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Records a failure, so that the later steps and offenders still run."""
        try:
            yield
        except Exception as error:
            self.failures.append(f"{name}: {summary(error).removeprefix('AssertionError: ')}")

    def run(self, seconds: float, settle_mib: float) -> dict[str, object]:
        with self.step("cluster"):
            self.measure(seconds)
        with self.step("clean-up"):
            for topic in self.offender.topics:
                self.brokers.query("topic", "delete", topic, "--if-exists")
            self.brokers.wait_for_free_space()
        with self.step("memory"):
            self.peak_bytes = max(memory_bytes(node, "VmHWM") for node in self.brokers.nodes)
        with self.step("memory"):
            # The benchmark judges the last figure.
            end = time.monotonic() + TIMEOUT
            wait_until("memory settles", lambda: self.has_settled(settle_mib) or time.monotonic() > end, 2 * TIMEOUT)
        cleaned = time.monotonic()
        for victim in self.baseline.p99_ms:
            with self.step("recovery"):
                victim.wait_for_success(cleaned)
        return self.report()

    def measure(self, seconds: float) -> None:
        for node in self.brokers.nodes:
            reset_peak_memory(node)
        self.brokers.create_all(self.offender.topics)
        before = self.brokers.leaderships([*TOPICS, *self.offender.topics])
        earlier_lines = set(self.brokers.log_lines())
        self.start = time.monotonic()
        with self.step("offender"):
            self.offend(seconds)
        time.sleep(AFTERMATH_SECONDS)
        self.end = time.monotonic()
        after = self.brokers.leaderships(list(before))
        changed = [topic for topic in before if after[topic].epoch != before[topic].epoch]
        hint = "" if self.brokers.has_preferred_leaders else "; possibly a return to a preferred leader"
        self.elections = [f"{topic} went from {before[topic]} to {after[topic]}{hint}" for topic in changed]
        if changed:
            print(*(line for line in self.brokers.log_lines() if line not in earlier_lines), sep="\n", file=sys.stderr)

    def offend(self, seconds: float) -> None:
        failure = self.brokers.run.directory / f"{self.offender.name}.error"

        def work() -> None:
            os.nice(10)
            try:
                self.offender.load(self.brokers, seconds)
            except Exception as error:
                failure.write_text(summary(error))
                raise

        with child(work, failure.with_suffix(".log")) as process:

            def has_ended() -> bool:
                self.sample_pools()
                return not process.is_alive()

            wait_until("the offender ends", has_ended, seconds + 4 * TIMEOUT)
        if process.exitcode:
            self.failures.append(f"offender: {failure.read_text() if failure.exists() else process}")

    def sample_pools(self) -> None:
        for node in self.brokers.nodes:
            if (resident := memory_bytes(node, "VmRSS")) > self.sampled_bytes:
                self.sampled_bytes, self.pools = resident, series(node, "memory_pool_bytes")

    def has_settled(self, mib: float) -> bool:
        pairs = zip(unpooled_bytes(self.brokers), self.baseline.unpooled_bytes, strict=True)
        self.unpooled_growth_bytes = max(now - before for now, before in pairs)
        assert not math.isnan(self.unpooled_growth_bytes), "lockgate_memory_unpooled_bytes is absent"
        return self.unpooled_growth_bytes <= mib * MIB

    def report(self) -> dict[str, object]:
        """Prints a row of progress, and returns the figures."""
        errors, p99_ms = [], {}
        for victim, normal in self.baseline.p99_ms.items():
            if failed := [one.error for one in victim.between(self.created) if one.error]:
                errors.append(f"{victim.name}: {len(failed)} errors, first {failed[0]}")
            p99_ms[victim.name] = [victim.latency_ms(self.start, self.end), normal]
        longest = max(victim.latency_ms(self.start, self.end, 1) for victim in self.baseline.p99_ms)
        row = ROW.format(
            self.offender.name,
            len(errors),
            len(self.elections),
            f"{self.peak_bytes / MIB:.0f}",
            *(f"{p99:.1f} ({p99 / normal:.1f}x)" for p99, normal in p99_ms.values()),
            f"{longest:.0f}",
            f"{self.unpooled_growth_bytes / MIB:+.0f}",
            round(time.monotonic() - self.created),
        )
        largest = sorted(self.pools.items(), key=lambda pool: -pool[1])[:4]
        pools = ", ".join("{} {:.0f} MiB".format(labels.split('"')[1], size / MIB) for labels, size in largest)
        notes = [*([f"pools at the peak: {pools}"] if pools else []), *errors, *self.elections, *self.failures]
        print(row, *notes, sep="\n    ", file=sys.stderr)
        memory = {"peak_mib": self.peak_bytes, "unpooled_mib": self.unpooled_growth_bytes}
        return {
            "p99_ms": p99_ms,
            "errors": errors,
            "elections": self.elections,
            "failures": self.failures,
            **{name: None if math.isnan(size) else size / MIB for name, size in memory.items()},
        }
