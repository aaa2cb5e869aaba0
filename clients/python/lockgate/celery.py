"""A Kombu transport for Celery. Importing this module registers the `lockgate://` scheme.

Each Kombu queue is a Lockgate queue, and an unacknowledged message is a lease. The broker has no exchanges, so the
publisher routes each message.
"""

import contextlib
import itertools
import logging
import os
import socket
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from importlib.util import find_spec
from typing import Any

from kombu.transport import TRANSPORT_ALIASES, virtual
from kombu.utils import json

from ._calls import Poller, call, unwrap
from ._celery.bindings import CACHE, Binding, SharedBindings, implied_binding
from ._celery.leases import Lease, Outages
from ._celery.names import topic_name
from ._client import Client
from ._errors import ClosedError, NotFoundError, OutcomeUnknownError, RefusedError, UnavailableError
from ._message import Message, error_text
from ._native import VERSION
from ._options import encode
from ._worker import MAX_CONCURRENCY, Worker

# Kombu can be used without Celery.
if _HAS_CELERY := find_spec("celery") is not None:
    from ._celery import hooks

DEFAULT_PORT = 7400
MAX_DELAY = timedelta(days=365)
MAX_PRIORITY = 255
# The prefetch of a consumer that sets no limit.
DEFAULT_PREFETCH = 256
# How often a consumer checks for outages and lost leases.
CHECK_SECONDS = 0.1
# Text bodies above this length avoid base64, which adds a third.
LARGE_BODY_LENGTH = 64 * 1024
log = logging.getLogger("lockgate")
_ids = itertools.count()

TRANSPORT_ALIASES.setdefault("lockgate", f"{__name__}:Transport")


@dataclass
class Subscription:
    worker: Worker
    prefetch: int
    no_ack: bool
    callback: Callable[[Any], object]
    # The id of the call that waits for the next message.
    call_id: int = field(default_factory=_ids.__next__)


def _delay(message: dict[str, Any]) -> timedelta | None:
    """The broker holds a task until its ETA, so that it occupies no worker. The worker checks the ETA again."""
    try:
        delay = datetime.fromisoformat(message["headers"]["eta"]) - datetime.now(UTC)
    except KeyError, TypeError, ValueError:
        return None
    return min(delay, MAX_DELAY) if delay > timedelta() else None


def _priority(message: dict[str, Any]) -> int | None:
    """Kombu sets 0 by default, which needs no header."""
    try:
        return min(max(int(message["properties"]["priority"]), 0), MAX_PRIORITY) or None
    except KeyError, TypeError, ValueError:
        return None


@contextlib.contextmanager
def _unless_forbidden() -> Iterator[None]:
    """Kombu declares a queue before it publishes, but a producer may have only the permission to publish."""
    try:
        yield
    except RefusedError as error:
        if error.kind != "forbidden":
            raise


