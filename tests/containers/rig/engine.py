"""A Docker engine with its own network and mount namespaces, directories, socket and cgroup parent.

Its network namespace has no route to the host, whose firewall stays untouched. Clients enter it with nsenter.
"""

import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from timeouts import bound

from rig.tools import ENDS_WITH_PARENT, TIMEOUT_SECONDS, until

# Containers inherit this hard limit, which is far below that of most hosts.
OPEN_FILES = 4096
CGROUPS = Path("/sys/fs/cgroup")
# containerd and Swarm write to these directories regardless of the engine's own.
PREPARE = 'for path in /run /opt /var/lib; do mount -t tmpfs tmpfs $path; done; ip link set lo up; exec "$@"'


class Engine:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        # The working directory of all clients, and a directory on their PATH.
        self.work = directory / "work"
        self.programs = directory / "bin"
        self.log = directory / "dockerd.log"
        # The caller's variables could select another engine or broker, so none is inherited.
        self.environment = {
            "PATH": f"{self.programs}:{os.environ['PATH']}",
            "HOME": str(directory),
            "DOCKER_HOST": f"unix://{directory}/docker.sock",
            "DOCKER_BUILDKIT": "1",
        }
        plugins = directory / ".docker/cli-plugins"
        for path in self.work, self.programs, plugins:
            path.mkdir(parents=True)
        compose = shutil.which("docker-compose")
        assert compose, "docker-compose is missing: put Compose 2 on PATH, or install micromamba"
        (plugins / "docker-compose").symlink_to(compose)
        self.process = self._start()
        self.enter = ("nsenter", f"--net=/proc/{self.process.pid}/ns/net")

    def _start(self) -> subprocess.Popen[bytes]:
        directory = self.directory
        settings = {"deprecated-key-path": str(directory / "key.json"), "dns": ["127.0.0.1"]}
        (directory / "daemon.json").write_text(json.dumps(settings))
        command = [
            *ENDS_WITH_PARENT,
            *("prlimit", f"--nofile={OPEN_FILES}"),
            *("unshare", "--net", "--mount", "sh", "-ec", PREPARE, "sh"),
            "dockerd",
            f"--data-root={directory}/data",
            f"--exec-root={directory}/exec",
            f"--pidfile={directory}/dockerd.pid",
            f"--config-file={directory}/daemon.json",
            f"--host={self.environment['DOCKER_HOST']}",
            f"--cgroup-parent=/{directory.name}",
            "--exec-opt=native.cgroupdriver=cgroupfs",
        ]
        with self.log.open("w") as log:
            return subprocess.Popen(command, env=self.environment, stdout=log, stderr=log, start_new_session=True)

    def is_ready(self) -> bool:
        assert self.process.poll() is None, f"dockerd exited:\n{self.log.read_text()}"
        return "API listen on" in self.log.read_text()

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(TIMEOUT_SECONDS)
        for parent in [CGROUPS / self.directory.name, *CGROUPS.glob(f"*/{self.directory.name}")]:
            for group, _, _ in os.walk(parent, topdown=False):
                os.rmdir(group)

    def attempt(self, *command: object, **options: Any) -> subprocess.CompletedProcess[str]:
        """Runs a command in the engine's network namespace. The options are those of `subprocess.run`."""
        defaults: dict[str, Any] = {"capture_output": True, "text": True, "input": "", "timeout": bound(300)}
        arguments = [*ENDS_WITH_PARENT, *self.enter, *map(str, command)]
        return subprocess.run(arguments, cwd=self.work, env=self.environment, **(defaults | options))

    def run(self, *command: object, **options: Any) -> str:
        """Returns the standard output of a command that must succeed."""
        result = self.attempt(*command, **options)
        assert result.returncode == 0, f"{command} exited with {result.returncode}:\n{result.stdout}{result.stderr}"
        return (result.stdout or "").strip()

    def shell(self, script: str) -> str:
        # Unlike Python's timeout, this one also ends the script's children.
        return self.run("timeout", bound(280), "bash", "-euo", "pipefail", "-c", script)

    def docker(self, *arguments: object, **options: Any) -> str:
        return self.run("docker", *arguments, **options)

    def containers(self) -> list[str]:
        return self.docker("ps", "--all", "--format", "{{.Names}}").split()

    def clear(self) -> None:
        """Removes all containers, volumes and networks."""
        for name in self.containers():
            self.docker("rm", "--force", name)
        self.docker("volume", "prune", "--force")
        self.docker("network", "prune", "--force")

    def logs(self) -> Iterator[tuple[str, str]]:
        """The name and the end of the log of the engine and of each container."""
        yield "dockerd", "\n".join(self.log.read_text().splitlines()[-15:])
        for name in self.containers():
            result = self.attempt("docker", "logs", "--tail=40", name)
            yield name, result.stdout + result.stderr


@contextmanager
def running_engine() -> Iterator[Engine]:
    with ExitStack() as stack:
        # The paths of the engine's sockets must be short.
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="lockgate-docker-", dir="/tmp"))
        engine = Engine(Path(directory))
        stack.callback(engine.stop)
        until(engine.is_ready, "the engine to start")
        yield engine
