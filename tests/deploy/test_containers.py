"""The Dockerfile and the Compose file."""

import json
import os
import re
import tomllib
from signal import SIGKILL

import pytest

from support import image
from support.client import Client
from support.container import Container, make_directory
from support.tools import DEPLOY, ROOT, run, until


def compose(**variables):
    """Returns the Compose file as Compose validates and resolves it."""
    environment = {"PATH": os.environ["PATH"], **variables}
    command = ["docker-compose", "--file", DEPLOY / "compose.yaml", "config", "--format", "json"]
    return json.loads(run(*command, env=environment))


def wait_until_healthy(container):
    until(lambda: container.check() or container.execute(*image.HEALTHCHECK).returncode == 0)


def test_the_build_stage_has_the_required_toolchain_and_the_runtime_the_same_c_library():
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["rust-version"]
    build, runtime = (argument.split()[0] for name, argument in image.INSTRUCTIONS if name == "FROM")
    release = re.fullmatch(r"debian:(\w+)-slim", runtime)[1]
    assert build == f"rust:{version}-{release}"


def test_the_build_context_has_the_workspace_and_no_build_output():
    first, *exceptions = [
        line for line in (DEPLOY / "Dockerfile.dockerignore").read_text().splitlines() if line[0] != "#"
    ]
    assert first == "*"
    included = [ROOT / line.removeprefix("!") for line in exceptions]
    workspace = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]
    paths = [one["path"] for one in workspace["dependencies"].values() if isinstance(one, dict) and "path" in one]
    for needed in ["Cargo.toml", "Cargo.lock", "LICENSE", *workspace["members"], *paths]:
        assert any((ROOT / needed).is_relative_to(path) for path in included), needed
    assert all(path.exists() and not (ROOT / "target").is_relative_to(path) for path in included)


def test_the_default_command_runs_a_standalone_broker_that_requires_a_key(network, tmp_path):
    assert image.VOLUME in image.OWNED
    mounts = {image.VOLUME: (make_directory(tmp_path / "data", image.USER, 0o755), True)}
    environment = {**image.ENVIRONMENT, "LOCKGATE_SHUTDOWN_PRE_DRAIN": "0"}
    broker = Container(network, "broker", mounts=mounts, environment=environment)
    wait_until_healthy(broker.start(*image.ENTRYPOINT, *image.COMMAND))
    network.balance(network.gateway("outside"), 9400, lambda: [(broker.address, 7400)])
    server = f"{network.gateway('outside')}:9400"

    client = Client(network, server, broker.output("cat", "/var/lib/lockgate/data/admin-key"))
    client.create_topic("orders", replicas=1)
    client.publish_and_consume("orders")
    assert Client(network, server, "").attempt("topic", "list").returncode == 1
    assert broker.stop() == 0


def test_compose_publishes_only_the_public_brokers_client_port_on_loopback():
    project = compose()
    services = project["services"]
    ports = [
        (name, p["host_ip"], p["published"], p["target"]) for name in services for p in services[name].get("ports", [])
    ]
    assert ports == [("broker-1", "127.0.0.1", "7400", 7400)]
    assert services["broker-1"]["environment"]["LOCKGATE_BROKER_ADVERTISE"] == "127.0.0.1:7400"
    routable = {name for name, one in project["networks"].items() if not one.get("internal")}
    assert [name for name, one in services.items() if routable & one.get("networks", {}).keys()] == ["broker-1"]
    assert {one.get("network_mode") for one in services.values()} == {None, "none"}
    assert all(one["read_only"] and one["cap_drop"] == ["ALL"] for one in services.values())


class Project:
    """Runs the services as `docker compose up` does."""

    def __init__(self, network, services):
        self.network, self.services = network, services
        self.containers = {}
        for name, service in services.items():
            for port in service.get("ports", []):
                self.publish(name, port)

    def publish(self, name, port):
        target = port["target"]
        self.network.balance(port["host_ip"], int(port["published"]), lambda: [(self.containers[name].address, target)])

    def create(self, name):
        service, mounts = self.services[name], {}
        for volume in service["volumes"]:
            path = self.network.directory / volume["source"]
            if not path.exists():
                make_directory(path, image.USER if volume["target"] in image.OWNED else (0, 0), 0o755)
            mounts[volume["target"]] = (path, not volume.get("read_only"))
        environment = {**image.ENVIRONMENT, **service.get("environment", {})}
        container = Container(self.network, name, mounts=mounts, environment=environment)
        self.network.register(name, container.address)
        return container, service.get("entrypoint") or [*image.ENTRYPOINT, *(service.get("command") or image.COMMAND)]

    def up(self):
        jobs = {name for service in self.services.values() for name in service.get("depends_on", {})}
        for name in jobs:
            container, command = self.create(name)
            container.output(*command)
        for name in self.services.keys() - jobs:
            container, command = self.create(name)
            self.containers[name] = container.start(*command)
        for container in self.containers.values():
            wait_until_healthy(container)


@pytest.fixture
def project(network):
    address = network.gateway("outside")
    network.register("lockgate.example", address)
    resolved = compose(
        LOCKGATE_PUBLIC_BIND=address, LOCKGATE_PUBLIC_HOST="lockgate.example", LOCKGATE_PUBLIC_PORT="9400"
    )
    return Project(network, resolved["services"])


def test_compose_serves_all_partitions_on_the_published_port_and_keeps_them_across_a_restart(network, project):
    project.up()
    key = project.containers["broker-1"].output("cat", "/var/lib/lockgate/data/admin-key")
    client = Client(network, "lockgate.example:9400", key)
    client.wait_for_nodes(3)
    client.create_topic("orders")
    client.publish_and_consume("orders")
    assert {2, 3} & set(client.leaders("orders"))

    for container in project.containers.values():
        container.stop(SIGKILL)
    project.up()
    client.publish_and_consume("orders")
