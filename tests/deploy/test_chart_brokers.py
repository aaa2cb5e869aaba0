"""Real brokers, started with the chart's arguments, environment, mounts and security context."""

from signal import SIGKILL

import pytest

from support.certificates import tls_secret
from support.container import make_directory
from support.layouts import LAYOUTS, QUICK_SHUTDOWN, SEPARATE, TLS
from support.release import LOAD_BALANCER, PUBLIC_HOST, SERVICE_DOMAIN, Release
from support.tools import until


def test_the_default_values_serve_clients_inside_kubernetes(network):
    zones = {"lockgate-broker-1": "a", "lockgate-broker-2": "b"}
    release = Release(network, {}, zones=zones)
    client = release.inside_client()
    nodes = client.wait_for_nodes(3)
    assert {id: node["roles"] for id, node in nodes.items()} == {id: ["controller", "broker"] for id in (1, 2, 3)}
    assert [node["zone"] for node in nodes.values()] == ["a", "b", None]
    client.create_topic("orders")
    client.publish_and_consume("orders")

    pod = release.pods["lockgate-broker-1"]
    assert pod.get("/metrics")[0] == 401
    assert pod.get("/v1/whoami")[0] == 401
    assert "Read-only file system" in pod.execute("touch", "/file").stderr


def test_combined_roles_survive_a_rolling_update_behind_a_load_balancer(network):
    values = {"service": LOAD_BALANCER, **QUICK_SHUTDOWN}
    release = Release(network, values)
    client = release.outside_client()
    client.wait_for_nodes(3)
    client.create_topic("orders")
    client.publish_and_consume("orders")

    release.apply({**values, "cluster": {"bootstrap": False}})
    for name in sorted(release.pods, reverse=True):
        release.replace(name)
        client.publish_and_consume("orders")
    assert {node["start"] for node in client.wait_for_nodes(3).values()} == {2}


def test_separate_roles_serve_private_brokers_through_the_public_address_with_tls(network, tmp_path):
    pod_names = f"*.lockgate-nodes.{SERVICE_DOMAIN}"
    secrets = {
        "client-tls": tls_secret(tmp_path / "client", PUBLIC_HOST),
        "peer-tls": tls_secret(tmp_path / "peer", pod_names),
        "admin-tls": tls_secret(tmp_path / "admin", f"lockgate-admin.{SERVICE_DOMAIN}"),
        "metrics": {"token": "0123456789abcdef" * 4},
    }
    values = {
        "tls": TLS,
        "metrics": {"tokenSecretName": "metrics"},
        "internalListener": {"enabled": True, "tls": False},
    }
    release = Release(network, {**SEPARATE, **values}, secrets)
    mounts = {"/tls": (make_directory(tmp_path / "tls", (0, 0), 0o755, secrets["client-tls"]), False)}
    options = ["--tls-ca", "/tls/ca.crt", "--tls-cert", "/tls/tls.crt", "--tls-key", "/tls/tls.key"]
    client = release.outside_client(options=options, mounts=mounts)

    # Founders are listed with both roles until they have registered their own.
    roles = {id: ["controller"] for id in (1, 2, 3)} | {id: ["broker"] for id in (101, 1001, 1002)}
    until(lambda: {id: node["roles"] for id, node in client.wait_for_nodes(6).items()} == roles)
    client.create_topic("orders")
    client.publish_and_consume("orders")
    assert {1001, 1002} & set(client.leaders("orders"))

    private = release.pods["lockgate-private-1001"]
    assert "unreachable" in client.host.execute("bash", "-c", f": </dev/tcp/{private.address}/7400").stderr
    assert release.outside_client(options=options[:2], mounts=mounts).attempt("whoami").returncode == 1
    assert private.get("/metrics")[0] == 401
    metrics = private.get("/metrics", secrets["metrics"]["token"])[1]
    assert "\nlockgate_public_brokers 1\n" in metrics
    assert "\nlockgate_peer_certificate_expires_at_seconds " in metrics

    # Clients of the internal listener need no gateway.
    internal = release.inside_client("lockgate-internal")
    internal.create_topic("direct", partitions=12, replicas=1)
    partition = next(index for index, leader in enumerate(internal.leaders("direct")) if leader != 101)
    release.pods["lockgate-broker-101"].stop(SIGKILL)
    internal.run("produce", "direct", "--partition", partition, input="hello\n")
    assert internal.run("consume", "direct", "--partition", partition) == "hello\n"


@pytest.mark.full
def test_one_broker_grows_to_four_and_shrinks_to_three(network):
    values = {**LAYOUTS["single"], "service": LOAD_BALANCER, **QUICK_SHUTDOWN}
    release = Release(network, values)
    client = release.outside_client()
    client.create_topic("orders", replicas=1)
    client.publish_and_consume("orders")

    release.apply({**values, "brokers": {"replicas": 2}, "privateBrokers": {"replicas": 2}})
    release.wait_until_ready()
    assert client.wait_for_nodes(4).keys() == {1, 2, 1001, 1002}
    client.run("topic", "alter", "orders", "--replicas", 3)
    until(lambda: client.json("cluster", "status")["settled"])
    client.publish_and_consume("orders")

    client.run("node", "remove", 1002, "--wait")
    release.apply({**values, "brokers": {"replicas": 2}, "privateBrokers": {"replicas": 1}})
    assert client.wait_for_nodes(3).keys() == {1, 2, 1001}
    client.publish_and_consume("orders")


@pytest.mark.full
def test_a_founder_with_a_new_volume_is_rebuilt(network):
    values = {"service": LOAD_BALANCER, **QUICK_SHUTDOWN}
    release = Release(network, values)
    client = release.outside_client()
    client.wait_for_nodes(3)
    client.create_topic("orders")
    client.publish_and_consume("orders")

    release.pods["lockgate-broker-1"].stop()
    (network.directory / "data-lockgate-broker-1").rename(network.directory / "lost")
    release.create("lockgate-broker-1")
    until(lambda: client.attempt("node", "replace", 1).returncode == 0)
    release.wait_until_ready()
    until(lambda: client.json("cluster", "status")["health"] == "healthy")
    client.publish_and_consume("orders")
