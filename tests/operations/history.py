"""Finds stalls and losses in the applications' events, which programs/events.py describes. Times are in seconds."""

import itertools
import math
from collections import Counter
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

STALL_MARGIN_SECONDS = 5


class Delivery(Enum):
    EXACTLY_ONCE = auto()
    AT_LEAST_ONCE = auto()
    # Everything while subscribed. A restart or a drain may end the queue, if its consumer is told.
    TEMPORARY_QUEUE = auto()
    # Everything while subscribed. Only a restart of the subscriber's own broker may disconnect it.
    PUB_SUB = auto()


@dataclass(frozen=True)
class Flow:
    """The messages from one source of events to another."""

    sender: str
    receiver: str
    delivery: Delivery
    reconnect_seconds: float

    @property
    def stall_seconds_max(self) -> float:
        return self.reconnect_seconds + STALL_MARGIN_SECONDS


class Event(NamedTuple):
    time: float
    source: str
    kind: str
    number: int


class Span(NamedTuple):
    start: float
    end: float

    def overlaps(self, other: Span) -> bool:
        return self.start < other.end and other.start < self.end


def parse(output: str) -> list[Event]:
    """Leaves out the last line if it is incomplete."""
    lines = map(str.split, output.split("\n")[:-1])
    return [Event(int(time) / 1e9, source, kind, int(number)) for time, source, kind, number in lines]


def first_times(events: list[Event], kind: str) -> dict[int, float]:
    return {event.number: event.time for event in reversed(events) if event.kind == kind}


class History:
    """One flow's events up to `now`."""

    def __init__(self, flow: Flow, events: list[Event], now: float) -> None:
        self.flow, self.now = flow, now
        sender = [event for event in events if event.source == flow.sender]
        self.receiver = sorted(event for event in events if event.source == flow.receiver)
        self.sent, self.confirmed = first_times(sender, "sent"), first_times(sender, "confirmed")
        self.received = first_times(self.receiver, "received")
        self.disconnects = [event for event in self.receiver if event.kind == "disconnected"]

    def deliveries_since(self, time: float) -> int:
        """Counts only new messages, so that a backlog does not pass for a recovery."""
        return sum(self.sent[number] > time for number in self.confirmed.keys() & self.received.keys())

    def waits(self) -> list[Span]:
        """The gaps in confirms and in deliveries, and each message's latency, which shows one stuck partition."""
        spans = [Span(sent, self.received[number]) for number, sent in self.sent.items() if number in self.received]
        for times in (self.confirmed, self.received):
            spans += itertools.starmap(Span, itertools.pairwise([*sorted(times.values()), self.now]))
        return spans

    def stall_seconds(self, period: Span) -> float:
        return max((span.end - span.start for span in self.waits() if span.overlaps(period)), default=0)

    def subscriptions(self) -> list[Span]:
        """When the messages were sent that must arrive. A disconnect may cut off those after the last delivery."""
        if self.flow.delivery in (Delivery.EXACTLY_ONCE, Delivery.AT_LEAST_ONCE):
            return [Span(0, math.inf)]
        spans, start, end = [], math.inf, 0.0
        for event in self.receiver:
            if event.kind == "subscribed":
                start = min(start, event.time)
            elif event.kind == "received":
                start, end = min(start, event.time), max(end, self.sent.get(event.number, 0))
            elif event.kind == "disconnected":
                spans.append(Span(start, end))
                start = math.inf
        return [*spans, Span(start, math.inf)]

    def missing(self, confirmed_before: float) -> list[int]:
        spans = self.subscriptions()
        due = {number for number, time in self.confirmed.items() if time < confirmed_before} - self.received.keys()
        return sorted(number for number in due if any(start < self.sent[number] < end for start, end in spans))

    def repeated(self) -> list[int]:
        counts = Counter(event.number for event in self.receiver if event.kind == "received")
        return [number for number, count in counts.items() if count > 1]
