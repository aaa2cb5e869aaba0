"""What the tests of `lockgate migrate`, `cache import` and `cache export` share."""

import contextlib
import subprocess
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from launcher import BINARY
from migrating import Migration, Running

from support.brokers import ENVIRONMENT
from support.waiting import PATIENCE, until

from .resp import code

FOLLOW = ("copy", "--follow")
FINISH = ("finish", "--quiet-for", "300ms")
STREAM = "XADD s 1 f a; XADD s 2 f b; XADD s 3 f c; XGROUP CREATE s g 0"


def between(source, cluster, cache):
    return Migration(cluster.address, cluster.nodes[1].key, source.url().removesuffix("/0"), ("--cache", cache.topic))


def apply(connection, commands):
    replies = connection.pipeline([*map(str.split, commands.split(";")), ("SELECT", 0)])
    assert not any(map(code, replies)), replies


def key(name, database=0):
    return f"key `{name}` of database {database}"


def as_map(flat):
    return dict(zip(flat[::2], flat[1::2], strict=True))


def stream(connection, name):
    reply = connection.call("XINFO", "STREAM", name, "FULL", "COUNT", 0)
    # A copier may have deleted it since its type was read.
    if code(reply) and "no such key" in str(reply):
        return None
    whole = as_map(reply)
    groups = {
        group[b"name"]: (
            group[b"last-delivered-id"],
            group[b"entries-read"],
            [(entry, consumer, count) for entry, consumer, _, count in group[b"pending"]],
            [consumer[1] for consumer in group[b"consumers"]],
        )
        for group in map(as_map, whole[b"groups"])
    }
    head = [whole[name] for name in (b"last-generated-id", b"entries-added", b"max-deleted-entry-id")]
    return head, whole[b"entries"], groups


def contents(connection):
    """The first three databases, without a copier's temporary keys."""
    readers = {
        "none": lambda _: None,
        "string": lambda name: connection.call("GET", name),
        "hash": lambda name: as_map(connection.call("HGETALL", name)),
        "set": lambda name: set(connection.call("SMEMBERS", name)),
        "zset": lambda name: connection.call("ZRANGE", name, 0, -1, "WITHSCORES"),
        "list": lambda name: connection.call("LRANGE", name, 0, -1),
        "stream": lambda name: stream(connection, name),
    }
    found = {}
    for database in (2, 1, 0):
        if code(connection.call("SELECT", database)):
            continue
        for name in connection.scan():
            if not name.startswith(b"__import__:"):
                found[database, name] = readers[connection.call("TYPE", name)](name), connection.call("TTL", name) > 0
    return found


def converge(theirs, ours, step=""):
    until(lambda: contents(ours) == contents(theirs), lambda: (step, contents(ours), contents(theirs)))


def statistic(connection, name):
    lines = connection.call("INFO", "all").decode().splitlines()
    return next(line.split(",")[0] for line in lines if line.startswith(f"{name}:"))


@contextlib.contextmanager
def repeating(source, commands):
    started, stop = threading.Event(), threading.Event()

    def repeat():
        with source.connect() as connection:
            while not stop.wait(0.005):
                apply(connection, commands)
                started.set()

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(repeat)
        try:
            assert started.wait(PATIENCE)
            yield
        finally:
            stop.set()
        writer.result()


@contextlib.contextmanager
def transfer(migration, verb, *options):
    """Starts `cache import` or `cache export` between the two sides of a migration, and kills it at the end."""
    command = [BINARY, "--server", migration.server, "--api-key", migration.key, "--json", "cache", verb]
    command += [migration.options[1], "--to" if verb == "export" else "--from", migration.url, *options]
    with (
        tempfile.NamedTemporaryFile() as log,
        subprocess.Popen(command, env=ENVIRONMENT, text=True, stdout=subprocess.PIPE, stderr=log) as process,
    ):
        try:
            yield Running(process, Path(log.name))
        finally:
            process.kill()


def transferred(*arguments):
    with transfer(*arguments) as running:
        return running.wait()
