"""A standalone broker, built and started with the manual's commands."""

import shutil

import pytest

from rig.client import Client
from rig.container import Container
from rig.images import IMAGE
from rig.tools import ROOT, manual


@pytest.fixture(scope="module")
def broker(engine):
    engine.shell(manual("One container"))
    container = Container(engine, "lockgate")
    container.wait_until_healthy()
    return container


def test_runs_unprivileged_and_requires_a_key_that_it_does_not_log(engine, broker):
    assert broker.execute("id", "-u") == "10001"
    assert Client(engine).query("topic", "list") == []
    assert engine.attempt("env", "-u", "LOCKGATE_API_KEY_FILE", "lockgate", "topic", "list").returncode == 1
    log = engine.shell("docker logs lockgate 2>&1")
    assert "is ready" in log
    assert (engine.work / "admin-key").read_text().strip() not in log


@pytest.mark.parametrize(("command", "exit_code"), [("stop", "0"), ("kill", "137")])
def test_a_new_container_continues_from_the_volume(engine, broker, command, exit_code):
    with Client(engine).load(replicas=1):
        engine.docker(command, broker.name)
        assert engine.docker("wait", broker.name) == exit_code
        engine.docker("rm", broker.name)
        engine.shell(manual("One container"))


def test_the_release_script_builds_an_image_around_a_binary(engine):
    shutil.copytree(ROOT / "scripts", engine.work / "scripts")
    assert engine.shell(f"LOCKGATE_BINARY={engine.programs}/lockgate scripts/release-image.sh") == IMAGE
    checksum = engine.docker("run", "--rm", "--entrypoint", "sha256sum", IMAGE, "/usr/local/bin/lockgate")
    assert checksum.split()[0] == engine.run("sha256sum", engine.programs / "lockgate").split()[0]
    assert engine.docker("run", "--rm", "--entrypoint", "id", IMAGE, "-u") == "10001"
