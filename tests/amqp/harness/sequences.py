"""Generates method sequences whose outcome on RabbitMQ does not depend on timing.

Each queue has a channel of its own and at most one consumer, so the order of the deliveries on a channel is defined.
"""

import random
from dataclasses import dataclass

from pika.spec import Basic, BasicProperties, Channel, Exchange, Queue, Tx

CONTROL, PROBE, CONFIRMS, TRANSACTIONS = 1, 2, 3, 4
QUEUE_CHANNELS = (5, 6, 7)
KINDS = ("direct", "fanout", "topic", "headers")
KEYS = ("", "a", "a", "b", "a.b", "a.b.c")
PATTERNS = (*KEYS, "#", "*", "a.*", "a.#", "#.b", "*.*.#")
HEADERS = (None, {}, {"k": 1}, {"k": "1"}, {"k": 1, "l": "v"}, {"x-k": True, "t": {"a": [1, "b", None]}})
INVALID_ARGUMENTS = (
    {"x-message-ttl": -1},
    {"x-expires": 0},
    {"x-max-length": "1"},
    {"x-max-priority": 256},
    {"x-overflow": "other"},
    {"x-dead-letter-routing-key": "a"},
    {"x-queue-type": "other"},
)
HOUR_MS = 3_600_000


@dataclass(frozen=True)
class Policy:
    """Takes the place of a method. It goes to the management API, and without a definition deletes the policy."""

    NAME = "Policy"
    queue: str
    definition: dict


@dataclass(frozen=True)
class Step:
    channel: int
    method: object
    properties: BasicProperties | None = None
    body: bytes = b""

    def __str__(self):
        fields = vars(self.method) | (vars(self.properties) | {"body": self.body} if self.properties else {})
        shown = ", ".join(f"{name}={value!r}" for name, value in fields.items() if value)
        return f"{self.channel}: {self.method.NAME}({shown})"


