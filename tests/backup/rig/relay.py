"""A TCP relay in front of the store, which stalls a transfer at a chosen size."""

import contextlib
import socket
import threading
from typing import Self

from launcher import free_address

CHUNK_BYTES = 64 << 10


def endpoint(address: str) -> tuple[str, int]:
    host, port = address.split(":")
    return host, int(port)


class Relay:
    """Passes `budget_bytes` of responses, then sets `stalled` and holds the rest until `resume`."""

    def __init__(self, target: str, budget_bytes: int) -> None:
        self.address, self.stalled = free_address(), threading.Event()
        self._target, self._remaining_bytes = endpoint(target), budget_bytes
        self._resumed, self._lock = threading.Event(), threading.Lock()
        self._listener = socket.create_server(endpoint(self.address))

    def __enter__(self) -> Self:
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.resume()
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def resume(self) -> None:
        self._resumed.set()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=[self._listener.accept()[0]], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError), client, socket.create_connection(self._target) as server:
            requests = threading.Thread(target=self._copy, args=[client, server, False], daemon=True)
            requests.start()
            self._copy(server, client, True)
            requests.join()

    def _copy(self, source: socket.socket, sink: socket.socket, is_metered: bool) -> None:
        with contextlib.suppress(OSError):
            while chunk := source.recv(CHUNK_BYTES):
                if is_metered:
                    self._spend(len(chunk))
                sink.sendall(chunk)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def _spend(self, size_bytes: int) -> None:
        with self._lock:
            self._remaining_bytes -= size_bytes
            is_exhausted = self._remaining_bytes < 0
        if is_exhausted:
            self.stalled.set()
            self._resumed.wait()
