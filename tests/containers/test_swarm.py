"""The manual's Swarm stack on three engines, whose network namespaces are connected by a bridge."""

import re

import pytest

from rig.client import Client
from rig.container import Container
from rig.engine import running_engine
from rig.images import IMAGE
from rig.tools import manual, until

ADDRESSES = ["192.0.2.1", "192.0.2.2", "192.0.2.3"]
UPDATED_IMAGE = "lockgate:updated"


@pytest.fixture(scope="module")
def workers(engine):
    """Creates the swarm, with `engine` as its manager."""
    engine.shell(f"""
        ip link add machines up type bridge
        ip address add {ADDRESSES[0]}/24 dev machines
        iptables --append FORWARD --in-interface machines --out-interface machines --jump ACCEPT
        docker swarm init --advertise-addr {ADDRESSES[0]}
        docker build --file deploy/Dockerfile --tag {IMAGE} .
        docker build --file deploy/Dockerfile --tag {UPDATED_IMAGE} --label updated=true .
        docker save --output images.tar {IMAGE} {UPDATED_IMAGE}
    """)
    token = engine.docker("swarm", "join-token", "--quiet", "worker")
    with running_engine() as second, running_engine() as third:
        for number, worker in (2, second), (3, third):
            link = f"machine-{number}"
            engine.shell(f"ip link add {link} up master machines type veth peer uplink netns {worker.process.pid}")
            worker.shell(f"""
                ip address add {ADDRESSES[number - 1]}/24 dev uplink
                ip link set uplink up
                docker load --input {engine.work}/images.tar
                docker swarm join --token {token} {ADDRESSES[0]}:2377
            """)
        yield [second, third]
        engine.attempt("docker", "stack", "rm", "lockgate")
        until(lambda: not engine.containers(), "the stack's removal")
    engine.docker("swarm", "leave", "--force")


@pytest.fixture(scope="module")
def client(engine, workers):
    engine.environment["LOCKGATE_PUBLIC_HOST"] = ADDRESSES[0]
    select_image(engine, IMAGE)
    # The engines have the same host name, so their ids replace the manual's names.
    ids = " ".join(one.docker("info", "--format", "{{.Swarm.NodeID}}") for one in [engine, *workers])
    engine.shell(f"ids=({ids})\n" + manual("Deploying the stack").replace("machine-$n", "${ids[n - 1]}"))
    return Client(engine, f"{ADDRESSES[0]}:7400")


def select_image(engine, tag):
    # Swarm tries to pull an image unless it is named by its id.
    engine.environment["LOCKGATE_IMAGE"] = engine.docker("image", "inspect", "--format", "{{.Id}}", tag)


def task(engine):
    """The running broker of a machine, if there is exactly one."""
    names = engine.docker("ps", "--quiet", "--filter", "name=lockgate_broker").split()
    return Container(engine, names[0]) if len(names) == 1 else None


def wait_for_replacement(old):
    probe = ["curl", "--fail", "http://127.0.0.1:7480/v1/system/ready"]

    # New tasks exit for as long as the old one has the data directory locked.
    def is_replaced():
        new = task(old.engine)
        return new not in (None, old) and old.engine.attempt("docker", "exec", new.name, *probe).returncode == 0

    until(is_replaced, "a new task to be ready")


def test_only_the_public_brokers_client_port_is_published(engine, workers, client):
    def is_open(address, port):
        return workers[0].attempt("bash", "-c", f": </dev/tcp/{address}/{port}").returncode == 0

    client.wait_until_healthy()
    assert [task(one).inspect("Config.Hostname") for one in [engine, *workers]] == ["broker-1", "broker-2", "broker-3"]
    published = [(address, port) for address in ADDRESSES for port in (7400, 7401, 7480) if is_open(address, port)]
    assert published == [(ADDRESSES[0], 7400)]


def test_a_crashed_task_is_replaced_on_its_machine(workers, client):
    with client.load() as load:
        assert 2 in client.leaders(load.topic)
        crashed = task(workers[0])
        crashed.crash()
        wait_for_replacement(crashed)


def test_a_rolling_update_replaces_one_broker_at_a_time(engine, workers, client):
    machines = [engine, *workers]
    ready = re.search(r"^ready\(\).*?^}\n", manual("Deploying the stack"), re.DOTALL | re.MULTILINE)[0]
    select_image(engine, UPDATED_IMAGE)
    with client.load():
        old = [task(machine) for machine in machines]
        engine.shell(ready + manual("Updating the stack"))
    new = [task(machine) for machine in machines]
    assert [one.inspect("Image") for one in new] == [engine.environment["LOCKGATE_IMAGE"]] * 3
    assert [one.inspect("State.ExitCode") for one in old] == [0] * 3
    for started, stopped_next in (new[2], old[1]), (new[1], old[0]):
        assert started.inspect("State.StartedAt") < stopped_next.inspect("State.FinishedAt")


def test_a_machine_is_cut_off_and_returns(engine, workers, client):
    def has_lost_a_machine():
        return "Down" in engine.docker("node", "ls", "--format", "{{.Status}}")

    with client.load() as load:
        assert 3 in client.leaders(load.topic)
        isolated = task(workers[1])
        engine.run("ip", "link", "set", "machine-3", "nomaster")
        until(has_lost_a_machine, "Swarm to notice the cut")
        load.advance()
        engine.run("ip", "link", "set", "machine-3", "master", "machines")
        wait_for_replacement(isolated)
