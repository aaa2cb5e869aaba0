"""The native client of the current process."""

import os
from collections.abc import Sequence
from typing import Unpack

from ._calls import call
from ._connection_log import log_connections
from ._native import Handle
from ._options import ClientOptions, encode, seconds

DEFAULT_TIMEOUT_SECONDS = 30


class Session:
    def __init__(self, server: str | Sequence[str] | None = None, **options: Unpack[ClientOptions]) -> None:
        """Options default to the CLI's `LOCKGATE_*` variables. The client connects on first use."""
        self._arguments = dict(encode(server=server, **options))
        self._handles: dict[int, Handle] = {}
        self._handle()
        self._timeout = seconds(options.get("timeout") or DEFAULT_TIMEOUT_SECONDS)

    def _handle(self) -> Handle:
        """A forked child gets its own connections."""
        pid = os.getpid()
        return self._handles.get(pid) or self._handles.setdefault(pid, self._create_handle())

    def _create_handle(self) -> Handle:
        handle: Handle = call(None, "", [*self._arguments.items()])
        log_connections(handle)
        return handle

    def reauthenticate(self, api_key: str) -> None:
        """Reconnects with a new API key or token. Readers, workers and publishes continue."""
        call(self._handle(), "reauthenticate", encode(api_key=api_key))
        self._arguments |= {"api_key": api_key, "user": None, "password": None}