class Channel(virtual.Channel):  # type: ignore[misc]
    # The broker requeues unacknowledged messages.
    do_restore = False

    def __init__(self, connection: Transport, **options: Any) -> None:
        super().__init__(connection, **options)
        self.transport, self.lockgate = connection, connection.lockgate
        # By consumer tag, in the order in which they are served.
        self.subscriptions: dict[str, Subscription] = {}
        # By delivery tag.
        self.leases: dict[str, Lease] = {}
        self.outages, self.next_check = Outages(), 0.0
        # Stopped workers whose messages can still be settled.
        self.retired: list[Worker] = []

    def _topic(self, queue: str) -> str:
        return topic_name(self.transport.client.virtual_host, queue)

    def _has_queue(self, queue: str, **_: Any) -> bool:
        try:
            with _unless_forbidden():
                self.lockgate.describe_topic(self._topic(queue))
        except NotFoundError:
            return False
        return True

    def prepare_queue_arguments(self, arguments: dict[str, Any], max_priority: int | None = None, **_: Any) -> Any:
        return arguments if max_priority is None else {**arguments, "x-max-priority": max_priority}

    def _new_queue(self, queue: str, auto_delete: bool = False, exclusive: bool = False, **declared: Any) -> None:
        if auto_delete or exclusive:
            raise NotImplementedError(
                f"queue {queue} is temporary, which Lockgate does not support; "
                "remote control, events and the rpc:// result backend need another broker"
            )
        if not self._has_queue(queue):
            self._create(self._topic(queue), (declared.get("arguments") or {}).get("x-max-priority"))

    def _create(self, topic: str, max_priority: int | None) -> None:
        options = self.transport.client.transport_options.get("queue", {})
        if max_priority:
            settings = {"max_priority": max_priority, **(options.get("settings") or {})}
            try:
                self.lockgate.create_topic(topic, kind="queue", exist_ok=True, **options | {"settings": settings})
                return
            except RefusedError as error:
                # Brokers before 0.4.0 have no priorities, and neither have queues with key order.
                if error.kind not in ("invalid_setting", "not_supported"):
                    raise
                log.warning("queue %s is created without priorities: %s", topic, error)
        self.lockgate.create_topic(topic, kind="queue", exist_ok=True, **options)

    def _size(self, queue: str) -> int:
        with _unless_forbidden():
            return self.lockgate.queue_stats(self._topic(queue)).ready
        return 0

    def _purge(self, queue: str) -> int:
        with contextlib.suppress(NotFoundError):
            return self.lockgate.purge_queue(self._topic(queue))
        return 0

    def _delete(self, queue: str, *_: Any, **__: Any) -> None:
        with contextlib.suppress(NotFoundError):
            self.lockgate.delete_topic(self._topic(queue))

    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: Any) -> None:
        with contextlib.suppress(NotFoundError):
            if not if_empty:
                self._delete(queue)
            elif not self.lockgate.delete_queue_if_empty(self._topic(queue)):
                return
        for binding in list(self.state.queue_bindings(queue)):
            self.queue_unbind(queue, *binding)

    def encode_body(self, body: Any, encoding: str | None = None) -> Any:
        is_large_text = isinstance(body, str) and len(body) > LARGE_BODY_LENGTH and body.isascii()
        if is_large_text and len(json.dumps(body)) < len(body) * 4 / 3:
            encoding = "utf-8"
        return super().encode_body(body, encoding)

    def _put(self, queue: str, message: dict[str, Any], **_: Any) -> None:
        delay, priority = _delay(message), _priority(message)
        self.lockgate.publish(self._topic(queue), json.dumps(message), delay=delay, priority=priority)

    def exchange_declare(self, exchange: str | None = None, type: str = "direct", *args: Any, **options: Any) -> None:
        if type in ("fanout", "headers"):
            raise NotImplementedError(
                f"exchange {exchange} has the type {type}, which Lockgate does not support; "
                "remote control and broadcasts need another broker"
            )
        super().exchange_declare(exchange, type, *args, **options)

    def queue_bind(self, queue: str, exchange: str = "", routing_key: str = "", *args: Any, **options: Any) -> None:
        super().queue_bind(queue, exchange, routing_key, *args, **options)
        if exchange:
            self.transport.bindings.add(exchange, Binding(self.typeof(exchange).type, routing_key or "", queue))

    def queue_unbind(self, queue: str, exchange: str = "", routing_key: str = "", *args: Any, **options: Any) -> None:
        super().queue_unbind(queue, exchange, routing_key, *args, **options)
        if exchange:
            self.transport.bindings.remove(exchange, queue, routing_key or "")

    def _lookup(self, exchange: str, routing_key: str, default: str | None = None) -> Any:
        # A worker's event loop publishes events, and must not wait for the broker to route them nowhere.
        if not exchange or (_HAS_CELERY and hooks.is_event_exchange(exchange)):
            return super()._lookup(exchange, routing_key, default)
        if not (queues := self._route(exchange, routing_key or "") or super()._lookup(exchange, routing_key, default)):
            log.warning("exchange %s has no binding for routing key %r; the message is dropped", exchange, routing_key)
        return queues

    def _route(self, exchange: str, routing_key: str) -> set[str]:
        def match(bindings: Iterable[Binding]) -> set[str]:
            return {binding.queue for binding in bindings if binding.matches(routing_key)}

        table = self.get_table(exchange) if exchange in self.state.exchanges else []
        declared = match(Binding(self.typeof(exchange).type, key or "", queue) for key, _, queue in table)
        others = match(self.transport.bindings.get(exchange))
        if _HAS_CELERY:
            others |= match(hooks.configured_bindings(exchange))
        if not declared and not others:
            others = match([implied_binding(exchange)])
        # Publishing to a deleted queue fails, and the retry recreates it, but only if this connection declares it.
        return declared | set(filter(self._has_queue, others - declared))

    def basic_get(self, queue: str, *_: Any, **__: Any) -> None:
        raise NotImplementedError("Lockgate does not support basic_get; use a consumer")

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callable[[Any], object], consumer_tag: str, **_: Any
    ) -> None:
        self._subscribe(consumer_tag, self._topic(queue), no_ack, callback)

    def _prefetch(self) -> int:
        return min(self.qos.prefetch_count or DEFAULT_PREFETCH, MAX_CONCURRENCY)

    def _subscribe(self, tag: str, topic: str, no_ack: bool, callback: Callable[[Any], object]) -> None:
        prefetch = self._prefetch()
        worker = self.lockgate.worker(topic, prefetch=prefetch)
        self.basic_cancel(tag)
        self.subscriptions[tag] = Subscription(worker, prefetch, no_ack, callback)
        self.transport.schedule()

    def basic_qos(self, *args: Any, **options: Any) -> None:
        super().basic_qos(*args, **options)
        self.transport.schedule()
        # A worker's prefetch is fixed, so a higher one needs a new worker.
        for tag, old in list(self.subscriptions.items()):
            if old.prefetch < self._prefetch():
                self._subscribe(tag, old.worker.topic, old.no_ack, old.callback)

    def basic_cancel(self, consumer_tag: str) -> None:
        if not self.transport.is_inherited() and (subscription := self.subscriptions.pop(consumer_tag, None)):
            self.transport.poller.calls.cancel(subscription.call_id)
            call(subscription.worker._handle, "stop")
            busy = {lease.worker for lease in list(self.leases.values())}
            for worker in set(self.retired) - busy:
                worker.close()
            self.retired = [*busy.intersection(self.retired), subscription.worker]

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        tags = list(self.leases) if multiple and delivery_tag in self.leases else [delivery_tag]
        for tag in tags[: tags.index(delivery_tag) + 1]:
            self._settle(tag, "ack")

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        self._settle(delivery_tag, "requeue" if requeue else "fail")

    def basic_recover(self, requeue: bool = False) -> None:
        for tag in list(self.leases):
            self._settle(tag, "requeue")

    def _settle(self, tag: str, how: str) -> None:
        if lease := self.leases.pop(tag, None):
            lease.on_lost = None
            if lease.error and how != "ack":
                how = "retry" if how == "requeue" else how
                call(lease.message._handle, f"background.{how}", encode(error=error_text(lease.error)))
            else:
                call(lease.message._handle, f"background.{how}")
            self.transport.schedule()

    def holds(self, delivery_tag: str) -> bool:
        """Whether the message is still leased, and an acknowledgement can reach the broker. Thread-safe."""
        lease = self.leases.get(delivery_tag)
        return lease is not None and not self.outages.affects(lease) and not lease.message.lease_lost

    def _check_leases(self) -> None:
        # Half the interval, so that no tick of the timer is skipped.
        self.next_check = time.monotonic() + CHECK_SECONDS / 2
        for subscription in list(self.subscriptions.values()):
            # The wait for the next message locks the worker.
            self.transport.poller.calls.cancel(subscription.call_id)
            self.outages.record(subscription.worker.topic, call(subscription.worker._handle, "unavailable"))
        for lease in list(self.leases.values()):
            if (on_lost := lease.on_lost) and lease.message.lease_lost:
                lease.on_lost = None
                on_lost()

    def is_full(self) -> bool:
        return bool(0 < self.qos.prefetch_count <= len(self.leases))

    def deliver_one(self) -> bool:
        """Returns whether a message was ready. If not, the poller's socket announces the next one."""
        if time.monotonic() >= self.next_check:
            self._check_leases()
        for tag, subscription in [] if self.is_full() else list(self.subscriptions.items()):
            calls, worker = self.transport.poller.calls, subscription.worker
            calls.cancel(subscription.call_id)
            if outcome := calls.start(subscription.call_id, worker._handle, "next", None):
                if (fields := unwrap(outcome)) is None:
                    raise ClosedError("closed", f"the subscription to {worker.topic} has ended; reconnect")
                self.subscriptions[tag] = self.subscriptions.pop(tag)
                self._dispatch(subscription, Message(worker.topic, fields))
                return True
        return False

    def _dispatch(self, subscription: Subscription, leased: Message) -> None:
        # A redelivery needs its own tag, because the first delivery may still be running here.
        tag = str(next(_ids))
        try:
            payload = json.loads(leased.text())
            payload["properties"]["delivery_tag"] = tag
            payload["properties"]["delivery_info"]["redelivered"] = leased.redelivered
            message = self.Message(payload, channel=self)
        except Exception as error:
            problem = f"not a Kombu message: {error!r}"
            log.error("%s: partition %d offset %d is %s", leased.topic, leased.partition, leased.offset, problem)
            call(leased._handle, "background.fail", encode(error=problem))
            return
        self.leases[tag] = Lease(subscription.worker, leased)
        if subscription.no_ack:
            self._settle(tag, "ack")
        message.lockgate_lease = self.leases.get(tag)
        subscription.callback(message)

    def close(self) -> None:
        if not self.transport.is_inherited():
            for tag in list(self.subscriptions):
                self.basic_cancel(tag)
            while self.retired:
                self.retired.pop().close()
        self.leases.clear()
        super().close()


