"""Records a generated sequence on one broker, replays it on another, and lists the differences."""

import contextlib
import copy
import re
import time
from dataclasses import dataclass

from pika.spec import Basic, Channel, Confirm, Exchange, Queue, Tx
from reference.compare import fields
from timeouts import bound, pause

from support.waiting import PATIENCE

from .peer import Closed, Peer, Received
from .sequences import CONFIRMS, CONTROL, PROBE, QUEUE_CHANNELS, TRANSACTIONS, Generator, Policy

STEPS = 40
# How long a broker may take to reach the recorded outcome of a step.
SETTLE_SECONDS = bound(1.5)
CHANNELS = (CONTROL, PROBE, CONFIRMS, TRANSACTIONS, *QUEUE_CHANNELS)
WITHOUT_RESPONSE = (Basic.Publish, Basic.Ack, Basic.Nack, Basic.Reject)
# A difference in these leaves the brokers in the same state, so the sequence continues.
HARMLESS = re.compile(r"\.(properties\..*|redelivered|message_count|class_id|method_id|reply_code)$")


@dataclass(frozen=True)
class Difference:
    # Equal for differences that probably have one cause.
    signature: str
    detail: str
    seed: int
    history: tuple
    # Lockgate's and RabbitMQ's, if they differ in a field.
    values: tuple = ()


def describe(received):
    # A confirm covers one publish here, so `multiple` has no meaning.
    ignored = ("reply_text", "multiple", "nowait", "requeue")
    method = {name: value for name, value in vars(received.method).items() if name not in ignored}
    if received.properties is None:
        return {"method": received.method.NAME, **method}
    properties = copy.deepcopy(vars(received.properties))
    for death in (properties["headers"] or {}).get("x-death", []):
        death["time"] = type(death.get("time")).__name__
    return {"method": received.method.NAME, **method, "properties": properties, "body": received.body}


class Session:
    """A connection whose channels are opened again after an error. Policies need the management API."""

    def __init__(self, peer, queues, api):
        self.peer, self.queues, self.replies, self.texts = peer, queues, {}, []
        self.api = api
        for number in CHANNELS:
            self.open(number)

    def open(self, number):
        channel = self.peer.channel(number=number)
        if number in (CONFIRMS, TRANSACTIONS):
            channel.call(Confirm.Select() if number == CONFIRMS else Tx.Select())

    def note(self, number, kind, received):
        self.replies.setdefault(f"channel{number}", {}).setdefault(kind, []).append(describe(received))

    def collect(self, number):
        """Notes everything that precedes the response to a round trip."""
        channel = self.peer.channels[number]
        with contextlib.suppress(Closed):
            if not channel.closed:
                channel.barrier()
        while channel.events:
            self.note(number, "events", channel.events.popleft())
        if self.peer.closed:
            raise self.peer.closed
        if channel.closed:
            self.note(number, "response", Received(channel.closed.method))
            self.texts.append(channel.closed.text)
            self.open(number)

    def send(self, step):
        channel, self.replies, self.texts = self.peer.channels[step.channel], {}, []
        if isinstance(step.method, Policy):
            return self.change_policy(step.method)
        if step.properties:
            channel.send_message(step.method, step.properties, step.body)
        else:
            channel.send(step.method)
        if step.channel == CONFIRMS:
            self.peer.poll(lambda: channel.closed or any(not one.properties for one in channel.events), PATIENCE)
        elif not isinstance(step.method, WITHOUT_RESPONSE):
            with contextlib.suppress(Closed):
                self.note(step.channel, "response", channel.response())
        if isinstance(step.method, Channel.Close):
            self.open(step.channel)
        self.collect(step.channel)

    def change_policy(self, policy):
        path = f"policies/VHOST/{policy.queue}"
        if policy.definition:
            self.api.call("PUT", path, {"pattern": f"^{policy.queue}$", "definition": policy.definition})
        else:
            assert self.api.status("DELETE", path) in (204, 404)

    def counts(self, queue):
        try:
            return dict(zip(("ready", "consumers"), self.peer.channels[PROBE].inspect(queue), strict=True))
        except Closed as closed:
            if self.peer.closed:
                raise
            self.open(PROBE)
            return closed.code

    def outcome(self):
        """The replies since the last step, and the state of the queues."""
        queues = {f"queue{number}": self.counts(queue) for number, queue in self.queues.items()}
        for number in QUEUE_CHANNELS:
            self.collect(number)
        return copy.deepcopy(self.replies) | queues

    def clean_up(self, exchanges):
        channel = self.peer.channel(number=max(CHANNELS) + 1)
        for queue in self.queues.values():
            channel.call(Queue.Delete(queue=queue))
            if self.api:
                self.change_policy(Policy(queue, {}))
        for exchange in exchanges:
            channel.call(Exchange.Delete(exchange=exchange))


