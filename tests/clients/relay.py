"""A TCP relay on loopback that cuts clients off from a broker."""

import contextlib
import socket
import threading

from support import brokers


def shut_down(*sockets):
    for one in sockets:
        with contextlib.suppress(OSError):
            one.shutdown(socket.SHUT_RDWR)


class Relay:
    def __init__(self, target):
        self.target, self.listener = target, socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.sockets, self.is_silent = [self.listener], False

    def __enter__(self):
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_):
        self.disconnect()
        for one in self.sockets:
            one.close()

    def disconnect(self):
        """Closes all connections, and refuses new ones."""
        shut_down(*self.sockets)

    def silence(self):
        """Discards all traffic, so that neither side learns of the cut."""
        self.is_silent = True

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                client, broker = self.listener.accept()[0], brokers.connect(self.target)
                broker.settimeout(None)
                self.sockets += [client, broker]
                for ends in ((client, broker), (broker, client)):
                    threading.Thread(target=self._copy, args=ends, daemon=True).start()

    def _copy(self, source, sink):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                if not self.is_silent:
                    sink.sendall(data)
        if not self.is_silent:
            shut_down(source, sink)
