"""Clients that are configured for Sentinel or Cluster see one primary at the public address."""

import signal
import subprocess
from contextlib import suppress

import pytest
import redis

from harness.caches import create_cache, leader
from harness.clients import node_command, py_options
from harness.resp import code
from support import brokers
from support.brokers import ENVIRONMENT
from support.waiting import PATIENCE, until


@pytest.mark.parametrize("layout", ["single", "proxied"])
@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py_discovers_the_public_address(cluster, protocol):
    cache = create_cache(cluster)
    seed = cache.through(cluster.nodes[1])
    login = {"username": cache.user, "password": cache.password, "protocol": protocol}
    sentinel = redis.Sentinel([(seed.host, seed.port)], sentinel_kwargs=login, **login)
    with sentinel.sentinels[0], sentinel.master_for("mymaster") as primary, sentinel.slave_for("cache") as replica:
        assert sentinel.discover_master("mymaster") == (cache.host, cache.port)
        assert (primary.incr("n"), replica.get("n"), primary.role()[0]) == (1, b"1", b"master")
    with redis.RedisCluster(**py_options(seed), protocol=protocol) as client:
        assert [node.name for node in client.get_nodes()] == list(client.cluster_nodes()) == [cache.address]
        assert len(client.cluster_shards()) == 1
        assert client.pipeline().incr("n").incr("m").execute() == [2, 1]
        assert client.eval("return redis.call('get', KEYS[1])", 1, "n") == b"2"
        client.xadd("s", {"f": 1})
        client.xgroup_create("s", "g", 0)
        client.xreadgroup("g", "c", {"s": ">"})
        assert client.xinfo_groups("s")[0]["pending"] == 1
        assert sorted(client.scan_iter()) == [b"m", b"n", b"s"]
        for key in ("plain", "a{tag}b", "{}{x}", "{open"):
            assert client.cluster_keyslot(key) == client.keyslot(key)


def test_ioredis_connects_in_both_modes(proxied):
    command = node_command("topologies.js", create_cache(proxied))
    assert subprocess.check_output(command, env=ENVIRONMENT, timeout=PATIENCE).split() == [b"1", b"2"]


def test_libraries_that_probe_stay_standalone(cache):
    for handshake, probe in [
        ("CLIENT SETINFO LIB-NAME rueidis", "cluster slots"),
        ("CLIENT SETINFO LIB-NAME SE.Redis", "cluster nodes"),
        ("CONFIG GET slave-read-only", "sentinel masters"),
    ]:
        with cache.connect() as resp:
            resp.call(*handshake.split())
            assert f"{probe.split()[0]} support disabled" in resp.call(*probe.split()).text


def test_discovering_clients_survive_their_broker(tmp_path):
    with brokers.direct(tmp_path) as cluster:
        cache = create_cache(cluster)
        doomed, survivor = (node for node in cluster.nodes.values() if node is not leader(cluster, cache))
        old, new = cache.through(doomed), cache.through(survivor)
        with redis.RedisCluster(**py_options(old)) as client, new.connect() as sentinel:
            assert (len(client.get_nodes()), len(client.cluster_nodes()), client.incr("n")) == (3, 3, 1)
            assert len(sentinel.call("SENTINEL", "SENTINELS", "shop")) == 2
            sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "shop")
            sentinel.call("SUBSCRIBE", "+switch-master")
            doomed.kill()

            def reads():
                with suppress(redis.RedisError, redis.exceptions.RedisClusterException):
                    return client.get("n") == b"1"

            until(reads)
            assert sentinel.read()[2].decode() == f"shop {old.host} {old.port} {new.host} {new.port}"
        with new.connect() as later:
            assert old.address.encode() not in later.call("CLUSTER", "NODES")


def test_an_isolated_broker_disconnects_clients_that_can_fail_over(tmp_path):
    with brokers.direct(tmp_path) as cluster:
        cache = create_cache(cluster)
        with cache.connect() as sentinel, cache.connect() as client:
            sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "shop")
            cluster.nodes[2].kill()
            cluster.nodes[3].kill()
            client.send(b"INCR n\r\n")
            assert client.replies_until_closed() == []


@pytest.mark.parametrize("cause", ["discovery", "balancer", "subscription"])
def test_an_isolated_broker_keeps_a_connection_until_its_pop_has_a_result(tmp_path, cause):
    # Each is a reason for an isolated broker to close a connection.
    setup = {
        "discovery": "SENTINEL GET-MASTER-ADDR-BY-NAME shop",
        "balancer": "GET k",
        "subscription": "SUBSCRIBE news",
    }[cause]
    nodes = brokers.founders(tmp_path, [{}] * 3, {})
    if cause == "balancer":
        # The CLI has to reach the shared address, so it is that of node 1.
        for node in nodes.values():
            node.settings["broker_advertise"] = nodes[1].address
    with brokers.running(nodes, nodes[1].address) as cluster:
        brokers.wait_formed(cluster)
        cache = create_cache(cluster)
        own = next(node for node in nodes.values() if node is not leader(cluster, cache))
        others = [node for node in nodes.values() if node is not own]
        with cache.through(own).connect(3) as worker, cache.through(own).connect(3) as canary:
            assert worker.call("RPUSH", "jobs", "job") == 1
            for client in (worker, canary):
                assert not code(client.call(*setup.split()))
            for node in others:
                node.freeze()
            worker.send(b"LPOP jobs\r\n")
            canary.send(b"INCR n\r\n" * (cause == "discovery"))
            canary.replies_until_closed()
            for node in others:
                node.process.send_signal(signal.SIGCONT)
            assert worker.read() == b"job"
