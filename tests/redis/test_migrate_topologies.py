"""Migrations, imports and exports with Redis Cluster and Sentinel."""

import contextlib
import subprocess
from dataclasses import replace

import pytest
from migrating import SECRET
from reference.redis import Sentinel

from harness.caches import Cache
from harness.migrations import FINISH, FOLLOW, STREAM, apply, between, contents, key, repeating, statistic, transferred
from harness.reference import redis_server
from harness.sharding import RedisCluster, slot
from support.waiting import PATIENCE, until

KEYS = f"SET a 1 EX 5000; HSET b f v; RPUSH c x; SADD {{a}}2 m; ZADD x}}{{}} 1 m; {STREAM}"


@pytest.fixture
def shards(tmp_path):
    with contextlib.ExitStack() as stack:
        shards = RedisCluster(tmp_path, stack)
        shards.apply(KEYS)
        yield shards


@pytest.fixture
def sharded(shards, single, cache):
    return between(Cache(shards.servers[0].address, password=SECRET), single, cache)


def fails(result, problem):
    assert (result.status, problem in str(result)) == (1, True), result


def test_a_cluster_is_followed_and_finished(shards, sharded, resp):
    rights = "+@read +info +select +ping +subscribe +client|id +client|tracking &__redis__:invalidate +cluster|nodes"
    for node in shards.nodes:
        apply(node, f"ACL SETUSER reader on >{SECRET} ~* {rights}")
    sharded = replace(sharded, url=sharded.url.replace("//", "//reader"))
    assert sharded.run("check").succeeded()["keys"] == 6
    with sharded.start(*FOLLOW):
        for change in ("INCR a", "DEL b; RPUSH c y", "XREADGROUP GROUP g a STREAMS s >", "FLUSHALL"):
            shards.apply(change)
            until(lambda: contents(resp) == shards.contents())
        sharded.run("verify").succeeded()
        with repeating(Cache(shards.servers[1].address, password=SECRET), "MULTI; RPUSH c z; RPOP c; EXEC"):
            fails(sharded.run(*FINISH), "still in use")
        apply(resp, "SELECT 1; SET extra 1")
        assert set(sharded.run(*FINISH).errors) == {key("extra", 1)}
        sharded.run(*FINISH).succeeded()
    assert contents(resp) == shards.contents()
    apply(shards.nodes[0], "SAVE")
    sharded.run(*FINISH).succeeded()
    shards.apply("INCR a; RPUSH c z")
    fails(sharded.run(*FINISH), "at least 2 writes")


def test_a_cluster_is_imported_and_exported(shards, sharded, resp):
    shards.nodes[1].call("RPUSH", "c", *range(3000))
    apply(shards.nodes[0], "ACL SETUSER default -info")
    assert transferred(sharded, "import").report["copied"] == 6
    assert contents(resp) == shards.contents()
    apply(shards.nodes[0], "ACL SETUSER default +info")
    apply(resp, "DEL a; LPOP c; SADD new m; XREADGROUP GROUP g a STREAMS s >")
    transferred(sharded, "export", "--replace", "--delete-extra").succeeded()
    assert contents(resp) == shards.contents()
    apply(resp, "SELECT 1; SET k 1")
    fails(transferred(sharded, "export"), "no database 1")


def test_a_slot_migration_pauses_the_copy(shards, sharded, resp):
    before = shards.contents()
    with sharded.start(*FOLLOW) as copier:
        until(lambda: contents(resp) == before)
        shards.start_move("a", 2, 1)
        shards.move_key("a", 2, 1)
        until(lambda: "is migrating" in copier.log())
        for result in (sharded.run("verify"), sharded.run(*FINISH), transferred(sharded, "import")):
            fails(result, f"slot {slot('a')} is migrating")
        assert contents(resp) == before
        shards.move_key("{a}2", 2, 1)
        shards.end_move("a", 1)
        shards.apply("INCR a")
        sharded.run(*FINISH).succeeded()
    assert contents(resp) == shards.contents()


@pytest.mark.full
@pytest.mark.parametrize("new", [1, 3])
def test_a_stranded_key_is_not_deleted(shards, sharded, resp, new):
    shards.add()
    shards.settle()
    with sharded.start(*FOLLOW) as copier:
        until(lambda: "lag 0" in copier.log())
        shards.start_move("a", 2, new)
        shards.move_key("a", 2, new)
        for node in shards.nodes:
            apply(node, f"CLUSTER SETSLOT {slot('a')} STABLE")
        until(lambda: "but not its slot" in copier.log())
        copier.stop()
    remedy = f"CLUSTER SETSLOT {slot('a')} IMPORTING {shards.ids[2]}"
    fails(sharded.run(*FINISH), remedy)
    assert resp.call("GET", "a") == b"1"
    apply(shards.nodes[new], remedy)
    fix = ["redis-cli", "-a", SECRET, "--cluster", "fix", shards.servers[0].address, "--cluster-yes"]
    subprocess.run(fix, check=True, timeout=PATIENCE)
    shards.settle()
    assert sharded.run(*FINISH).succeeded()["keys"] == 6