class Generator:
    """All names start with `prefix`. The caller keeps `unacked` and `acknowledging` up to date from the replies."""

    def __init__(self, seed, prefix):
        self.random, self.published = random.Random(seed), 0
        self.queues = {channel: f"{prefix}q{channel}" for channel in QUEUE_CHANNELS}
        self.exchanges = {f"{prefix}x{number}": self.pick(KINDS) for number in range(2)}
        self.missing = f"{prefix}missing"
        self.declarations = {channel: self.queue_declaration(channel) for channel in QUEUE_CHANNELS}
        self.unacked = {channel: [] for channel in QUEUE_CHANNELS}
        # For each channel with a consumer, whether that acknowledges its deliveries.
        self.acknowledging = {}
        self.tags = dict.fromkeys(QUEUE_CHANNELS, "c")

    def pick(self, choices):
        return self.random.choice(list(choices))

    def chance(self, probability):
        return self.random.random() < probability

    def queue(self):
        return self.missing if self.chance(0.05) else self.pick(self.queues.values())

    def exchange(self):
        return self.pick([self.missing, ""]) if self.chance(0.08) else self.pick(self.exchanges)

    def steps(self, count):
        for name, kind in self.exchanges.items():
            yield Step(CONTROL, Exchange.Declare(exchange=name, type=kind))
        for declaration in self.declarations.values():
            yield Step(CONTROL, declaration)
            yield Step(CONTROL, self.binding(Queue.Bind, queue=declaration.queue, exchange=self.exchange()))
        for _ in range(count):
            yield self.random.choices([self.define, self.publish, self.consume, self.transact], [4, 7, 9, 1])[0]()

    def queue_declaration(self, channel):
        options = [
            {"x-max-length": self.pick([1, 2, 3])},
            {"x-max-length-bytes": 10},
            {"x-overflow": self.pick(["drop-head", "reject-publish"])},
            {"x-message-ttl": HOUR_MS},
            {"x-expires": HOUR_MS},
            {"x-unknown": 1},
        ]
        arguments = {name: value for option in options if self.chance(0.15) for name, value in option.items()}
        # RabbitMQ's priority queues drop their most urgent message on overflow.
        if not arguments and self.chance(0.5):
            arguments["x-max-priority"] = 3
        # Dead letters go to the last queue, so they neither cycle nor race with a publish to it.
        if channel == QUEUE_CHANNELS[0] and self.chance(0.6) and not any("length" in name for name in arguments):
            arguments |= {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": self.queues[QUEUE_CHANNELS[-1]]}
        flags = {"durable": self.chance(0.7), "exclusive": self.chance(0.15), "auto_delete": self.chance(0.15)}
        return Queue.Declare(queue=self.queues[channel], arguments=arguments, **flags)

    def binding(self, method, **ends):
        arguments = {}
        if self.exchanges.get(ends.get("exchange", ends.get("source"))) == "headers":
            mode = self.pick(["all", "any", "all-with-x", "any-with-x"])
            arguments = {"x-match": mode} | self.pick([{}, {"k": 1}, {"k": 1, "l": "v"}, {"x-k": True}])
        return method(routing_key=self.pick(PATTERNS), arguments=arguments, **ends)

    def define(self):
        channel, exchange, queue, rarely = self.pick(QUEUE_CHANNELS), self.exchange(), self.queue(), self.chance(0.3)
        kind = self.pick(KINDS) if rarely else self.exchanges.get(exchange, "direct")
        declared = exchange if exchange != self.missing else "amq.reserved"
        methods = [
            self.declarations[channel],
            self.queue_declaration(channel),
            Queue.Declare(queue=queue, passive=True),
            Queue.Declare(queue=self.missing, durable=True, arguments=self.pick(INVALID_ARGUMENTS)),
            Queue.Purge(queue=queue),
            Queue.Delete(queue=queue, if_unused=self.chance(0.5), if_empty=self.chance(0.5)),
            self.binding(Queue.Bind, queue=queue, exchange=exchange),
            self.binding(Queue.Bind, queue=queue, exchange=exchange),
            self.binding(Queue.Unbind, queue=queue, exchange=exchange),
            self.binding(Exchange.Bind, destination=self.exchange(), source=exchange),
            self.binding(Exchange.Unbind, destination=self.exchange(), source=exchange),
            Exchange.Declare(exchange=declared, type=kind, durable=self.chance(0.2), auto_delete=self.chance(0.2)),
            Exchange.Declare(exchange=exchange, passive=True),
            Exchange.Delete(exchange=exchange, if_unused=not rarely),
        ]
        return Step(CONTROL, self.pick(methods))

    def publish(self, channel=CONFIRMS):
        exchange, key = ("", self.queue()) if self.chance(0.55) else (self.exchange(), self.pick(KEYS))
        headers = self.pick(HEADERS)
        if self.chance(0.1):
            headers = (headers or {}) | {self.pick(["CC", "BCC"]): [self.pick(KEYS) if exchange else self.queue()]}
        properties = BasicProperties(
            headers=headers,
            delivery_mode=self.pick([None, 1, 2]),
            priority=self.pick([None, 0, 1, 3, 9]),
            correlation_id=self.pick([None, "", "c"]),
            expiration=self.pick(["soon", "-1"]) if self.chance(0.02) else self.pick([None, str(HOUR_MS)]),
            user_id="nobody" if self.chance(0.02) else self.pick([None, "guest"]),
        )
        self.published += 1
        method = Basic.Publish(exchange=exchange, routing_key=key, mandatory=self.chance(0.5))
        return Step(channel, method, properties, b"" if self.chance(0.05) else b"m%03d" % self.published)

    def transact(self):
        if self.chance(0.5):
            return self.publish(TRANSACTIONS)
        return Step(TRANSACTIONS, Tx.Commit() if self.chance(0.7) else Tx.Rollback())

    def consume(self):
        holding = [channel for channel, tags in self.unacked.items() if tags]
        channel = self.pick(holding if holding and self.chance(0.6) else QUEUE_CHANNELS)
        queue, no_ack = self.queues[channel], self.chance(0.25)
        if self.unacked[channel] and self.chance(0.7):
            return Step(channel, self.settlement(self.pick(self.unacked[channel])))
        if self.chance(0.1):
            return Step(channel, self.pick([self.settlement(999), Channel.Close(200, "", 0, 0)]))
        if self.chance(0.45):
            return Step(channel, Basic.Get(queue=queue, no_ack=no_ack))
        if self.chance(0.25):
            return Step(channel, Basic.Qos(prefetch_count=self.pick([0, 1, 2])))
        if channel not in self.acknowledging:
            # RabbitMQ credits a cancelled consumer's deliveries to a new one with the same tag.
            if self.unacked[channel]:
                self.tags[channel] += "c"
            flags = {"no_ack": no_ack, "exclusive": self.chance(0.2)}
            return Step(channel, Basic.Consume(queue=queue, consumer_tag=self.tags[channel], **flags))
        if self.chance(0.3):
            return Step(CONTROL, Basic.Consume(queue=queue, consumer_tag="refused", exclusive=True))
        return Step(channel, Basic.Cancel(self.tags[channel]))

    def settlement(self, tag):
        multiple, requeue = self.chance(0.3), self.chance(0.5)
        choices = [Basic.Ack(tag, multiple), Basic.Nack(tag, multiple, requeue), Basic.Reject(tag, requeue)]
        return Basic.Recover(requeue=True) if self.chance(0.1) else self.pick(choices)


class PolicyGenerator(Generator):
    """Changes the policies of the first two queues while they hold messages. The last one gets their dead letters."""

    def steps(self, count):
        for declaration in self.declarations.values():
            yield Step(CONTROL, declaration)
        for _ in range(count):
            yield self.random.choices([self.define, self.publish, self.consume], [4, 9, 5])[0]()

    def queue_declaration(self, channel):
        options = [{}, {}, {"x-max-length": 4}, {"x-overflow": "reject-publish"}, {"x-message-ttl": HOUR_MS}]
        arguments = {} if channel == QUEUE_CHANNELS[-1] else self.pick(options)
        return Queue.Declare(queue=self.queues[channel], arguments=arguments, durable=True)

    def queue(self):
        return self.queues[self.pick(QUEUE_CHANNELS[:-1])]

    def define(self):
        if self.chance(0.1):
            return Step(CONTROL, Queue.Purge(queue=self.queue()))
        letters = {"dead-letter-exchange": "", "dead-letter-routing-key": self.queues[QUEUE_CHANNELS[-1]]}
        options = [
            {"max-length": self.pick([1, 2, 5])},
            {"max-length-bytes": 10},
            {"overflow": self.pick(["drop-head", "reject-publish", "reject-publish-dlx"])},
            # Without dead letters, RabbitMQ applies a time to live of 0 at once, so no timer is involved.
            self.pick([letters, letters, {"message-ttl": 0}, {"message-ttl": 0}, {"message-ttl": HOUR_MS}]),
        ]
        chances = (0.3, 0.15, 0.3, 0.8)
        chosen = [option for option, chance in zip(options, chances, strict=True) if self.chance(chance)]
        return Step(CONTROL, Policy(self.queue(), {key: value for option in chosen for key, value in option.items()}))

    def publish(self, channel=CONFIRMS):
        self.published += 1
        return Step(channel, Basic.Publish(routing_key=self.queue()), BasicProperties(), b"m%03d" % self.published)
