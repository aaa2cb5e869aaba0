"""The CPU time of each thread of a process. Threads are sampled, because /proc forgets one that has exited."""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Thread:
    name: str
    cpu_seconds: float


# By thread ID.
Sample = dict[int, Thread]


def sample(pid: int) -> Sample:
    found = {}
    for task in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            # `stat` counts ticks of 10 ms, which is too coarse for one of many threads.
            nanoseconds = int((task / "schedstat").read_text().split()[0])
            found[int(task.name)] = Thread((task / "comm").read_text().strip(), nanoseconds / 1e9)
    return found


def busiest(samples: Sequence[Sample]) -> Thread:
    """The thread that used the most CPU time after the first sample, with that time."""
    before = {tid: thread.cpu_seconds for tid, thread in samples[0].items()}
    latest = {tid: thread for one in samples for tid, thread in one.items()}
    used = (Thread(thread.name, thread.cpu_seconds - before.get(tid, 0)) for tid, thread in latest.items())
    return max(used, key=lambda thread: thread.cpu_seconds)
