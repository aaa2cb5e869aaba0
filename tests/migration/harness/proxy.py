"""A proxy that changes the Kafka requests to a source."""

import contextlib
import socketserver
import threading
from collections.abc import Callable, Iterator

from support.brokers import connect
from support.link import forward

UNLIMITED = 1 << 40


@contextlib.contextmanager
def rewriting(address: str, destination: str, rewrite: Callable[[bytes], bytes]) -> Iterator[None]:
    """`rewrite` gets each request from its API key on."""

    class Handler(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(OSError), connect(destination) as upstream:
                threading.Thread(target=forward, args=(upstream, self.request, UNLIMITED), daemon=True).start()
                while size := self.rfile.read(4):
                    request = rewrite(self.rfile.read(int.from_bytes(size)))
                    upstream.sendall(len(request).to_bytes(4) + request)

    host, port = address.split(":")
    with socketserver.ThreadingTCPServer((host, int(port)), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
