"""The manual's rolling upgrade of the Compose cluster, from the previous release."""

import os

import pytest

from rig import images
from rig.compose import Project
from rig.tools import manual, until

CURRENT = os.environ["LOCKGATE_BINARY"]
RELEASED = os.environ.get("LOCKGATE_RELEASED_BINARY")


@pytest.mark.skipif(not RELEASED, reason="needs LOCKGATE_RELEASED_BINARY")
def test_a_rolling_upgrade_keeps_the_data(engine):
    project = Project(engine)
    client = project.client
    old, new = (engine.run(binary, "--version").split()[1] for binary in (RELEASED, CURRENT))
    assert old != new
    try:
        images.use_binary(engine, RELEASED)
        project.create()
    finally:
        images.use_binary(engine, CURRENT)

    with client.load():
        assert client.nodes("version") == [old] * 3
        engine.shell(manual("Upgrading with Compose"))
        until(lambda: client.nodes("version") == [new] * 3, "all nodes to report the new version")