@pytest.mark.full
def test_a_lost_primary_deletes_nothing(shards, sharded, resp):
    before = shards.contents()
    with sharded.start(*FOLLOW) as copier:
        until(lambda: contents(resp) == before)
        shards.servers[2].kill()
        fails(sharded.run(*FINISH), f"cannot connect to Redis at {shards.servers[2].address}")
        shards.servers[2].start()
        for result in (copier.wait(), sharded.run(*FINISH)):
            fails(result, "restarted or was replaced")
    assert contents(resp) == before


@pytest.mark.full
def test_a_cluster_failover_stops_the_copy(shards, sharded, resp):
    before, replica = shards.contents(), shards.add()
    shards.settle()
    # It cannot log in, and so is promoted without any key.
    apply(replica, f"CONFIG SET masterauth wrong; CLUSTER REPLICATE {shards.ids[2]}")
    shards.settle()
    sharded = replace(sharded, url=f"redis://:{SECRET}@{shards.servers[3].address}")
    with sharded.start(*FOLLOW) as copier:
        until(lambda: contents(resp) == before)
        apply(replica, "CLUSTER FAILOVER TAKEOVER")
        assert copier.wait().errors
    shards.settle()
    fails(sharded.run(*FINISH), "restarted or was replaced")
    assert contents(resp) == before


@contextlib.contextmanager
def monitoring(directory, source):
    with Sentinel(directory) as server, Cache(server.address).connect() as sentinel:
        configure(sentinel, f"MONITOR jobs {source.host} {source.port} 1", f"SET jobs auth-pass {SECRET}")
        yield f"redis://:{SECRET}@{server.address}", sentinel


def configure(sentinel, *commands):
    assert {sentinel.call("SENTINEL", *command.split()) for command in commands} == {"OK"}


def test_a_sentinel_names_the_primary(migration, source, theirs, resp, tmp_path):
    apply(theirs, KEYS)
    with monitoring(tmp_path / "sentinel", source) as (url, sentinel):
        replace(migration, url=url).run("copy").succeeded()
        configure(sentinel, f"MONITOR isolated {source.host} {source.port} 2")
        sentinel.call("ACL", "SETUSER", "default", f">other@{SECRET}")
        own = f"{url}?sentinel_password=other%40{SECRET}"
        for wrong, problem in [
            (url, "?sentinel_password="),
            (own, "?primary=NAME"),
            (f"{own}&primary=typo", "`jobs`"),
            (f"{own}&primary=isolated", "other Sentinels"),
            (f"{migration.url}?primary=jobs", "not a Sentinel"),
        ]:
            fails(replace(migration, url=wrong).run(*FINISH), problem)
        assert replace(migration, url=own.replace("%40", "@")).run("copy").status == 2
        migration = replace(migration, url=f"{own}&primary=jobs")
        migration.run(*FINISH).succeeded()
        assert transferred(migration, "import", "--replace").report["copied"] == 6
        assert transferred(migration, "export").succeeded()["copied"] == 6
    assert contents(resp) == contents(theirs)


@pytest.mark.full
def test_a_sentinel_failover_stops_the_copy(migration, source, theirs, resp, tmp_path):
    apply(theirs, "SET k 1; CONFIG SET repl-diskless-sync-delay 0")
    settings = {"requirepass": SECRET, "masterauth": SECRET, "replica-announce-ip": source.host}
    with redis_server(tmp_path / "replica", **settings) as (other, _), replace(other, password=SECRET).connect() as new:
        apply(new, f"REPLICAOF {source.host} {source.port}")
        until(lambda: new.call("GET", "k") == b"1")
        # The old primary keeps its role, as it does for some seconds after any failover.
        apply(theirs, "ACL SETUSER default -slaveof -replicaof")
        with monitoring(tmp_path / "sentinel", source) as (url, sentinel):
            migration = replace(migration, url=url)
            with migration.start(*FOLLOW) as copier:
                until(lambda: "lag 0" in copier.log())
                until(lambda: sentinel.call("SENTINEL", "FAILOVER", "jobs") == "OK")
                for result in (copier.wait(), migration.run(*FINISH)):
                    fails(result, "restarted or was replaced")
    assert (statistic(theirs, "role"), resp.call("GET", "k")) == ("role:master", b"1")


@pytest.mark.full
def test_finish_replaces_a_copier_that_cannot_reconnect(migration, cache, source, theirs, resp, tmp_path):
    with (
        monitoring(tmp_path / "sentinel", source) as (url, sentinel),
        replace(migration, url=url).start(*FOLLOW) as copier,
    ):
        until(lambda: "lag 0" in copier.log())
        configure(sentinel, "SET jobs quorum 2")
        until(lambda: "retrying" in copier.log())
        apply(theirs, "SET k 1")
        assert "still reconnecting" in migration.run("verify").errors[f"cache {cache.topic}"]
        migration.run(*FINISH).succeeded()
        assert copier.wait().succeeded()["state"] == "finished"
    assert resp.call("GET", "k") == b"1"
