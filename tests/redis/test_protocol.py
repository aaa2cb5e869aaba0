"""Pipelines, large values, unsupported commands, and the bounds on input."""

import contextlib
import random
import socket
import subprocess

import pytest
from launcher import free_address

from harness.caches import Cache, create_cache, create_topic
from harness.resp import Connection, code, encode
from support import brokers
from support.waiting import PATIENCE, unique, until

KIB, MIB = 1 << 10, 1 << 20


def rejected(connection, data):
    """The replies to input after which the broker must close the connection."""
    with contextlib.suppress(ConnectionError):
        connection.send(data)
    return connection.replies_until_closed()


@pytest.mark.parametrize("layout", ["single", "proxied"])
def test_a_long_pipeline_runs_in_order_per_key(cluster):
    with create_cache(cluster, partitions=4).connect() as connection:
        keys, rounds = [f"key-{number}" for number in range(10)], range(1, 1001)
        replies = connection.pipeline((name, key) for _ in rounds for key in keys for name in ("INCR", "GET"))
        assert replies == [reply for count in rounds for _ in keys for reply in (count, b"%d" % count)]


@pytest.mark.parametrize("layout", ["single", "proxied"])
def test_large_values_are_pipelined_in_both_directions(cluster):
    entries = {f"key-{number}": random.Random(number).randbytes(MIB - 16) for number in range(12)}
    with create_cache(cluster, partitions=2).connect() as connection:
        connection.store(entries)
        assert connection.pipeline(("GET", key) for key in entries) == list(entries.values())
        assert connection.call("MGET", *entries) == list(entries.values())


def test_commands_take_thousands_of_keys(resp):
    entries = {b"key-%d" % number: b"%d" % number for number in range(10_000)}
    assert resp.call("MSET", *(part for entry in entries.items() for part in entry)) == "OK"
    assert resp.call("MGET", *entries) == list(entries.values())
    assert resp.pipeline([("EXISTS", *entries), ("DEL", *entries), ("DBSIZE",)]) == [10_000, 10_000, 0]


def test_multi_key_commands_are_atomic_within_a_partition(single):
    cache, keys = create_cache(single), [f"key-{number}" for number in range(20)]
    with cache.connect() as writer, cache.connect() as reader:
        for first in range(0, 200, 10):
            for value in range(first, first + 10):
                writer.send(encode("MSET", *(part for key in keys for part in (key, value))))
            assert all(len(set(values)) == 1 for values in reader.pipeline([("MGET", *keys)] * 10))
        assert [writer.read() for _ in range(200)] == ["OK"] * 200


def test_a_key_or_value_over_the_limit_fails_only_its_command(single):
    key = b"k" * 16 * KIB
    with create_cache(single, max_batch_bytes="1MiB").connect() as resp:
        assert resp.pipeline([("SET", key, "v"), ("SET", "k", bytes(MIB - 1))]) == ["OK", "OK"]
        commands = [("SET", key + b"k", "v"), ("SET", "k", bytes(MIB)), ("STRLEN", "k")]
        long_key, large_value, size = resp.pipeline(commands)
    assert (code(long_key), code(large_value), size) == ("ERR", "ERR", MIB - 1)
    assert "max_batch_bytes" in large_value.text


def test_a_new_cache_takes_16_mib(single):
    value = random.Random(1).randbytes(16 * MIB)
    with create_cache(single).connect() as connection:
        assert connection.pipeline([("SET", "k", value), ("GET", "k"), ("DEL", "k")]) == ["OK", value, 1]


def test_a_reply_over_the_limit_is_an_error(resp):
    resp.store({"large": bytes(MIB - 16)})
    assert code(resp.call("MGET", *["large"] * 70)) == "ERR"
    assert resp.call("MGET", "large", "large") == [bytes(MIB - 16)] * 2
    assert resp.call("STRLEN", "large") == MIB - 16


def test_a_client_that_does_not_read_holds_bounded_memory(tmp_path):
    with brokers.single(tmp_path) as cluster:
        cache, broker, value = create_cache(cluster), cluster.nodes[1], bytes(MIB - 16)
        with cache.connect() as slow, cache.connect() as other:
            slow.store({"large": value})
            before = broker.peak_memory()
            slow.send(encode("GET", "large") * 600)
            assert [other.call("INCR", "counter") for _ in range(100)] == list(range(1, 101))
            assert all(slow.read() == value for _ in range(600))
            assert broker.peak_memory() - before < 300 * MIB


def test_a_client_may_send_a_deep_pipeline_before_it_reads(resp):
    """The replies exceed their 64 MiB while more commands are unsent than the sockets hold."""
    key, value, count = b"k" * 8 * KIB, bytes(32 * KIB), 6000
    resp.store({key: value})
    resp.send(encode("GET", key) * count)
    assert all(resp.read() == value for _ in range(count))


