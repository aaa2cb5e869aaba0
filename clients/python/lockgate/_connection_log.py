"""Logs a client's lost and regained connections."""

import atexit
import contextlib
import logging
import threading

from ._calls import call
from ._errors import ClosedError
from ._native import Handle

log = logging.getLogger("lockgate")
_is_exiting = False


def log_connections(client: Handle) -> None:
    """Starts a thread that ends with the client, and keeps neither it nor the process alive."""
    events = call(client, "connection_events")
    # A finalizer cannot start a thread at interpreter shutdown, but it may still create a client.
    with contextlib.suppress(RuntimeError):
        threading.Thread(target=_follow, args=[events], name="lockgate-events", daemon=True).start()


def _follow(events: Handle) -> None:
    # A green thread survives a fork, and then finds that its handle belongs to the parent.
    with contextlib.suppress(ClosedError):
        while (event := call(events, "next")) and not _is_exiting:
            is_connected, message = event
            log.log(logging.INFO if is_connected else logging.WARNING, "%s", message)


@atexit.register
def _stop() -> None:
    """The interpreter aborts if it finalizes while a daemon thread is writing to stderr."""
    global _is_exiting
    _is_exiting = True
