"""`verify` and `finish` notice every loss, and report none that is not one."""

import json
import os
import shutil
import signal
from dataclasses import replace
from random import Random

import pytest
from reference.redis import Valkey

from harness.caches import alter, create_cache
from harness.migrations import (
    FINISH,
    FOLLOW,
    STREAM,
    apply,
    between,
    contents,
    converge,
    key,
    repeating,
    transfer,
    transferred,
)
from harness.resp import Connection
from support.waiting import PATIENCE, until

# K is a key of the command's type, and N a small number. Redis may reject a command.
CHANGES = {
    "string": "SET K N,APPEND K N,SETBIT K N 1",
    "hash": "HSET K N N,HSET K N N,HDEL K N",
    "set": "SADD K N N,SREM K N,SMOVE K K N",
    "zset": "ZADD K N N,ZINCRBY K 0.5 N,ZPOPMIN K",
    "list": "RPUSH K N N,LPOP K,LSET K 0 N,LMOVE K K LEFT RIGHT",
    "stream": "XADD K N-* f N,XADD K N-* f N,XDEL K N,XTRIM K MAXLEN 2,XGROUP CREATE K g 0 MKSTREAM,XACK K g N,"
    "XREADGROUP GROUP g N COUNT 2 STREAMS K >,XGROUP SETID K g N ENTRIESREAD 0,XGROUP DELCONSUMER K g N,"
    "XSETID K 9-99 ENTRIESADDED 10N,XSETID K 9-99 MAXDELETEDID N",
}
ANY_TYPE = ["DEL K", "EXPIRE K 5000 NX", "PERSIST K", "RENAME K K", "SET K N"]
FIRST_SEED = int(os.environ.get("LOCKGATE_FUZZ_SEED", 1))


def change(random, connection, count):
    for _ in range(count):
        kind = random.choice([*CHANGES, "stream", "stream"])
        form = random.choice(CHANGES[kind].split(",") if random.random() < 0.9 else ANY_TYPE)
        words = [f"{{{kind}}}{random.randrange(3)}" if word == "K" else word for word in form.split()]
        words = [word.replace("N", str(random.randint(1, 9))) if word.strip("10-*") == "N" else word for word in words]
        connection.pipeline([("SELECT", random.randrange(2)), words, ("SELECT", 0)])


def differing(theirs, ours):
    one, other = contents(theirs), contents(ours)
    return {key(at[1].decode(), at[0]) for at in one | other if one.get(at) != other.get(at)}


def assert_reported(result, expected):
    """`contents` lacks the exact times, which can differ too."""
    assert expected <= set(result.errors)
    assert all("TTL" in text or "pending" in text for name, text in result.errors.items() if name not in expected)


@pytest.mark.parametrize("run", [0, *(pytest.param(run, marks=pytest.mark.full) for run in range(1, 4))])
def test_generated_changes_are_reported_and_copied(migration, theirs, resp, run):
    print("seed", FIRST_SEED + run)
    random = Random(FIRST_SEED + run)
    change(random, theirs, 300)
    for side in (theirs, resp) * 3:
        migration.run("copy").succeeded()
        assert contents(resp) == contents(theirs)
        change(random, side, 30)
        assert_reported(migration.run("verify"), differing(theirs, resp))
    if run % 2 == 0:
        with migration.start(*FOLLOW) as copier:
            until(lambda: "lag 0" in copier.log())
            change(random, theirs, 100)
            migration.run("verify").succeeded()
            change(random, resp, 30)
            assert differing(theirs, resp) <= set(migration.run(*FINISH).errors)
            change(random, theirs, 30)
            migration.run(*FINISH).succeeded()
    migration.run(*FINISH).succeeded()
    assert contents(resp) == contents(theirs)
    change(random, resp, 100)
    transferred(migration, "export", "--replace", "--delete-extra").succeeded()
    assert contents(resp) == contents(theirs)


def test_idle_times_are_compared_and_followed(migration, theirs, resp):
    def is_idle():
        return bool(resp.call("XPENDING", "s", "g", "IDLE", 900_000, "-", "+", 1))

    apply(theirs, f"{STREAM}; XREADGROUP GROUP g a STREAMS s >")
    migration.run("copy").succeeded()
    apply(theirs, "XCLAIM s g a 0 1 IDLE 900000 JUSTID")
    assert set(migration.run("verify").errors) == {key("s")}
    with migration.start(*FOLLOW):
        until(is_idle)
        # A worker's heartbeat, which keeps others from claiming its job.
        apply(theirs, "XCLAIM s g a 0 1 JUSTID")
        migration.run(*FINISH).succeeded()
    assert not is_idle()


def test_a_consumer_does_not_excuse_a_different_entry(migration, source, theirs, resp):
    # The entry is beyond the first page of a comparison, which finds the difference of the groups.
    for side, last in ((theirs, "original"), (resp, "altered")):
        apply(side, "; ".join(f"XADD s {number} f v" for number in range(1, 1500)) + f"; XADD s 1500 f {last}")
        apply(side, "XGROUP CREATE s g 0; XGROUP CREATE busy g 0 MKSTREAM")
    apply(theirs, "XREADGROUP GROUP g a COUNT 1 STREAMS s >")
    with repeating(source, "XREADGROUP GROUP g a STREAMS busy >"):
        assert set(migration.run("verify").errors) == {key("s")}


def test_a_full_server_is_retried(migration, theirs, resp):
    apply(theirs, "SET k 1; CONFIG SET maxclients 1")
    for result in (migration.run("copy"), transferred(migration, "import")):
        assert (result.status, "maxclients" in result.stderr, "password" in result.stderr) == (1, True, False)
    with migration.start(*FOLLOW) as copier:
        until(lambda: "maxclients" in copier.log())
        apply(theirs, "CONFIG SET maxclients 100")
        converge(theirs, resp)


