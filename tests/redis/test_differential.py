"""Lockgate and Redis reply alike to the same random commands, transactions, scripts and subscriptions.

A test reports all of its distinct differences. After one that may have changed a key, both servers start afresh.
"""

import contextlib
import os
import random
import time

import pytest

from harness.caches import create_cache
from harness.commands import KEYS, LENGTH, PATTERNS, SCRIPTS, Generator
from harness.comparison import Comparison, Report, entries, markers, plain, without_negative_zero
from harness.elements import ElementGenerator
from harness.events import Events
from harness.reference import redis_server, require_redis_7_2
from harness.resp import Error, encode, to_bytes
from harness.streams import StreamGenerator
from harness.values import ValueGenerator

full = pytest.mark.full
# The command that reads all of a value, by type.
READERS = {"string": ["GET"], "hash": ["HGETALL"], "set": ["SMEMBERS"], "list": ["LRANGE", 0, -1]}
READERS |= {"zset": ["ZRANGE", 0, -1, "WITHSCORES"], "stream": ["XRANGE", "-", "+"], "none": ["EXISTS"]}
# By type, the scan, the command that samples and the option that adds values to a sample.
SAMPLERS = {"hash": ("HSCAN", "HRANDFIELD", "WITHVALUES"), "zset": ("ZSCAN", "ZRANDMEMBER", "WITHSCORES")}
SAMPLERS |= {"set": ("SSCAN", "SRANDMEMBER", None)}
# Without the empty name, which `*` does not match in Redis.
CHANNELS = [b"news", b"news.1", b"n", b"\xff\r\n", b"*"]
CHANNEL_PATTERNS = [b"*", b"news*", b"n?ws.[0-9]", b"\\*", b"news"]
# Their replies depend on the server's credentials, settings or topology, or are random.
NOT_COMPARED = set(b"ASKING AUTH CLUSTER CONFIG MEMORY RANDOMKEY READONLY READWRITE RESET ROLE SENTINEL WAIT".split())
NOT_COMPARED |= {b"LATENCY", b"SLOWLOG"}


def flat(value):
    return [leaf for one in value for leaf in flat(one)] if isinstance(value, list) else [value]


