"""Runs workloads in child processes. The parent has no threads and no clients, so it can fork."""

import multiprocessing
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from multiprocessing.process import BaseProcess
from pathlib import Path


@contextmanager
def child(work: Callable[[], None], log: Path) -> Iterator[BaseProcess]:
    def main() -> None:
        with log.open("w") as file:
            os.dup2(file.fileno(), 2)
        work()

    process = multiprocessing.get_context("fork").Process(target=main, daemon=True)
    process.start()
    try:
        yield process
    finally:
        process.kill()
        process.join()


def summary(error: BaseException) -> str:
    return " ".join(f"{type(error).__name__}: {str(error) or repr(error)}".split())[:300]
