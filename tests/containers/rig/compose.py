"""The project of deploy/compose.yaml."""

import json

from rig.client import Client
from rig.container import Container
from rig.engine import Engine


class Project:
    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self.client = Client(engine)
        self.brokers = {node: Container(engine, f"lockgate-broker-{node}-1") for node in (1, 2, 3)}
        engine.environment["COMPOSE_FILE"] = "deploy/compose.yaml"

    def compose(self, *arguments: str) -> str:
        return self.engine.docker("compose", *arguments)

    def override(self, **attributes: object) -> None:
        """Adds a Compose file that gives every broker these attributes."""
        services = {f"broker-{node}": attributes for node in self.brokers}
        (self.engine.work / "override.json").write_text(json.dumps({"services": services}))
        self.engine.environment["COMPOSE_FILE"] = "deploy/compose.yaml:override.json"

    def create(self) -> None:
        self.compose("up", "--build", "--wait")
        key = self.brokers[1].execute("cat", "/var/lib/lockgate/data/admin-key")
        (self.engine.work / "admin-key").write_text(key)