@pytest.mark.full
def test_a_pipeline_beyond_both_buffers_is_closed_instead_of_deadlocked(single, resp):
    with pytest.raises(ConnectionError):
        resp.send(encode("ECHO", bytes(MIB)) * 250)
    until(lambda: "send shorter ones" in single.nodes[1].log())


@pytest.mark.full
def test_a_client_may_stay_silent_for_longer_than_a_handshake_may_take(single):
    with Connection(single.address) as silent, Connection(single.address) as native:
        native.send(b"\0")
        with contextlib.suppress(ConnectionError):
            native.file.read()
        assert silent.call("PING") == "PONG"


def test_a_silent_connection_is_closed_without_a_native_frame(tmp_path):
    with brokers.single(tmp_path, sessions_hello_timeout="200ms") as cluster, Connection(cluster.address) as silent:
        assert silent.file.read() == b""


def test_a_half_closed_connection_gets_all_replies(resp):
    resp.send(encode("INCR", "counter") * 2000 + encode("SET", "counter", "unfinished")[:-5])
    resp.socket.shutdown(socket.SHUT_WR)
    assert resp.replies_until_closed() == list(range(1, 2001))


def test_quit_replies_to_earlier_commands_and_runs_no_later_one(cache, resp):
    assert rejected(resp, encode("SET", "k", "before") + encode("QUIT") + encode("SET", "k", "after")) == ["OK", "OK"]
    with cache.connect() as other:
        assert other.call("GET", "k") == b"before"


def test_commands_may_arrive_byte_by_byte(single):
    key = unique("key")
    with Connection(single.address) as connection:
        connection.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for byte in encode("SET", key, "a\r\nb") + encode("GET", key) + b"PING\r\n":
            connection.send(bytes([byte]))
        assert [connection.read() for _ in range(3)] == ["OK", b"a\r\nb", "PONG"]


def test_inline_commands(single):
    key = unique("key").encode()
    with Connection(single.address) as connection:
        connection.send(b"PING\r\n\r\nset %b \"two words\\x21\"\nGET  %b\r\n*0\r\nECHO 'a b'\r\n" % (key, key))
        assert [connection.read() for _ in range(4)] == ["PONG", "OK", b"two words!", b"a b"]


@pytest.mark.parametrize("name", ["GEOADD", "FCALL", "JSON.GET", "x\r\n+OK"])
def test_an_unsupported_command_is_one_error(resp, name):
    error, pong = resp.pipeline([(name, "a", "b"), ("PING",)])
    assert (error.text.startswith("ERR unknown command '"), pong) == (True, "PONG")
    assert "COMMAND LIST" in error.text


def test_float_increments_are_exact_decimals(resp):
    assert resp.pipeline([("INCRBYFLOAT", "k", "0.1"), ("INCRBYFLOAT", "k", "1000.2")]) == [b"0.1", b"1000.3"]
    assert code(resp.call("INCRBYFLOAT", "k", "1e22")) == "ERR"
    assert resp.call("GET", "k") == b"1000.3"


def test_the_errors_that_differ_from_those_of_redis(resp):
    assert resp.call("GETEX", "missing", "EX", 0).text == "ERR invalid expire time in 'getex' command"
    assert resp.call("INCRBYFLOAT", "k", "inf").text == "ERR value is not a valid float"


def test_the_first_write_creates_a_missing_cache(tmp_path):
    with brokers.single(tmp_path, resp_topic="sessions") as cluster, Connection(cluster.address) as connection:
        reads = [("GET", "k"), ("HGETALL", "k"), ("HMGET", "k", "f"), ("ZRANK", "k", "m"), ("DBSIZE",), ("SCAN", 0)]
        for _ in range(2):
            assert connection.pipeline(reads) == [None, [], [None], None, 0, [b"0", []]]
            assert "sessions" not in cluster.topics()
            assert connection.call("SET", "k", "v") == "OK"
            assert cluster.cli("cache", "get", "sessions", "k").strip() == "v"
            cluster.cli("topic", "delete", "sessions")
        assert connection.call("GET", "k") is None
        cluster.topic(name="sessions")
        assert "is not a cache" in connection.call("SET", "k", "v").text
        cluster.cli("topic", "delete", "sessions")
        create_topic(cluster, "sessions", partitions=3)
        assert connection.pipeline([("GET", "k"), ("INCR", "k")]) == [None, 1]


MALFORMED = {
    "count-not-a-number": b"*x\r\n",
    "too-many-arguments": b"*262145\r\n",
    "count-overflows": b"*99999999999999999999999\r\n",
    "endless-count": b"*" + b"1" * 70 * KIB,
    "not-a-bulk-string": b"*1\r\n:1\r\n",
    "nested-array": b"*1\r\n" * 1000,
    "negative-length": b"*1\r\n$-1\r\n",
    "argument-too-large": b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n" % (48 * MIB + 1),
    "command-too-large": b"*3\r\n$3\r\nDEL\r\n$%d\r\n%b\r\n$%d\r\n" % (MIB, bytes(MIB), 47 * MIB),
    "wrong-length": b"*2\r\n$4\r\nECHO\r\n$1\r\nabc\r\n",
    "inline-too-long": b"ECHO " + b"x" * 70 * KIB,
    "unbalanced-quotes": b'ECHO "open\r\n',
}