class Episode:
    """Starts and ends with an empty cache."""

    def __init__(self, servers, protocol, report, seed):
        self.servers, self.protocol, self.report, self.seed = servers, protocol, report, seed
        self.random, self.stack = random.Random(seed), contextlib.ExitStack()

    def connect(self, deadlines=()):
        sides = [self.stack.enter_context(server.connect(self.protocol)) for server in self.servers]
        return Comparison(*sides, self.report, self.seed, deadlines)

    def run(self, kind, depths):
        with self.stack:
            kind(self, depths)
            self.both.compare([["FLUSHALL"], ["DBSIZE"], ["AUTH", "a", "b", "c"], ["TIME"], ["CLIENT", "ID"]])
            self.both.compare([["INFO", "server"], ["CLIENT", "INFO"], ["COMMAND", "COUNT"]])
            self.both.compare([["QUIT"]])

    def commands(self, generator, depths, length, events=None):
        self.both = both = self.connect(generator.deadlines)
        both.compare(setup := generator.setup())
        if events:
            events.compare(both, setup)
        while length > 0:
            commands = [command for _ in range(self.random.choice(depths)) for command in generator.step()]
            length -= len(commands)
            if not both.compare(commands):
                both.exchange([["HELLO", self.protocol], ["CLIENT", "SETNAME", ""], ["SELECT", 0], ["FLUSHALL"]])
                both.exchange(generator.setup())
                if events:
                    events.take()
            elif events:
                events.compare(both, commands)

    def strings(self, depths):
        # Its HELLO commands switch between the protocol versions.
        self.commands(Generator(self.random, int(time.time())), depths, LENGTH)
        self.contents(KEYS, PATTERNS)

    def collections(self, depths):
        generator = ElementGenerator(self.random, int(time.time()))
        self.commands(generator, depths, 2 * LENGTH)
        self.contents(generator.pool + generator.reserved, ["*", "*[hz]?"])
        self.both.compare(generator.setup())
        for kind in SAMPLERS:
            for number in range(3):
                self.unpredictable(generator, kind, generator.key(kind[0], number))

    def streams(self, depths):
        generator = StreamGenerator(self.random, int(time.time()))
        self.commands(generator, depths, 2 * LENGTH)
        self.both.compare([["XINFO", "STREAM", key, "FULL", "COUNT", 0] for key in generator.pool])
        self.scan(["SCAN"], ["TYPE", "stream"], 1)
        self.contents(generator.pool + generator.reserved, ["*"])

    def values(self, depths):
        generator = ValueGenerator(self.random, int(time.time()))
        self.commands(generator, depths, LENGTH)
        self.contents([key for key in generator.pool + generator.reserved if key not in generator.counters], ["*"])

    def notifications(self, depths):
        events = Events(self.connect(), self.connect())
        for kind in (Generator, ElementGenerator, StreamGenerator, ValueGenerator):
            self.commands(kind(self.random, int(time.time())), depths, LENGTH // 2, events)
            self.both.compare([["FLUSHALL"]])

    def contents(self, keys, patterns):
        both = self.both
        for database in (1, 0):
            both.compare([["SELECT", database]])
            # Reading every key also removes the expired ones, which DBSIZE may count until then.
            for key in keys:
                name, *arguments = READERS[both.sides[1].call("TYPE", key)]
                both.compare([["TYPE", key], [name, key, *arguments], ["PEXPIRETIME", key]])
            both.compare([["DBSIZE"], *(["KEYS", pattern] for pattern in patterns)])
            for pattern in patterns:
                options = ["MATCH", pattern, "COUNT", self.random.choice([1, 10, 1000])]
                self.scan(["SCAN"], options + self.random.choice([[], [], ["TYPE", "string"], ["TYPE", "hash"]]), 1)
            both.compare([["FLUSHDB"], ["DBSIZE"]])

    def scan(self, start, options, width):
        """The pages differ, but not their union."""

        def union(side):
            found, cursor = set(), 0
            for _ in range(10_000):
                side.send(encode(*start, cursor, *options))
                if (reply := side.typed())[0] != b"*":
                    return reply
                (_, cursor), (_, page) = reply[1]
                found.update(entries(page, width))
                if cursor == b"0":
                    return b"*", [item for entry in sorted(found) for item in entry]
            return b"-", Error("the scan does not end")

        ours, theirs = map(union, self.both.sides)
        self.report.answered.add(start[0].encode())
        if ours != without_negative_zero(theirs) and ours != theirs:
            self.both.differ(list(map(to_bytes, [*start, 0, *options])), ours, theirs)

    def unpredictable(self, generator, kind, key):
        """A sample has the types and the size of Redis's, is part of the collection, and repeats only if it may."""
        both, (scan, sample, with_values), (reader, *arguments) = self.both, SAMPLERS[kind], READERS[kind]
        width = 2 if with_values else 1
        for options in ([], ["COUNT", 1], ["MATCH", "m*[05]", "COUNT", 50]):
            self.scan([scan, key], options, width)
        stored = set(entries(flat(plain(both.exchange([[reader, key, *arguments]])[1][0])), width))
        calls = [[sample, key, *count] for count in ([], [1], [4], [150], [1000], [-1], [-300])]
        calls += [[*call, with_values] for call in calls[1:]] if with_values else []
        calls += [["SPOP", key, *count] for count in ([], [1], [4], [150], [1000])] if kind == "set" else []
        for call in calls:
            command = list(map(to_bytes, call))
            ways = [[command], [generator.in_script(command)], [[b"MULTI"], command, [b"EXEC"]]]
            ours, theirs = (replies[-1] for replies in both.exchange(self.random.choice(ways)))
            self.report.answered.add(command[0])
            if b"-" in markers(theirs):
                is_valid = ours == theirs
            else:
                size = 2 if len(call) == 4 else 1
                picked = entries([one for one in flat(plain(ours)) if one is not None], size)
                is_valid = markers(ours) == markers(theirs) and set(picked) <= {entry[:size] for entry in stored}
                is_valid &= len(set(picked)) == len(picked) or call[2] < 0
                if call[0] == "SPOP" and is_valid:
                    is_valid = set(entries(both.sides[0].call("SMEMBERS", key), 1)) == stored - set(picked)
            if not is_valid:
                both.differ(command, ours, theirs)
            if call[0] == "SPOP" and stored:
                both.exchange([["SADD", key, *(member for (member,) in stored)]])

    def pubsub(self, _):
        self.both, subscriber, pick = self.connect(), self.connect(), self.random.choice
        for number in range(LENGTH // 2):
            prefix = pick(["", "", "P", "S"])
            names = self.random.choices(CHANNEL_PATTERNS if prefix == "P" else CHANNELS, k=pick([0, 1, 1, 2, 3]))
            match self.random.randrange(8):
                case 0 | 1 | 2:
                    self.subscription(subscriber, [prefix + pick(["SUBSCRIBE", "SUBSCRIBE", "UNSUBSCRIBE"]), *names])
                case 3:
                    self.subscription(subscriber, pick([["PING"], ["GET", "k"], ["ECHO", "text"], ["PING", 1, 2]]))
                case 4:
                    listings = [["CHANNELS", *names[:1]], ["SHARDCHANNELS", *names[:1]], ["NUMPAT", *names[:1]]]
                    self.both.compare([["PUBSUB", *pick([*listings, ["NUMSUB", *names], ["SHARDNUMSUB", *names]])]])
                case _:
                    self.publish(subscriber, "SPUBLISH" if prefix == "S" else "PUBLISH", number)
        # A closed connection's subscriptions could outlast the episode.
        for prefix in ("", "P", "S"):
            self.subscription(subscriber, [f"{prefix}UNSUBSCRIBE"])

    def subscription(self, subscriber, command):
        def replies(side):
            side.send(encode(*command) + encode("PING", "end"))
            received = [side.typed()]
            while b"end" not in flat(plain(received[-1])):
                received.append(side.typed())
            if len(command) == 1 and "UNSUB" in command[0] and all(one[0] in b"*>" for one in received[:-1]):
                # The channels have no order, but the counts do.
                names = sorted((one[1][1] for one in received[:-1]), key=repr)
                for one, name in zip(received, names, strict=False):
                    one[1][1] = name
            return b"*", received

        ours, theirs = map(replies, subscriber.sides)
        self.report.answered.add(command[0].encode())
        if ours != theirs:
            subscriber.differ(list(map(to_bytes, command)), ours, theirs)

    def publish(self, subscriber, name, number):
        sent = [[name, self.random.choice(CHANNELS), f"{number}.{at}"] for at in range(self.random.randint(1, 3))]
        scripts = [["EVAL", SCRIPTS[0], 0, *command] for command in sent]
        commands = self.random.choice([sent, sent, scripts, [["MULTI"], *sent, ["EXEC"]]])

        def received(side, replies):
            count = sum(one for one in flat(plain((b"*", replies))) if isinstance(one, int))
            messages = [side.typed() for _ in range(count)]
            # The deliveries of one message to several patterns have no order.
            return b"*", [*replies, *(one[1][-1] for one in messages), *sorted(messages, key=repr)]

        ours, theirs = map(received, subscriber.sides, self.both.exchange(commands), strict=True)
        if ours != theirs:
            self.both.differ(list(map(to_bytes, commands[len(commands) // 2])), ours, theirs)


def compare(servers, kind, depths, protocol, seeds, report):
    require_redis_7_2(servers[1])
    for seed in seeds:
        try:
            Episode(servers, protocol, report, seed).run(kind, depths)
        except OSError as error:
            pytest.fail(f"seed {seed}: {error!r}, after {report}")


def reference_server(directory):
    # Redis checks the timeouts of blocked clients `hz` times per second.
    return redis_server(directory, hz=200)


SEQUENTIAL, PIPELINED = [1], [2, 5, 30, 100]
WORKLOADS = {
    "strings-sequential": (Episode.strings, SEQUENTIAL, 2),
    "strings-pipelined": (Episode.strings, PIPELINED, 5),
    "collections-sequential": (Episode.collections, SEQUENTIAL, 2),
    "collections-pipelined": (Episode.collections, PIPELINED, 3),
    "streams": (Episode.streams, SEQUENTIAL + PIPELINED, 1),
    "values": (Episode.values, SEQUENTIAL + PIPELINED, 1),
    "pubsub": (Episode.pubsub, SEQUENTIAL, 1),
}


def seeds(request, episodes):
    is_full = request.config.getoption("--full")
    seed = os.environ.get("LOCKGATE_FUZZ_SEED") or (random.randrange(10**9) if is_full else 1)
    case = request.node.callspec.id if hasattr(request.node, "callspec") else "reference"
    return [f"{seed} ({case}, episode {episode})" for episode in range(episodes * (10 if is_full else 1))]


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("workload", WORKLOADS)
@pytest.mark.parametrize(
    ("layout", "partitions"),
    [("single", 1), ("single", 5), pytest.param("direct", 5, marks=full), pytest.param("proxied", 5, marks=full)],
)
def test_replies_equal_those_of_redis(request, tmp_path, cluster, partitions, workload, protocol):
    (kind, depths, episodes), report = WORKLOADS[workload], Report()
    cache = create_cache(cluster, partitions, multi_partition="split")
    with reference_server(tmp_path) as (reference, _):
        compare((cache, reference), kind, depths, protocol, seeds(request, episodes), report)
    if report.examples:
        pytest.fail(str(report), pytrace=False)


@pytest.mark.parametrize("layout", ["single", pytest.param("proxied", marks=full)])
def test_notifications_equal_those_of_redis(request, tmp_path, cluster):
    report = Report()
    with reference_server(tmp_path) as (reference, _):
        compare((create_cache(cluster), reference), Episode.notifications, SEQUENTIAL, 2, seeds(request, 1), report)
    if report.examples:
        pytest.fail(str(report), pytrace=False)


def test_the_generators_are_deterministic_and_cover_every_command(request, tmp_path, resp):
    """Two Redis servers must agree, and each of Lockgate's commands must succeed on them at least once."""
    report = Report()
    with reference_server(tmp_path / "one") as (one, _), reference_server(tmp_path / "other") as (other, _):
        for kind in (Episode.strings, Episode.collections, Episode.pubsub):
            for protocol in (2, 3):
                own = [f"{seed} in RESP {protocol}" for seed in seeds(request, 2)]
                compare((one, other), kind, PIPELINED, protocol, own, report)
        for kind in (Episode.streams, Episode.values):
            compare((one, other), kind, PIPELINED, 3, seeds(request, 1), report)
    if report.examples:
        pytest.fail(str(report), pytrace=False)
    assert {name.upper() for name in resp.call("COMMAND", "LIST")} - report.answered == NOT_COMPARED
