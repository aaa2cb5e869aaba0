"""One API key's connections in every protocol. Each method raises `Refused` for an error."""

import base64
import contextlib
import json
import re
from functools import cached_property
from http.client import HTTPConnection

from harness.peer import Closed, Endpoint, Peer
from support.brokers import connect
from support.waiting import PATIENCE, unique
from support.wire import Wire

from .native import Native, Refused


class RecordingWire(Wire):
    def __init__(self, address, received):
        self.received = received
        super().__init__(address)

    def frame(self):
        data = super().frame()
        self.received += data or b""
        return data


class Login(contextlib.ExitStack):
    """Connects to a protocol at its first use."""

    def __init__(self, world, grants):
        super().__init__()
        self.world, self.broker, self.received = world, world.cluster.nodes[1], bytearray()
        self.key = world.admin.call("CreateApiKey", name=unique("key"), grants=grants).api_key.decode()
        world.sync()

    def take_secrets(self):
        """The names in the secrets that it has received since the last call."""
        names = {name.decode() for name in re.findall(rb"secret<([\w.]+)>", self.received)}
        self.received.clear()
        return names

    @cached_property
    def native(self):
        client = Native(self.broker.address, self.key)
        client.received = self.received
        self.callback(client.close)
        return client

    @cached_property
    def kafka(self):
        wire = self.enter_context(RecordingWire(self.broker.address, self.received))
        assert wire.login("$key", self.key).error_code == 0
        return wire

    @cached_property
    def _peer(self):
        return self.enter_context(Peer(Endpoint(self.broker.address, "$key", self.key)))

    @contextlib.contextmanager
    def channel(self):
        try:
            channel = self._peer.channel(confirm=True)
            yield channel
            channel.close()
        except Closed as closed:
            raise Refused(closed) from None

    @cached_property
    def _http(self):
        connection = HTTPConnection(self.broker.url.removeprefix("http://"), timeout=PATIENCE)
        return self.enter_context(contextlib.closing(connection))

    def http(self, method, path, body=None):
        basic = base64.b64encode(f"$key:{self.key}".encode()).decode()
        authorization = f"Basic {basic}" if path.startswith("/api/") else f"Bearer {self.key}"
        headers = {"Authorization": authorization, "Content-Type": "application/json"}
        self._http.request(method, path, None if body is None else json.dumps(body).encode(), headers)
        response = self._http.getresponse()
        data = response.read()
        self.received += data
        assert response.status < 500, data
        if response.status >= 400:
            raise Refused(data)

    @cached_property
    def _redis(self):
        stream = self.enter_context(self.enter_context(connect(self.broker.address)).makefile("rwb"))
        self._command(stream, ["AUTH", self.key])
        return stream

    def redis(self, *words):
        self._command(self._redis, words)

    def _command(self, stream, words):
        stream.write((f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)).encode())
        stream.flush()
        missing = 1
        while missing:
            line = stream.readline()
            if line.startswith(b"-"):
                raise Refused(line)
            missing += max(int(line[1:]), 0) - 1 if line.startswith(b"*") else -1
            if line.startswith(b"$") and int(line[1:]) >= 0:
                self.received += stream.read(int(line[1:]) + 2)
