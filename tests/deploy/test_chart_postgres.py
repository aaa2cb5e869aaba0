"""Real brokers, started from the chart with the PostgreSQL backend."""

import pytest

from support.container import make_directory
from support.database import Database
from support.layouts import DISKLESS, METADATA, QUICK_SHUTDOWN
from support.release import LOAD_BALANCER, Release
from support.tools import until

COMBINED = {"service": LOAD_BALANCER, "metrics": {"public": True}, **QUICK_SHUTDOWN}


@pytest.fixture
def database(network):
    return Database(network)


def active_controllers(release):
    return sum("\nlockgate_metadata_database_active 1\n" in pod.get("/metrics")[1] for pod in release.pods.values())


def test_controllers_without_volumes_survive_restarts_and_a_database_outage(network, database):
    values = {**DISKLESS, **QUICK_SHUTDOWN}
    release = Release(network, values, database.secrets)
    client = release.outside_client()
    assert client.wait_for_nodes(5).keys() == {1, 2, 101, 1001, 1002}
    client.create_topic("orders")
    client.publish_and_consume("orders")

    controllers = ["lockgate-controller-2", "lockgate-controller-1"]
    release.replace(controllers[0])
    release.apply({**values, "cluster": {"founders": 2, "bootstrap": False}})
    release.replace(controllers[1])
    client.create_topic("after-restarts")

    database.stop()
    for name in controllers:
        until(lambda name=name: release.pods[name].probe("readinessProbe") == 503)
        assert release.pods[name].probe("livenessProbe") == 200
    client.publish_and_consume("orders")

    # Only the database is left to tell the new pods about the cluster.
    for name in controllers:
        release.pods[name].stop()
    database.start()
    for name in controllers:
        release.create(name)
    release.wait_until_ready()
    client.wait_for_nodes(5)
    client.create_topic("after-the-outage")
    for topic in client.published:
        client.publish_and_consume(topic)


@pytest.mark.full
def test_combined_roles_stay_in_the_service_without_the_database(network, database):
    release = Release(network, {**COMBINED, "metadata": METADATA}, database.secrets)
    client = release.outside_client()
    client.wait_for_nodes(3)
    client.create_topic("orders")
    until(lambda: active_controllers(release) == 1)

    database.stop()
    for pod in release.pods.values():
        until(lambda pod=pod: "\nlockgate_metadata_database_unavailable 1\n" in pod.get("/metrics")[1])
        assert pod.probe("readinessProbe") == 200
    client.publish_and_consume("orders")


@pytest.mark.full
def test_a_release_migrates_from_raft(network, database, tmp_path):
    release = Release(network, COMBINED, database.secrets)
    client = release.outside_client(mounts={"/work": (make_directory(tmp_path / "work", (0, 0), 0o777), True)})
    client.wait_for_nodes(3)
    client.create_topic("orders")
    client.publish_and_consume("orders")

    release.apply({**COMBINED, "metadata": METADATA})
    for name in sorted(release.pods, reverse=True):
        release.replace(name)
    client.run("cluster", "export", "/work/catalog.json")
    client.run("cluster", "import", "/work/catalog.json", "--yes")
    release.wait_until_ready()
    until(lambda: active_controllers(release) == 1)
    client.create_topic("migrated")
    client.publish_and_consume("orders")
