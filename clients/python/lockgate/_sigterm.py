"""Shares the SIGTERM handler among the running workers."""

import contextlib
import os
import signal
import threading
from collections.abc import Callable, Iterator
from types import FrameType

_callbacks: list[Callable[[], object]] = []
_main_thread_workers = 0
_previous = signal.getsignal(signal.SIGTERM)


def _handle(number: int, frame: FrameType | None) -> None:
    for callback in _callbacks.copy():
        callback()
    if callable(_previous):
        _previous(number, frame)


def _restore() -> None:
    if signal.getsignal(signal.SIGTERM) is _handle:
        signal.signal(signal.SIGTERM, _previous or signal.SIG_DFL)


def _reset() -> None:
    """A process that a handler forks, such as a multiprocessing worker, must still end on SIGTERM."""
    global _main_thread_workers
    _main_thread_workers = 0
    _callbacks.clear()
    _restore()


os.register_at_fork(after_in_child=_reset)


@contextlib.contextmanager
def on_sigterm(callback: Callable[[], object]) -> Iterator[None]:
    """Only the main thread can install a handler. It then serves the workers of other threads too."""
    global _main_thread_workers, _previous
    is_main = threading.current_thread() is threading.main_thread()
    _callbacks.append(callback)
    if is_main:
        _main_thread_workers += 1
        if _main_thread_workers == 1 and signal.getsignal(signal.SIGTERM) is not _handle:
            _previous = signal.signal(signal.SIGTERM, _handle)
    try:
        yield
    finally:
        if callback in _callbacks:
            _callbacks.remove(callback)
            if is_main:
                _main_thread_workers -= 1
                if not _main_thread_workers:
                    _restore()
