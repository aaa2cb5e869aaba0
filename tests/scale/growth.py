"""Samples what a node holds, and decides whether it keeps growing."""

import os
import re
import statistics
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from brokers import MIB, memory_bytes, process_file
from cluster import Node
from deployment import scrape

Sample = dict[str, float]


@dataclass(frozen=True)
class Gauge:
    name: str
    # The noise allowance is the larger of this amount and this fraction of the middle third's median.
    amount: float
    fraction: float = 0

    def allowance(self, middle: Sequence[float]) -> float:
        return max(self.amount, self.fraction * statistics.median(middle))

    def has_grown(self, middle: Sequence[float], last: Sequence[float]) -> bool:
        """A leak raises both the median and the troughs. A burst or the phase of a sawtooth raises only one."""
        rise = min(statistics.median(last) - statistics.median(middle), trough(last) - trough(middle))
        return rise > self.allowance(middle)


GAUGES = (
    Gauge("resident_mib", 2),
    Gauge("unpooled_mib", 2),
    Gauge("descriptors", 4),
    Gauge("threads", 1),
    # One journal file.
    Gauge("data_mib", 8),
    Gauge("files", 10),
    Gauge("series", 10),
    # Other processes on the machine change the cost of the same work.
    Gauge("cpu_ms_per_cycle", 0.1, 0.25),
)


def trough(values: Sequence[float]) -> float:
    """The tenth percentile."""
    return sorted(values)[len(values) // 10]


def measure(node: Node) -> Sample:
    """The gauges except CPU time, and each memory pool, which helps to locate a growth."""
    series = scrape(node)
    sizes = []
    for directory, _, files in os.walk(node.directory / "data"):
        for file in files:
            with suppress(FileNotFoundError):
                sizes.append(512 * os.stat(f"{directory}/{file}").st_blocks)
    sample = {
        "resident_mib": memory_bytes(node, "VmRSS") / MIB,
        "unpooled_mib": series["lockgate_memory_unpooled_bytes"] / MIB,
        "descriptors": len(os.listdir(process_file(node, "fd"))),
        "threads": len(os.listdir(process_file(node, "task"))),
        "data_mib": sum(sizes) / MIB,
        "files": len(sizes),
        "series": len(series),
        "anonymous_mib": memory_bytes(node, "RssAnon") / MIB,
    }
    for name, value in series.items():
        if pool := re.fullmatch(r'lockgate_memory_pool_bytes\{pool="(\w+)"}', name):
            sample[f"pool_{pool[1]}_mib"] = value / MIB
    return sample
