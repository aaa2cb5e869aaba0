"""Clients that are configured for Sentinel or Cluster see one primary at the public address."""

import signal
import subprocess
from contextlib import suppress

import pytest
import redis

from harness.caches import Cache, create_cache, leader, wait_served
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


def primary(cluster, cache):
    """The broker that every broker names in both modes, with all others as its replicas."""
    named = set()

    def discovers(node):
        with cache.through(node).connect() as resp:
            return not code(resp.call("SENTINEL", "MYID"))

    for node in cluster.nodes.values():
        until(lambda node=node: discovers(node))
        with cache.through(node).connect(3) as resp:
            host, port = resp.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "shop")
            [[_, _, first, *_]] = resp.call("CLUSTER", "SLOTS")
            assert first[:2] == [host, int(port)]
            address = f"{host.decode()}:{int(port)}"
            named.add(address)
            replicas = resp.call("SENTINEL", "REPLICAS", "shop")
            assert {one[b"master-port"] for one in replicas} == {port}
            others = {one.address for one in cluster.nodes.values()} - {address}
            assert {one[b"name"].decode() for one in replicas} == others
            [own] = [line for line in resp.call("CLUSTER", "NODES").splitlines() if b"myself" in line]
            assert node.address.encode() in own
            assert (b"master" in own) == (resp.call("ROLE")[0] == b"master") == (node.address == address)
    [broker] = [node for node in cluster.nodes.values() if {node.address} == named]
    return broker


def test_all_brokers_name_the_leader_of_a_new_cache(tmp_path):
    with brokers.direct(tmp_path) as cluster:
        for cache in [create_cache(cluster) for _ in cluster.nodes]:
            until(lambda cache=cache: primary(cluster, cache) is leader(cluster, cache))


def test_the_primary_stays_when_its_replica_moves(tmp_path):
    with brokers.direct(tmp_path) as cluster:
        cluster.cli("topic", "create", "cache", "--kind", "cache", "--replicas", 1)
        cache = wait_served(cluster, Cache(cluster.nodes[1].address))
        before = primary(cluster, cache)
        [source] = [node for node, broker in cluster.nodes.items() if broker is before]
        for target in set(cluster.nodes) - {source}:
            cluster.cli("cluster", "move", "cache", 0, "--from", source, "--to", target)
            until(lambda target=target: cluster.partitions("cache")[0]["replicas"] == [target])
            source = target
            cluster.sync()
            assert primary(cluster, cache) is before


def has_checkpointed(broker, cache):
    # A newer checkpoint can replace the one being read.
    with suppress(FileNotFoundError):
        states = (broker.directory / "data/metadata").glob("state.*[0-9]")
        return any(cache.topic.encode() in state.read_bytes() for state in states)
    return False


def test_discovering_clients_survive_their_broker(tmp_path):
    with brokers.direct(tmp_path) as cluster:
        cache = create_cache(cluster)
        doomed = primary(cluster, cache)
        new, other = (cache.through(node) for node in cluster.nodes.values() if node is not doomed)
        old = cache.through(doomed)
        with redis.RedisCluster(**py_options(old)) as client, other.connect() as sentinel:
            assert (len(client.get_nodes()), len(client.cluster_nodes()), client.incr("n")) == (3, 3, 1)
            assert len(sentinel.call("SENTINEL", "SENTINELS", "shop")) == 2
            sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "shop")
            sentinel.call("SUBSCRIBE", "+switch-master")
            # Without a checkpoint of the catalog, the restart below would wait for the frozen brokers.
            until(lambda: has_checkpointed(doomed, cache))
            doomed.kill()

            def reads():
                with suppress(redis.RedisError, redis.exceptions.RedisClusterException):
                    return client.get("n") == b"1"

            until(reads)
            assert sentinel.read()[2].decode() == f"shop {old.host} {old.port} {new.host} {new.port}"
        with new.connect() as later:
            assert old.address.encode() not in later.call("CLUSTER", "NODES")
        others = [node for node in cluster.nodes.values() if node is not doomed]
        for node in others:
            node.freeze()
        doomed.start()
        # It must not name itself from the catalog that it had before.
        with suppress(ConnectionError), old.connect() as restarted:
            assert code(restarted.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "shop"))
        for node in others:
            node.process.send_signal(signal.SIGCONT)
        wait_served(cluster, cache)
        cluster.sync()
        assert primary(cluster, cache) is not doomed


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


def test_an_unready_broker_closes_a_connection_after_refusing_discovery(tmp_path):
    with brokers.direct(tmp_path) as cluster:
        cache = create_cache(cluster)
        with cache.connect() as sentinel:
            cluster.nodes[2].kill()
            cluster.nodes[3].kill()
            until(lambda: code(sentinel.call("SENTINEL", "MASTERS")))
            assert sentinel.replies_until_closed() == []
