"""Publishes to a RabbitMQ quorum queue at a fixed rate, with asynchronous confirms."""

import math
import time
from dataclasses import dataclass, field
from typing import Any

import pika

from harness.process import START_SECONDS, BenchError

QUEUE = "jobs"


@dataclass
class Confirms:
    """Latency runs from when a message was due, as in `lockgate bench`."""

    # By delivery tag.
    due: dict[int, float] = field(default_factory=dict)
    latencies: list[float] = field(default_factory=list)

    def confirm(self, tag: int, is_cumulative: bool, now: float) -> None:
        tags = [one for one in self.due if one <= tag] if is_cumulative else [tag]
        self.latencies += [now - self.due.pop(one) for one in tags]

    def p99_us(self) -> float:
        return sorted(self.latencies)[math.ceil(0.99 * len(self.latencies)) - 1] * 1e6


class Publisher:
    def __init__(self, url: str, size: int, rate: int, in_flight: int, seconds: int) -> None:
        self.body, self.rate, self.in_flight, self.count = b"x" * size, rate, in_flight, rate * seconds
        self.confirms, self.sent, self.start = Confirms(), 0, 0.0
        self.reason: object = "timed out"
        self.connection = pika.SelectConnection(pika.URLParameters(url), self._connected, self._closed, self._closed)
        self.connection.ioloop.call_later(seconds + START_SECONDS, self.connection.ioloop.stop)

    def run(self) -> dict[str, Any]:
        """Returns the fields that `lockgate bench produce` would, and the server's version."""
        self.connection.ioloop.start()
        self.connection.ioloop.close()
        if (confirmed := len(self.confirms.latencies)) < self.count:
            raise BenchError(f"RabbitMQ confirmed {confirmed} of {self.count} messages: {self.reason!r}")
        return {
            "records": self.count,
            "records_per_second": self.count / (time.monotonic() - self.start),
            "latency_us": {"p99": self.confirms.p99_us()},
            "version": self.version,
        }

    def _connected(self, connection: Any) -> None:
        self.version = connection.server_properties["version"]
        self.channel = connection.channel(on_open_callback=self._opened)

    def _opened(self, channel: Any) -> None:
        channel.confirm_delivery(self._confirmed)
        channel.queue_declare(QUEUE, durable=True, arguments={"x-queue-type": "quorum"}, callback=self._declared)

    def _declared(self, _: Any) -> None:
        self.start = time.monotonic()
        self._publish_due()

    def _publish_due(self) -> None:
        persistent = pika.BasicProperties(delivery_mode=pika.DeliveryMode.Persistent)
        while self.sent < self.count and self.channel.is_open:
            due = self.start + self.sent / self.rate
            if (wait := due - time.monotonic()) > 0 or len(self.confirms.due) >= self.in_flight:
                self.connection.ioloop.call_later(wait if wait > 0 else 1 / self.rate, self._publish_due)
                return
            self.sent += 1
            self.confirms.due[self.sent] = due
            self.channel.basic_publish("", QUEUE, self.body, persistent)

    def _confirmed(self, frame: Any) -> None:
        if not isinstance(frame.method, pika.spec.Basic.Ack):
            self._closed(self.connection, "a message was rejected")
            return
        self.confirms.confirm(frame.method.delivery_tag, bool(frame.method.multiple), time.monotonic())
        if len(self.confirms.latencies) == self.count:
            self.connection.close()

    def _closed(self, connection: Any, reason: object) -> None:
        self.reason = reason
        connection.ioloop.stop()