def test_verify_waits_for_a_copier_that_reconnects(migration, theirs):
    with migration.start(*FOLLOW) as copier:
        until(lambda: "lag 0" in copier.log())
        for number in range(8):
            apply(theirs, f"CLIENT KILL TYPE pubsub; CLIENT KILL TYPE normal; SET {number} 1")
            migration.run("verify").succeeded()


@pytest.fixture
def valkey(tmp_path):
    if not shutil.which(Valkey.program):
        pytest.skip("install micromamba, or put valkey-server on PATH")
    with Valkey(tmp_path / "valkey") as server:
        yield server


@pytest.mark.full
def test_valkey_is_recognized(migration, resp, valkey):
    migration = replace(migration, url=valkey.url)
    assert "it is Valkey " in migration.run("check").warnings["Redis"]
    change(Random(FIRST_SEED), resp, 300)
    transferred(migration, "export").succeeded()
    migration.run("verify").succeeded()


@pytest.mark.full
def test_a_pattern_excuses_only_the_field_ttls_of_other_keys(migration, valkey):
    migration, pattern = replace(migration, url=valkey.url), ("--match", "bull:*")
    with Connection(valkey.address) as theirs:
        apply(theirs, "SET bull:text 1; HSET other f v; HEXPIRE other 5000 FIELDS 1 f")
        # It takes several pages to scan.
        apply(theirs, "HSET bull:hash " + " ".join(f"{number} v" for number in range(1000)))
        copied = migration.run("copy", *pattern)
        assert (copied.succeeded()["keys"], "database 0" in copied.warnings) == (2, True)
        apply(theirs, "HEXPIRE bull:hash 5000 FIELDS 1 700")
        for command in (["check"], ["verify"], FINISH):
            assert "database 0" in migration.run(*command, *pattern).errors


def test_a_forbidden_command_is_not_a_forbidden_key(migration, source, theirs):
    apply(theirs, "SET k 1; ACL SETUSER valkey on >pw ~* +@all -get; ACL SETUSER ann on >pw ~a &* +@all")
    with transfer(replace(migration, url=f"redis://valkey:pw@{source.address}"), "import") as running:
        assert running.process.wait(PATIENCE) == 1
    assert set(replace(migration, url=f"redis://ann:pw@{source.address}").run("copy").errors) == {key("k")}


def test_a_copy_that_would_expire_early_is_reported(migration, theirs):
    apply(theirs, "SET k 1 EX 100")
    migration.run("copy").succeeded()
    apply(theirs, "EXPIRE k 115")
    assert "TTL" in migration.run("verify").errors[key("k")]


def test_an_expired_copy_returns_if_its_ttl_was_extended(migration, theirs, resp):
    with migration.start(*FOLLOW) as copier:
        until(lambda: "lag 0" in copier.log())
        apply(theirs, "RPUSH k a; EXPIRE k 3")
        until(lambda: resp.call("TTL", "k") > 0)
        copier.process.send_signal(signal.SIGSTOP)
        apply(theirs, "EXPIRE k 5000")
        until(lambda: not resp.call("EXISTS", "k"))
        copier.process.send_signal(signal.SIGCONT)
        until(lambda: resp.call("EXISTS", "k"))
        migration.run(*FINISH).succeeded()
    assert resp.call("TTL", "k") > 4000


def test_the_default_ttl_does_not_apply_to_copies(single, source, theirs):
    cache = create_cache(single, ttl_ms="1s")
    apply(theirs, f"SET k 1; HSET h f v; SADD m a; ZADD z 1 a; RPUSH l a; {STREAM}; SET long 1 EX 5000")
    between(source, single, cache).run("copy").succeeded()
    with cache.connect() as ours:
        apply(ours, "SET canary 1")
        until(lambda: not ours.call("EXISTS", "canary"))
        assert contents(ours) == contents(theirs)


def test_finish_notices_an_earlier_eviction(single, source, theirs):
    cache = create_cache(single)
    migration = between(source, single, cache)
    theirs.store(dict.fromkeys(range(30), "x" * 100_000))
    with migration.start(*FOLLOW) as copier, cache.connect() as ours:
        until(lambda: "lag 0" in copier.log())
        copier.process.send_signal(signal.SIGSTOP)
        alter(single, cache, eviction="evict_lru", max_bytes="1MiB")
        until(lambda: ours.call("DBSIZE") < 30)
        alter(single, cache, eviction="reject", max_bytes="64MiB")
        copier.process.send_signal(signal.SIGCONT)
        until(lambda: migration.run(*FINISH).status == 0)
        assert ours.call("DBSIZE") == 30


def test_the_state_of_version_0_5_0_is_read(single, cache, migration, theirs):
    apply(theirs, "SET k 1")
    migration.run("copy").succeeded()
    migration.run(*FINISH).succeeded()
    state = json.loads(single.cli("cache", "get", f"{cache.topic}.migration", "state"))
    assert set(state) == {"topic_id", "run_id", "selection", "writer", "epoch", "copier", "finished"}
    released = ("keys", "bytes", "lag", "synced_at", "source_writes", "is_finished", "findings")
    state["finished"] = {name: state["finished"][name] for name in released}
    single.cli("cache", "put", f"{cache.topic}.migration", "state", json.dumps(state))
    apply(theirs, "SET late 1")
    assert "at least 1 write" in migration.run(*FINISH).errors["Redis"]
