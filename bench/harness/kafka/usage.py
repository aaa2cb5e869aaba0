"""The CPU time and memory of running processes."""

import contextlib
import os
from collections.abc import Sequence
from pathlib import Path


def stat_seconds(stat: str) -> float:
    user, system = stat.rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def cpu_seconds(pids: Sequence[int]) -> float:
    return sum(stat_seconds(Path(f"/proc/{pid}/stat").read_text()) for pid in pids)


def compiler_seconds(pids: Sequence[int]) -> float:
    """The CPU time of the JVMs' JIT compiler threads."""
    total = 0.0
    for thread in (thread for pid in pids for thread in Path(f"/proc/{pid}/task").iterdir()):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if "CompilerThre" in (stat := (thread / "stat").read_text()):
                total += stat_seconds(stat)
    return total


def machine_idle_seconds() -> float:
    """The mean over the CPUs, with the time that they waited for I/O."""
    idle, waiting = Path("/proc/stat").read_text().split()[4:6]
    return (int(idle) + int(waiting)) / os.sysconf("SC_CLK_TCK") / (os.cpu_count() or 1)


def resident_mib(pids: Sequence[int]) -> float:
    pages = sum(int(Path(f"/proc/{pid}/statm").read_text().split()[1]) for pid in pids)
    return pages * os.sysconf("SC_PAGE_SIZE") / 2**20
