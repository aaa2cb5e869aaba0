"""The command line and a Kafka producer, which use only the published port."""

import json
import os
import subprocess
import sys
import uuid
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from rig.engine import Engine
from rig.tools import ROOT, TIMEOUT_SECONDS, until

PARTITIONS = 6


class Client:
    def __init__(self, engine: Engine, server: str = "127.0.0.1:7400") -> None:
        self.engine = engine
        engine.environment |= {"LOCKGATE_SERVER": server, "LOCKGATE_API_KEY_FILE": str(engine.work / "admin-key")}

    def query(self, *arguments: object) -> Any:
        return json.loads(self.engine.run("lockgate", *arguments, "--json"))

    def nodes(self, field: str) -> list[Any]:
        return [node[field] for node in self.query("node", "list")]

    def leaders(self, topic: str) -> set[int]:
        return {partition["leader"] for partition in self.query("topic", "describe", topic)["partitions"]}

    def is_healthy(self) -> bool:
        result = self.engine.attempt("lockgate", "cluster", "status", "--json")
        return result.returncode == 0 and json.loads(result.stdout)["health"] == "healthy"

    def wait_until_healthy(self) -> None:
        until(self.is_healthy, "a healthy cluster")

    @contextmanager
    def load(self, replicas: int = 3, value_bytes: int = 100) -> Iterator[Load]:
        """Produces to a new topic during the block, and then checks that it holds exactly the confirmed records."""
        engine = self.engine
        topic = f"load-{uuid.uuid4().hex[:8]}"
        self.wait_until_healthy()
        self.query("topic", "create", topic, "--partitions", PARTITIONS, "--replicas", replicas)
        load = Load(engine, topic, value_bytes)
        try:
            load.advance()
            yield load
            load.advance()
            load.process.communicate(timeout=TIMEOUT_SECONDS)
            assert load.process.returncode == 0
        finally:
            load.process.kill()
            load.process.wait()
        self.wait_until_healthy()
        confirmed = Counter(load.confirmed())
        stored = Counter(engine.run("lockgate", "consume", topic, "-f", r"%p %o %k\n").splitlines())
        assert not confirmed - stored, f"lost records: {list(confirmed - stored)[:10]}"
        assert not stored - confirmed, f"duplicated records: {list(stored - confirmed)[:10]}"
        print(f"read back all {confirmed.total()} confirmed records")


class Load:
    def __init__(self, engine: Engine, topic: str, value_bytes: int) -> None:
        self.topic = topic
        self.output: Path = engine.directory / topic
        program = str(ROOT / "tests/containers/producer.py")
        command = [*engine.enter, sys.executable, program, topic, str(PARTITIONS), str(value_bytes)]
        with self.output.open("w") as output:
            environment = os.environ | engine.environment
            self.process = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=output)

    def confirmed(self) -> list[str]:
        return self.output.read_text().split("\n")[:-1]

    def advance(self, records: int = 10) -> None:
        """Waits until every partition has confirmed this many further records."""
        start = len(self.confirmed())

        def has_advanced() -> bool:
            assert self.process.poll() is None, "the producer exited"
            counts = Counter(int(line.split()[0]) for line in self.confirmed()[start:])
            return all(counts[partition] >= records for partition in range(PARTITIONS))

        until(has_advanced, "confirmations from every partition")
