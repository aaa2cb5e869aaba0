"""`lockgate cache export`, the way back to Redis."""

import signal
from dataclasses import replace

import pytest
from migrating import SECRET

from harness.migrations import FINISH, STREAM, apply, contents, key, repeating, transfer, transferred

OVERWRITE = ("--replace", "--delete-extra")
LONG = 200_000


def export(migration, *options):
    return transferred(migration, "export", *options)


def test_every_type_is_exported(migration, source, theirs, resp):
    twice = [number for number in range(2500) for _ in range(2)]
    resp.store({f"key-{number}": number for number in range(1500)})
    commands = [("SET", b"\xff\r\n", b"", "EX", 5000), ("HSET", "", *twice), ("SADD", "set", *twice)]
    commands += [("ZADD", "zset", "-inf", "low", 0.1, "tenth", 1e300, "high", *twice), ("RPUSH", "list", *twice)]
    resp.pipeline([*commands, ("SET", "large", "x" * 5_000_000)])
    apply(resp, f"EXPIRE list 5000; PFADD counter a b; SELECT 2; SADD set other; {STREAM}")
    apply(theirs, f"ACL SETUSER writer on >{SECRET} ~* +@read +@write +info +select")
    assert export(replace(migration, url=f"redis://writer:{SECRET}@{source.address}")).succeeded()["copied"] == 1509
    assert contents(theirs) == contents(resp)
    assert migration.run("verify").succeeded()["findings"] == []
    assert (4000 < theirs.call("TTL", "list") <= 5000, theirs.call("PFCOUNT", "counter")) == (True, 2)


@pytest.mark.parametrize("removal", ["XTRIM s MAXLEN 700", "XDEL s 1 2 600 1300", "XTRIM s MAXLEN 0"])
def test_a_stream_keeps_pending_entries_that_were_deleted(migration, theirs, resp, removal):
    resp.pipeline(("XADD", "s", number, "f", number) for number in range(1, 1301))
    apply(resp, "XGROUP CREATE s g 0; XGROUP CREATE s h 300; XGROUP CREATE s export $; XGROUP CREATE new g 0 MKSTREAM")
    apply(resp, "XREADGROUP GROUP g a COUNT 900 STREAMS s >; XREADGROUP GROUP h a STREAMS s >; XACK s g 1 700")
    apply(resp, f"XCLAIM s g b 0 3 IDLE 900000 RETRYCOUNT 7; XGROUP CREATECONSUMER s g idle; {removal}")
    export(migration).succeeded()
    assert contents(theirs) == contents(resp)
    assert [one[0] for one in theirs.call("XPENDING", "s", "g", "IDLE", 900_000, "-", "+", 9)] == [b"3-0"]


def test_a_rollback_changes_redis_only_as_allowed(migration, cache, theirs, resp):
    apply(theirs, "RPUSH app:jobs 1 2; MSET app:1 a app:2 b other 1")
    before, match = contents(theirs), ("--match", "app:*")
    migration.run("copy", *match).succeeded()
    assert "not finished" in export(migration, *match, *OVERWRITE).errors[f"cache {cache.topic}"]
    migration.run(*FINISH, *match).succeeded()
    apply(resp, "LPOP app:jobs; DEL app:1; RPUSH app:jobs 3; SET app:3 c")
    assert set(export(migration, *match).errors) == {key("app:jobs"), key("app:1")}
    assert "--delete-extra" in export(migration, *match, "--replace").errors[key("app:1")]
    assert "--replace" in export(migration, *match, "--delete-extra").errors[key("app:jobs")]
    assert "would be lost" in export(migration, *OVERWRITE).errors[f"cache {cache.topic}"]
    assert export(replace(migration, options=("--cache", "typo")), *OVERWRITE).status == 1
    assert contents(theirs) == before
    assert export(migration, *match, *OVERWRITE).succeeded()["deleted"] == 1
    assert contents(theirs) == contents(resp) | {(0, b"other"): (b"1", False)}
    migration.run("verify", *match).succeeded()


@pytest.mark.parametrize("event", ["killed", "evicted", "changed"])
def test_a_disturbed_export_leaves_no_partial_key(migration, theirs, resp, event):
    resp.store(dict.fromkeys(range(20), 1))
    resp.pipeline([("RPUSH", "list", *["x" * 50] * 1000)] * (LONG // 1000))
    with transfer(migration, "export") as running:
        while not (staging := theirs.call("KEYS", "__export__:*")):
            assert running.process.poll() is None, running.log()
        running.process.send_signal(signal.SIGSTOP)
        if event == "evicted":
            assert theirs.call("DEL", *staging) == 1
        if event == "changed":
            apply(resp, "LSET list 0 y")
        if event != "killed":
            running.process.send_signal(signal.SIGCONT)
            assert "missing from Redis" in running.wait().errors[key("list")]
    assert theirs.call("EXISTS", "list") == 0
    export(migration).succeeded()
    assert (theirs.call("LLEN", "list"), theirs.call("DBSIZE")) == (LONG, 21)


def test_writes_fail_an_export_but_expiry_does_not(migration, cache, resp):
    resp.store(dict.fromkeys(range(5000), 1))
    with repeating(cache, "MULTI; RPUSH jobs a; LPOP jobs; EXEC"):
        assert "has changed" in export(migration).errors[f"cache {cache.topic}"]
    resp.pipeline(("SET", f"short-{number}", 1, "PX", 2 * number) for number in range(1, 2000))
    export(migration).succeeded()


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-random"])
def test_a_full_redis_fails_the_export(migration, theirs, resp, policy):
    resp.store(dict.fromkeys(range(800), "x" * 10_000))
    apply(theirs, f"CONFIG SET maxmemory 5mb maxmemory-policy {policy}")
    result = export(migration)
    assert (result.status, "maxmemory" in str(result)) == (1, True)
    apply(theirs, "CONFIG SET maxmemory 0")
    assert export(migration).succeeded()["copied"] == theirs.call("DBSIZE") == 800
