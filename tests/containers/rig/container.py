"""A broker's container."""

import json
import os
import signal
from dataclasses import dataclass
from typing import Any

from rig.engine import Engine
from rig.tools import until


@dataclass
class Container:
    engine: Engine
    name: str

    def inspect(self, path: str) -> Any:
        return json.loads(self.engine.docker("container", "inspect", "--format", f"{{{{json .{path}}}}}", self.name))

    def address(self) -> str:
        return str(self.inspect("NetworkSettings.Networks.lockgate_cluster.IPAddress"))

    def execute(self, *command: object) -> str:
        return self.engine.docker("exec", self.name, *command)

    def wait_until_healthy(self) -> None:
        until(lambda: self.inspect("State.Health.Status") == "healthy", f"{self.name} to be healthy")

    def crash(self) -> None:
        """Kills the process. Unlike `docker kill`, this leaves the restart policy in effect."""
        pid = self.inspect("State.Pid")
        assert pid > 0, f"{self.name} is not running"
        os.kill(pid, signal.SIGKILL)

    def metrics(self) -> dict[str, float]:
        """Needs `admin.public_metrics`."""
        lines = self.execute("curl", "--fail", "--silent", "http://127.0.0.1:7480/metrics").splitlines()
        samples = (line.rsplit(" ", 1) for line in lines if not line.startswith("#"))
        return {name: float(value) for name, value in samples}

    def throttled_periods(self) -> int:
        words = self.execute("sh", "-c", "cat /sys/fs/cgroup/cpu.stat || cat /sys/fs/cgroup/cpu/cpu.stat").split()
        return int(words[words.index("nr_throttled") + 1])
