"""Faults in the Compose cluster, which is started with the manual's commands."""

import pytest

from rig.compose import Project
from rig.engine import OPEN_FILES
from rig.images import DEBIAN
from rig.tools import manual, until

NETWORK = "lockgate_cluster"


@pytest.fixture(scope="module")
def project(engine):
    project = Project(engine)
    engine.shell(manual("Compose"))
    return project


def private_leader(project, load):
    return max(project.client.leaders(load.topic) & {2, 3})


def occupy_free_address(engine):
    engine.docker("run", "--detach", "--init", "--network", NETWORK, DEBIAN, "sleep", 1800)


def test_starts_with_the_engines_low_limit_on_open_files(engine, project):
    assert engine.run("lockgate", "consume", "orders", "-f", "%v") == "hello"
    for broker in project.brokers.values():
        assert broker.execute("grep", "open files", "/proc/1/limits").split()[3:5] == [str(OPEN_FILES)] * 2


@pytest.mark.parametrize("nodes", [[1], [1, 2, 3]], ids=["public", "all"])
def test_crashed_brokers_restart_automatically(project, nodes):
    brokers = [project.brokers[node] for node in nodes]
    restarts = [broker.inspect("RestartCount") + 1 for broker in brokers]
    with project.client.load():
        for broker in brokers:
            broker.crash()
        until(lambda: [broker.inspect("RestartCount") for broker in brokers] == restarts, "the restarts")


def test_a_killed_leader_returns_with_another_address(engine, project):
    with project.client.load() as load:
        node = private_leader(project, load)
        broker = project.brokers[node]
        address = broker.address()
        engine.docker("kill", broker.name)
        occupy_free_address(engine)
        load.advance()
        engine.docker("start", broker.name)
        assert broker.address() != address
        broker.wait_until_healthy()

        # Without the other private broker, every commit needs the one that returned.
        (other,) = {2, 3} - {node}
        engine.docker("kill", project.brokers[other].name)
        load.advance()
        engine.docker("start", project.brokers[other].name)


def test_the_private_brokers_swap_addresses(engine, project):
    low, high = sorted([project.brokers[2], project.brokers[3]], key=lambda broker: broker.address())
    addresses = low.address(), high.address()
    with project.client.load():
        engine.docker("kill", low.name, high.name)
        # The engine assigns the lowest free address.
        engine.docker("start", high.name)
        engine.docker("start", low.name)
        assert (high.address(), low.address()) == addresses


def test_a_disconnected_leader_is_replaced_and_rejoins(engine, project):
    with project.client.load() as load:
        node = private_leader(project, load)
        broker = project.brokers[node]
        started = broker.inspect("State.StartedAt")
        broker.wait_until_healthy()
        engine.docker("network", "disconnect", NETWORK, broker.name)
        load.advance()
        until(lambda: node not in project.client.leaders(load.topic), "new leaders")
        until(lambda: broker.inspect("State.Health.Status") == "unhealthy", "the health check to fail")
        engine.docker("network", "connect", "--alias", f"broker-{node}", NETWORK, broker.name)
        broker.wait_until_healthy()
    assert broker.inspect("State.StartedAt") == started


def test_down_and_up_keep_the_data(engine, project):
    with project.client.load():
        project.compose("down")
        assert not {broker.name for broker in project.brokers.values()} & set(engine.containers())
        project.compose("up", "--wait")