def track(generator, step, outcome):
    """Tells the generator which deliveries and consumers exist."""
    method = step.method
    if isinstance(method, Basic.Recover):
        generator.unacked[step.channel].clear()
    elif isinstance(method, Basic.Ack | Basic.Nack | Basic.Reject):
        first = 0 if getattr(method, "multiple", False) else method.delivery_tag
        tags = generator.unacked[step.channel]
        tags[:] = [tag for tag in tags if not first <= tag <= method.delivery_tag]
    for number, tags in generator.unacked.items():
        replies = outcome.get(f"channel{number}", {})
        for reply in replies.get("response", []) + replies.get("events", []):
            if reply["method"] == "Basic.ConsumeOk":
                generator.acknowledging[number] = not method.no_ack
            elif reply["method"].startswith(("Basic.Cancel", "Channel.Close")):
                generator.acknowledging.pop(number, None)
            if reply["method"].startswith("Channel.Close"):
                tags.clear()
            elif (reply["method"] == "Basic.GetOk" and not method.no_ack) or (
                reply["method"] == "Basic.Deliver" and generator.acknowledging.get(number)
            ):
                tags.append(reply["delivery_tag"])


def record(endpoint, seed, kind=Generator, api=None):
    """Returns the generator, and each step with its outcome."""
    generator, recorded = kind(seed, f"s{seed}-"), []
    with Peer(endpoint) as peer:
        session = Session(peer, generator.queues, api)
        for step in generator.steps(STEPS):
            session.send(step)
            # A passive declaration waits for its queue, so a repeated outcome is final.
            previous, outcome = None, session.outcome()
            while outcome != previous:
                previous, outcome = outcome, session.outcome()
            recorded.append((step, outcome))
            track(generator, step, outcome)
        session.clean_up(generator.exchanges)
    return generator, recorded


def compare(expected, actual):
    """Maps each differing path to both values. Another method hides the differences of its fields."""
    theirs, ours = dict(fields("", expected)), dict(fields("", actual))
    paths = {path: (ours.get(path, "absent"), theirs.get(path, "absent")) for path in theirs | ours}
    paths = {path: values for path, values in paths.items() if values[0] != values[1]}
    methods = {path: values for path, values in paths.items() if path.endswith(".method")}
    return methods or paths


def settle(session, expected):
    start = time.monotonic()
    while True:
        paths = compare(expected, session.outcome())
        if all(map(HARMLESS.search, paths)) or time.monotonic() - start > SETTLE_SECONDS:
            return paths
        pause(start)


def await_dead_letters(lockgate, generator):
    """Waits until the first queue holds no dead letters.

    A letter that displaces the head of a full queue changes no count, so the next step could overtake it.
    """
    start = time.monotonic()
    # A target that rejects publishes can hold a letter back indefinitely.
    while time.monotonic() - start < SETTLE_SECONDS:
        status, queue = lockgate.request("GET", f"queues/VHOST/{generator.queues[QUEUE_CHANNELS[0]]}")
        assert status in (200, 404), queue
        if status == 404 or queue["messages"] == queue["messages_ready"] + queue["messages_unacknowledged"]:
            return
        pause(start)


def replay(endpoint, seed, generator, recorded, api=None, lockgate=None):
    """Yields the differences, up to the step after which the brokers' states differ.

    `api` takes the policies. `lockgate` is the management API of a broker that moves dead letters asynchronously.
    """
    history = []
    try:
        with Peer(endpoint) as peer:
            session = Session(peer, generator.queues, api)
            for step, expected in recorded:
                history.append(step)
                session.send(step)
                if lockgate and isinstance(step.method, Basic.Reject | Basic.Nack):
                    await_dead_letters(lockgate, generator)
                paths = settle(session, expected)
                for path, (ours, theirs) in paths.items():
                    # Any step can cause a delivery, so it says nothing about the cause of a wrong property.
                    cause = "" if ".properties." in path else f"{step.method.NAME}: "
                    signature = cause + re.sub(r"^\.channel\d|(?<=queue)\d|\.\d+", "", path).lstrip(".")
                    if path.endswith((".method", ".reply_code")):
                        signature += f" is {ours}, not {theirs}"
                    detail = f"{path}: Lockgate {ours!r}, RabbitMQ {theirs!r}\n  RabbitMQ: {expected}"
                    detail += f"\n  Lockgate: {session.replies} {session.texts}"
                    yield Difference(signature, detail, seed, (*history,), (ours, theirs))
                if not all(map(HARMLESS.search, paths)):
                    break
            session.clean_up(generator.exchanges)
    except (AssertionError, Closed, OSError) as error:
        cause = history[-1].method.NAME if history else "the handshake"
        yield Difference(f"{cause}: {type(error).__name__}", str(error), seed, (*history,))


def report(differences):
    """A summary, then the shortest example of each distinct difference."""
    groups = {}
    for difference in sorted(differences, key=lambda one: len(one.history)):
        groups.setdefault(difference.signature, []).append(difference)
    lines = [f"{len(group):4} x {signature} (seed {group[0].seed})" for signature, group in sorted(groups.items())]
    for signature, (first, *_) in sorted(groups.items()):
        lines += ["", f"{signature} (seed {first.seed})", f"  {first.detail}", *(f"    {one}" for one in first.history)]
    return "\n".join(lines)
