"""A TCP proxy on loopback that injects faults between controllers and PostgreSQL."""

import contextlib
import socket
import threading

from support.waiting import PATIENCE


def close(*sockets):
    for one in sockets:
        with contextlib.suppress(OSError):
            one.shutdown(socket.SHUT_RDWR)


class Proxy:
    def __init__(self, target_port):
        self.target = ("127.0.0.1", target_port)
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        self.mode, self.sockets, self.trap = "open", [], None
        self.sprung = threading.Event()
        self.held = None
        self.flowing = threading.Event()
        self.flowing.set()

    def __enter__(self):
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_):
        self.flowing.set()
        close(self.listener, *self.sockets)
        for one in (self.listener, *self.sockets):
            one.close()

    def cut(self):
        """Closes all connections, and new ones at once."""
        self.refuse_new()
        close(*self.sockets)

    def refuse_new(self):
        self.mode = "cut"

    def black_hole(self):
        """Discards all bytes. A connection that has lost some stays silent for good."""
        self.mode = "black hole"

    def restore(self):
        self.mode = "open"

    def lose_response_to(self, marker):
        """The next request with these bytes is executed, and its client is disconnected instead of told."""
        self.sprung.clear()
        self.trap = (marker, "lose response")

    def hold_request_with(self, marker):
        """The next request with these bytes disconnects its client, and waits for `deliver_held`."""
        self.sprung.clear()
        self.trap = (marker, "hold")

    def pause_after(self, marker: bytes) -> None:
        """The requests after the next one with these bytes wait until `flowing` is set."""
        self.sprung.clear()
        self.trap = (marker, "pause")

    def deliver_held(self):
        server, request = self.held
        self.sprung.clear()
        server.sendall(request)
        assert self.sprung.wait(PATIENCE)

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                if self.mode == "cut":
                    client.close()
                    continue
                server = socket.create_connection(self.target)
                self.sockets += [client, server]
                for one in (client, server):
                    one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                trapped = threading.Event()
                threading.Thread(target=self._requests, args=(client, server, trapped), daemon=True).start()
                threading.Thread(target=self._responses, args=(client, server, trapped), daemon=True).start()

    def _read(self, source):
        is_silent = False
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 20):
                is_silent |= self.mode == "black hole"
                if not is_silent:
                    yield data

    def _requests(self, client, server, trapped):
        with contextlib.suppress(OSError):
            for data in self._read(client):
                self.flowing.wait()
                if self.trap and self.trap[0] in data:
                    (_, action), self.trap = self.trap, None
                    if action == "pause":
                        self.flowing.clear()
                        self.sprung.set()
                    else:
                        trapped.set()
                    if action == "hold":
                        self.held = (server, data)
                        close(client)
                        self.sprung.set()
                        return
                server.sendall(data)
        close(client, server)

    def _responses(self, client, server, trapped):
        with contextlib.suppress(OSError):
            for data in self._read(server):
                if trapped.is_set():
                    if b"COMMIT" not in data:
                        continue
                    self.sprung.set()
                    break
                client.sendall(data)
        close(client, server)
