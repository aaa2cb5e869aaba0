"""Runs the workloads side by side, each on a thread."""

import contextlib
import threading
import time
from collections.abc import Iterator, Sequence

from support.waiting import until
from timeouts import bound

from .workloads import Workload

# The pause between a workload's rounds. It limits the data that every check has to read.
PACE_SECONDS = 0.03
PROGRESS_TIMEOUT = bound(90)


class Writer(threading.Thread):
    def __init__(self, workload: Workload, stop: threading.Event) -> None:
        # After a failure, a producer may still be retrying. That must not keep the process alive.
        super().__init__(name=workload.name, daemon=True)
        self._workload = workload
        self._stop_requested = stop
        # The monotonic start and end of each round that was acknowledged in full.
        self.rounds: list[tuple[float, float]] = []
        self.failure: Exception | None = None

    def run(self) -> None:
        try:
            while not self._stop_requested.wait(PACE_SECONDS):
                start = time.monotonic()
                if self._workload.write_round():
                    self.rounds.append((start, time.monotonic()))
        except Exception as error:
            self.failure = error


class Load:
    def __init__(self, writers: list[Writer]) -> None:
        self._writers = writers

    def wait_for_rounds(self, count: int, since: float) -> dict[str, float]:
        """Waits until each workload has completed so many rounds that started after this monotonic time.

        Returns the seconds from that time to the end of each workload's first such round.
        """

        def ends(writer: Writer) -> list[float]:
            return [end for start, end in writer.rounds if start > since]

        def waiting() -> list[str]:
            self.raise_failure()
            return [writer.name for writer in self._writers if len(ends(writer)) < count]

        until(lambda: not waiting(), lambda: f"not served: {waiting()}", PROGRESS_TIMEOUT)
        return {writer.name: ends(writer)[0] - since for writer in self._writers}

    def raise_failure(self) -> None:
        for writer in self._writers:
            if writer.failure:
                raise writer.failure


@contextlib.contextmanager
def running(workloads: Sequence[Workload]) -> Iterator[Load]:
    """Writes for the duration of a `with` block. Afterwards, no write is in flight."""
    stop = threading.Event()
    writers = [Writer(workload, stop) for workload in workloads]
    load = Load(writers)
    for writer in writers:
        writer.start()
    try:
        yield load
    finally:
        stop.set()
    until(lambda: not any(writer.is_alive() for writer in writers), patience=PROGRESS_TIMEOUT)
    load.raise_failure()
