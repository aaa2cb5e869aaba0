"""Lockgate and Redis reply alike to the same random commands, transactions and scripts."""

import os
import random
import time

import pytest

from harness.caches import create_cache
from harness.commands import INVALID_TIMES, KEYS, LENGTH, MAX, PATTERNS, SCRIPTS, Generator
from harness.reference import redis_server
from harness.resp import Error, encode, to_bytes

full = pytest.mark.full
# Units per second of the replies that depend on when a command ran.
TIMES = {b"TTL": 1, b"PTTL": 1000, b"EXPIRETIME": 1, b"PEXPIRETIME": 1000}


def exchange(connection, commands):
    """Each reply with its type markers, which tell the nulls and aggregates of RESP 2 from those of RESP 3."""
    connection.send(b"".join(encode(*command) for command in commands))
    return [(connection.read(), bytes(connection.types)) for _ in commands]


def is_known_difference(command, ours, theirs):
    """The errors that docs/clients/redis.md lists as different from Redis's."""
    if not isinstance(ours, Error):
        return False
    match command[0].upper():
        case b"INCRBYFLOAT" if command[-1] in (b"inf", b"-inf"):
            return isinstance(theirs, Error) and ours.text == "ERR value is not a valid float"
        case b"GETEX" if command[-1] in map(to_bytes, [*INVALID_TIMES, MAX]):
            # Redis checks the time only if the key exists.
            return theirs is None and ours.text.startswith(("ERR invalid expire time", "ERR value is not an integer"))
    return False


class Episode:
    def __init__(self, ours, theirs, seed):
        self.ours, self.theirs, self.seed = ours, theirs, seed
        self.random, self.history, self.start = random.Random(seed), [], time.monotonic()
        self.generator = Generator(self.random, int(time.time()))

    def agree(self, name, ours, theirs):
        (our_value, our_types), (their_value, their_types) = ours, theirs
        if our_types != their_types:
            return False
        if name == b"HELLO" and not isinstance(their_value, Error):
            # The names of the fields. Their values describe the server.
            step = 2 if isinstance(their_value, list) else 1
            return list(our_value)[::step] == list(their_value)[::step]
        if name in TIMES and isinstance(their_value, int) and their_value > 0:
            scale = TIMES[name]
            is_absolute = any(abs(their_value * 1000 // scale - one) <= 1000 for one in self.generator.deadlines)
            if not is_absolute:
                return abs(our_value - their_value) <= (time.monotonic() - self.start + 2) * scale
        return our_value == their_value

    def compare(self, commands):
        replies = exchange(self.ours, commands), exchange(self.theirs, commands)
        for command, ours, theirs in zip(commands, *replies, strict=True):
            self.history.append((command, theirs[0]))
            if not self.agree(command[0].upper(), ours, theirs) and not is_known_difference(
                command, ours[0], theirs[0]
            ):
                keys = set(command[1:]) & set(KEYS)
                related = [
                    f"  {one!s:.200} -> {reply!r:.100}"
                    for one, reply in self.history
                    if not keys or keys & set(one[1:])
                ]
                lines = [f"seed {self.seed}: {command!s:.300}", f"Lockgate: {ours!s:.300}", f"Redis: {theirs!s:.300}"]
                pytest.fail("\n".join([*lines, "Redis's last replies for these keys:", *related[-8:]]), pytrace=False)

    def run(self, depths):
        self.compare([[b"SCRIPT", b"LOAD", script] for script in SCRIPTS])
        while len(self.history) < LENGTH:
            self.compare([command for _ in range(self.random.choice(depths)) for command in self.generator.step()])
        for database in (b"1", b"0"):
            self.compare([[b"SELECT", database]])
            self.compare_contents()
            self.compare([[b"FLUSHDB"], [b"DBSIZE"]])

    def compare_contents(self):
        # Reading every key also removes the expired ones, which DBSIZE may count until then.
        self.compare([[name, key] for key in KEYS for name in (b"GET", b"PEXPIRETIME")])
        self.compare([[b"DBSIZE"]])
        for pattern in PATTERNS:
            options = ["MATCH", pattern, "COUNT", self.random.choice([1, 10, 1000])]
            options += self.random.choice([[], [], ["TYPE", "string"], ["TYPE", "hash"]])
            assert set(self.ours.scan(*options)) == set(self.theirs.scan(*options)), (self.seed, options)
            assert sorted(self.ours.call("KEYS", pattern)) == sorted(self.theirs.call("KEYS", pattern)), self.seed


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("depths", [[1], [2, 5, 30, 100]], ids=["sequential", "pipelined"])
@pytest.mark.parametrize(
    ("layout", "partitions"),
    [("single", 1), ("single", 5), pytest.param("direct", 5, marks=full), pytest.param("proxied", 5, marks=full)],
)
def test_replies_equal_those_of_redis(request, tmp_path, cluster, partitions, depths, protocol):
    is_full = request.config.getoption("--full")
    seed = os.environ.get("LOCKGATE_FUZZ_SEED") or (random.randrange(10**9) if is_full else 1)
    episodes = (2 if depths == [1] else 5) * (10 if is_full else 1)
    cache = create_cache(cluster, partitions, multi_partition="split")
    with redis_server(tmp_path) as (reference, _):
        for episode in range(episodes):
            # An episode starts in this protocol version, and its HELLO commands switch between the two.
            with cache.connect(protocol) as ours, reference.connect(protocol) as theirs:
                Episode(ours, theirs, f"{seed} ({request.node.callspec.id}, episode {episode})").run(depths)
