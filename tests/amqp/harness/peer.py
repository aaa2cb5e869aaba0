"""A synchronous AMQP client on pika's codec. It validates nothing, and keeps everything that the server sends."""

import contextlib
import itertools
import socket
import ssl
import time
from collections import deque
from dataclasses import dataclass
from urllib.parse import quote

from pika import frame
from pika.spec import Basic, BasicProperties, Confirm, Connection, Exchange, Queue
from pika.spec import Channel as ChannelClass

from support.brokers import connect
from support.waiting import PATIENCE

PROTOCOL_HEADER = b"AMQP\0\0\x09\x01"
FRAME_MAX = 128 << 10
FRAME_OVERHEAD = 8
REPLY_TO = "amq.rabbitmq.reply-to"
CAPABILITIES = {"consumer_cancel_notify": True, "authentication_failure_close": True, "basic.nack": True}
WITH_CONTENT = (Basic.Deliver, Basic.GetOk, Basic.Return)
# Methods that are not the response to a request.
EVENTS = (Basic.Deliver, Basic.Return, Basic.Ack, Basic.Nack, Basic.Cancel)


@dataclass(frozen=True)
class Endpoint:
    address: str
    user: str = "guest"
    password: str = "guest"
    vhost: str = "/"
    # The path of a CA certificate, for TLS.
    ca: str | None = None

    @property
    def url(self):
        user, password, vhost = (quote(part, safe="") for part in (self.user, self.password, self.vhost))
        return f"amqp://{user}:{password}@{self.address}/{vhost}"


@dataclass
class Received:
    method: object
    properties: BasicProperties | None = None
    body: bytes | None = None


class Closed(Exception):
    """The server has closed a channel or the connection."""

    def __init__(self, method):
        super().__init__(f"{method.NAME} {method.reply_code} {method.reply_text}")
        self.method, self.code, self.text = method, method.reply_code, method.reply_text


class Peer:
    """A connection. With `handshake=False`, it is only a socket."""

    def __init__(self, endpoint, heartbeat=0, handshake=True):
        self.socket = connect(endpoint.address)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if endpoint.ca:
            context = ssl.create_default_context(cafile=endpoint.ca)
            self.socket = context.wrap_socket(self.socket, server_hostname=endpoint.address.split(":")[0])
        self.input, self.heartbeats, self.closed = bytearray(), 0, None
        self.control = Channel(self, 0)
        self.channels, self.numbers = {0: self.control}, itertools.count(1)
        if handshake:
            try:
                self._handshake(endpoint, heartbeat)
            except BaseException:
                self.socket.close()
                raise

    def _handshake(self, endpoint, heartbeat):
        self.write(PROTOCOL_HEADER)
        self.server_properties = self.control.response().method.server_properties
        login = f"\0{endpoint.user}\0{endpoint.password}"
        tune = self.control.call(Connection.StartOk({"capabilities": CAPABILITIES}, "PLAIN", login))
        self.control.send(Connection.TuneOk(tune.channel_max, FRAME_MAX, heartbeat))
        self.control.call(Connection.Open(endpoint.vhost))

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        with self.socket:
            if not failure and not self.closed and self.socket.fileno() >= 0:
                self.control.call(Connection.Close(200, "", 0, 0))

    def channel(self, confirm=False, number=None):
        channel = Channel(self, number or next(self.numbers))
        self.channels[channel.number] = channel
        channel.call(ChannelClass.Open())
        if confirm:
            channel.call(Confirm.Select())
        return channel

    def write(self, data):
        self.socket.settimeout(PATIENCE)
        self.socket.sendall(data)

    def poll(self, condition, seconds):
        """Reads until the condition holds, and returns whether it did in time."""
        deadline = time.monotonic() + seconds
        while not condition():
            if self.closed:
                raise self.closed
            self.socket.settimeout(max(deadline - time.monotonic(), 0.001))
            try:
                data = self.socket.recv(1 << 20)
            except TimeoutError:
                return False
            if not data:
                raise ConnectionResetError("the server closed the socket without connection.close")
            self.input += data
            self._decode()
            if time.monotonic() > deadline:
                return bool(condition())
        return True

    def _decode(self):
        while len(self.input) >= (size := int.from_bytes(self.input[3:7]) + FRAME_OVERHEAD):
            assert size <= FRAME_MAX, f"a frame of {size} bytes"
            _, decoded = frame.decode_frame(bytes(self.input[:size]))
            del self.input[:size]
            if isinstance(decoded, frame.Heartbeat):
                self.heartbeats += 1
            else:
                self.channels[decoded.channel_number].accept(decoded)