class Transport(virtual.Transport):  # type: ignore[misc]
    """`lockgate://[user:password@ | :api-key@][host[:port]][/namespace]`. The rest comes from the environment."""

    Channel = Channel
    driver_type = driver_name = "lockgate"
    implements = virtual.Transport.implements.extend(asynchronous=True)
    # Reconnecting declares a deleted queue again, and reads the credentials again.
    connection_errors = (
        *virtual.Transport.connection_errors,
        *(UnavailableError, OutcomeUnknownError, ClosedError, NotFoundError, RefusedError),
    )
    loop: Any = None

    @property
    def default_connection_params(self) -> dict[str, Any]:
        return {}

    def driver_version(self) -> str:
        return VERSION

    def is_inherited(self) -> bool:
        return self.poller.pid != os.getpid()

    def establish_connection(self) -> Any:
        url, options = self.client, dict(self.client.transport_options.get("client", {}))
        if host := url.hostname:
            options.setdefault("server", f"{f'[{host}]' if ':' in host else host}:{url.port or DEFAULT_PORT}")
        if url.userid:
            options |= {"user": url.userid, "password": url.password}
        elif url.password:
            options["api_key"] = url.password
        if url.ssl:
            files = url.ssl if isinstance(url.ssl, dict) else {}
            names = {
                "ca_certs": "tls_ca",
                "certfile": "tls_cert",
                "keyfile": "tls_key",
                "server_hostname": "tls_server_name",
            }
            options |= {"tls": True} | {ours: files[theirs] for theirs, ours in names.items() if theirs in files}
        self.lockgate, self.poller = Client(**options), Poller()
        self.bindings = SharedBindings(self.lockgate, topic_name(url.virtual_host, CACHE))
        call(self.lockgate._handle(), "connect_once", encode())
        return super().establish_connection()

    def close_connection(self, connection: Any) -> None:
        if self.loop and not self.is_inherited():
            self.unregister_from_event_loop(connection, self.loop)
        super().close_connection(connection)
        self.lockgate.close()

    def _deliver_one(self) -> bool:
        return bool(sum(channel.deliver_one() for channel in list(self.channels)))

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        deadline = time.monotonic() + (float("inf") if timeout is None else timeout)
        while not self._deliver_one():
            if (remaining := deadline - time.monotonic()) <= 0:
                raise TimeoutError
            # An acknowledgement from another thread frees a slot without waking the poller.
            is_full = any(channel.is_full() for channel in self.channels)
            self.poller.wait(min(remaining, 0.01) if is_full else remaining)

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        if self.loop:
            self.unregister_from_event_loop(connection, self.loop)
        self.loop, self.wakeup = loop, socket.socketpair()
        for end in self.wakeup:
            end.setblocking(False)
        for readable in (self.poller.socket, self.wakeup[0]):
            loop.add_reader(readable.fileno(), self._on_ready)
        self.timer = loop.call_repeatedly(CHECK_SECONDS, self.schedule)
        self.schedule()

    def unregister_from_event_loop(self, connection: Any, loop: Any) -> None:
        self.loop = None
        self.timer.cancel()
        for readable in (self.poller.socket, self.wakeup[0]):
            loop.remove(readable.fileno())
        for end in self.wakeup:
            end.close()

    def schedule(self) -> None:
        """Looks for messages on the loop's next turn. Its `call_soon` may first wait for a second."""
        if self.loop:
            with contextlib.suppress(BlockingIOError):
                self.wakeup[1].send(b"\0")

    def _on_ready(self) -> None:
        with contextlib.suppress(BlockingIOError):
            self.wakeup[0].recv(4096)
        self.poller.wait(0)
        # The solo pool runs a task during its delivery, and acknowledges it on the next turn.
        if self._deliver_one():
            self.schedule()
