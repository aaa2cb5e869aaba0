"""A slow network link on loopback."""

import contextlib
import socket
import socketserver
import threading
import time
from collections.abc import Iterator

from support.brokers import connect


def forward(reader: socket.socket, writer: socket.socket, bytes_per_second: int) -> None:
    with contextlib.suppress(OSError):
        while data := reader.recv(8192):
            writer.sendall(data)
            time.sleep(len(data) / bytes_per_second)
        writer.shutdown(socket.SHUT_WR)


@contextlib.contextmanager
def slow_link(address: str, destination: str, bytes_per_second: int) -> Iterator[None]:
    """Limits each direction of each connection."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with connect(destination) as upstream:
                threading.Thread(target=forward, args=(self.request, upstream, bytes_per_second), daemon=True).start()
                forward(upstream, self.request, bytes_per_second)

    host, port = address.split(":")
    with socketserver.ThreadingTCPServer((host, int(port)), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