@pytest.mark.parametrize("name", MALFORMED)
def test_malformed_input_closes_only_its_own_connection(single, name):
    key = unique("key")
    with single.cache.connect() as bystander, single.cache.connect() as connection:
        assert bystander.call("SET", key, 1) == "OK"
        # What precedes it is answered, and what follows it does not run.
        before, error = rejected(connection, encode("INCR", key) + MALFORMED[name] + encode("DEL", key))
        assert (before, error.text.startswith("ERR Protocol error")) == (2, True)
        assert bystander.call("GET", key) == b"2"


def test_damaged_commands_do_not_harm_the_broker(single, cache, resp):
    choices = random.Random(1)
    valid = encode("SET", "k", "v", "PX", 100) + encode("MGET", "k", "l") + encode("SCAN", 0, "MATCH", "[a-")
    for _ in range(150):
        data = bytearray(valid)
        for _ in range(choices.randint(1, 4)):
            at = choices.randrange(len(data))
            data[at : at + choices.randint(0, 2)] = choices.choice([b"", b"\r\n", b"-", b"9" * 9, b"*", b"$", b"\xff"])
        with cache.connect() as connection:
            connection.send(data)
            connection.socket.shutdown(socket.SHUT_WR)
            connection.replies_until_closed()
    assert resp.call("INCR", "counter") == 1
    assert "panicked" not in single.nodes[1].log()


def test_a_pathological_pattern_does_not_stall_a_scan(resp):
    resp.store({"a" * 200: "v"})
    assert resp.scan("MATCH", "a*" * 50 + "b") == []


@pytest.mark.parametrize("method", ["POST", "PUT", "GET", "SET", "PING", "ECHO"])
def test_the_body_of_an_http_request_is_never_run(single, method):
    key = unique("key")
    body = b"\r\nSET %b inline\r\n" % key.encode() + encode("SET", key, "array")
    curl = ["curl", "--silent", "--noproxy", "*", "--http0.9", "--request", method, "--data-binary", "@-"]
    subprocess.run([*curl, f"http://{single.address}/{key}"], input=body, capture_output=True, timeout=PATIENCE)
    with single.cache.connect() as connection:
        assert connection.call("MGET", key, f"/{key}") == [None, None]


@pytest.mark.parametrize("line", [b"POST / HTTP/1.1", b"GET / HTTP/1.1", b"Host: localhost", b"host:localhost"])
def test_a_line_of_http_closes_an_established_connection(single, line):
    key = unique("key")
    with single.cache.connect() as connection, single.cache.connect() as other:
        assert connection.call("PING") == "PONG"
        assert all(map(code, rejected(connection, line + b"\r\n\r\n" + encode("SET", key, "v"))))
        assert other.call("GET", key) is None


def test_a_listener_serves_only_its_protocols(tmp_path):
    only, without = free_address(), free_address()
    settings = {"listener_one_bind": only, "listener_one_protocols": "resp"}
    settings |= {"listener_two_bind": without, "listener_two_protocols": "native,kafka"}
    with brokers.single(tmp_path, **settings) as cluster:
        create_topic(brokers.Cluster(cluster.nodes, without), "cache")
        with Connection(without) as connection:
            connection.send(encode("SET", "k", "v") + encode("PING"))
            with contextlib.suppress(ConnectionError):
                assert b"+OK" not in connection.file.read()
        with Cache(only).connect() as connection:
            assert connection.call("GET", "k") is None
        with pytest.raises(AssertionError, match="error"):
            brokers.Cluster(cluster.nodes, only).topics()


@pytest.mark.full
def test_stalled_clients_are_closed_and_idle_ones_are_not(cache):
    def is_closed(connection):
        state = connection.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0]
        return state != 1  # TCP_ESTABLISHED

    with cache.connect() as idle, cache.connect() as unfinished, cache.connect() as not_reading:
        idle.store({"large": bytes(MIB - 16)})
        not_reading.send(encode("GET", "large") * 100)
        unfinished.send(encode("SET", "k", "v")[:-3])
        until(lambda: is_closed(unfinished), patience=60 + PATIENCE)

        def is_reset():
            # The broker's FIN waits behind the unread replies, but it answers further input with a reset.
            with contextlib.suppress(ConnectionError):
                not_reading.send(b"\r\n")
            return is_closed(not_reading)

        until(is_reset)
        assert idle.call("GET", "k") is None