class Channel:
    def __init__(self, peer, number):
        self.peer, self.number, self.closed = peer, number, None
        self.responses, self.events = deque(), deque()
        self._partial, self._size = None, 0

    def accept(self, decoded):
        if isinstance(decoded, frame.Method):
            assert not self._partial, f"{decoded.method} interrupts the content of {self._partial.method}"
            if isinstance(decoded.method, WITH_CONTENT):
                self._partial = Received(decoded.method)
            else:
                self._complete(Received(decoded.method))
            return
        if isinstance(decoded, frame.Header):
            self._partial.properties, self._partial.body, self._size = decoded.properties, b"", decoded.body_size
        else:
            self._partial.body += decoded.fragment
        if len(self._partial.body) >= self._size:
            received, self._partial = self._partial, None
            self._complete(received)

    def _complete(self, received):
        if isinstance(received.method, Connection.Close):
            self.peer.closed = Closed(received.method)
            # The server need not wait for it.
            with contextlib.suppress(OSError):
                self.send(Connection.CloseOk())
        elif isinstance(received.method, ChannelClass.Close):
            self.closed = Closed(received.method)
            self.send(ChannelClass.CloseOk())
        else:
            (self.events if isinstance(received.method, EVENTS) else self.responses).append(received)

    def _take(self, queue):
        if not self.peer.poll(lambda: queue or self.closed, PATIENCE):
            raise TimeoutError(f"channel {self.number} received nothing within {PATIENCE} s")
        if not queue:
            raise self.closed
        return queue.popleft()

    def response(self):
        return self._take(self.responses)

    def event(self):
        return self._take(self.events)

    def send(self, method):
        self.peer.write(frame.Method(self.number, method).marshal())

    def call(self, method):
        self.send(method)
        return self.response().method

    def barrier(self):
        """A round trip that changes nothing."""
        self.call(Exchange.Declare(exchange="amq.direct", passive=True))

    def close(self):
        self.call(ChannelClass.Close(200, "", 0, 0))

    def send_message(self, method, properties, body):
        step = FRAME_MAX - FRAME_OVERHEAD
        frames = [frame.Method(self.number, method), frame.Header(self.number, len(body), properties)]
        frames += [frame.Body(self.number, body[at : at + step]) for at in range(0, len(body), step)]
        self.peer.write(b"".join(one.marshal() for one in frames))

    def publish(self, key, body, exchange="", mandatory=False, **properties):
        method = Basic.Publish(exchange=exchange, routing_key=key, mandatory=mandatory)
        self.send_message(method, BasicProperties(**properties), body)

    def put(self, key, body, exchange="", **properties):
        """Publishes on a channel in confirm mode, and waits for the confirm."""
        self.publish(key, body, exchange, **properties)
        assert isinstance(self.event().method, Basic.Ack)

    def wait_confirmed(self, tags):
        unconfirmed = set(tags)
        while unconfirmed:
            confirm = self.event().method
            assert isinstance(confirm, Basic.Ack)
            unconfirmed.remove(confirm.delivery_tag)
            if confirm.multiple:
                unconfirmed = {tag for tag in unconfirmed if tag > confirm.delivery_tag}

    def declare(self, name="", arguments=None, **flags):
        """Returns the name of the queue, which is durable unless there are flags."""
        return self.call(Queue.Declare(queue=name, arguments=arguments, **flags or {"durable": True})).queue

    def bind(self, queue, exchange, key="", arguments=None):
        self.call(Queue.Bind(queue=queue, exchange=exchange, routing_key=key, arguments=arguments))

    def inspect(self, queue):
        """The numbers of ready messages and of consumers."""
        counts = self.call(Queue.Declare(queue=queue, passive=True))
        return counts.message_count, counts.consumer_count

    def consume(self, queue, **flags):
        return self.call(Basic.Consume(queue=queue, **flags)).consumer_tag

    def get(self, queue, no_ack=True):
        self.send(Basic.Get(queue=queue, no_ack=no_ack))
        received = self.response()
        return received if isinstance(received.method, Basic.GetOk) else None

    def drain(self, queue):
        return [received.body for received in iter(lambda: self.get(queue), None)]


def exists(peer, queue):
    channel = peer.channel()
    try:
        channel.inspect(queue)
    except Closed as closed:
        # 405: it is exclusive to another connection.
        if closed.code not in (404, 405):
            raise
        return closed.code == 405
    channel.close()
    return True


@contextlib.contextmanager
def closes(code, text=""):
    """Expects the server to close the channel or the connection."""
    try:
        yield
    except Closed as closed:
        if closed.code != code or text not in closed.text:
            raise AssertionError(f"expected reply code {code} with {text!r}, got {closed}") from None
    else:
        raise AssertionError(f"expected reply code {code}")
