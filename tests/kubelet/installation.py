"""A Helm release, operated with the commands of docs/operations/kubernetes.md."""

import json
import os
import subprocess
from pathlib import Path

from support.chart import CHART, NAMESPACE
from support.tools import attempt, run

from node import TIMEOUT, eventually, kubectl

BINARY = os.environ["LOCKGATE_BINARY"]
RELEASED_BINARY = os.environ["LOCKGATE_RELEASED_BINARY"]
# All pods must fit on one small node.
SMALL = {"shards": 1, "resources": {"requests": {"cpu": "200m", "memory": "512Mi"}}}
VALUES = {
    "image": {"repository": "localhost/lockgate", "tag": "released", "pullPolicy": "Never"},
    "antiAffinity": "preferred",
    **dict.fromkeys(["brokers", "privateBrokers", "controllers"], SMALL),
}


def lockgate(*arguments):
    return run(BINARY, *arguments)


def is_ready(pod):
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


class Installation:
    def __init__(self, node, name):
        self.node = node
        self.name = name
        self.settings = []

    def install(self, founder, *settings):
        """Also points the clients' environment at the release's Service."""
        source = "--from-file=secret=/dev/stdin"
        kubectl("create", "secret", "generic", f"{self.name}-cluster", source, input=lockgate("cluster", "secret"))
        self.apply(*settings)
        key = self.node.directory / "admin-key"
        key.touch(0o600)
        key.write_text(kubectl("exec", founder, "--", "cat", "/var/lib/lockgate/data/admin-key"))
        os.environ.update(LOCKGATE_SERVER=f"{self.name}:7400", LOCKGATE_API_KEY_FILE=str(key))
        self.wait_until_healthy()

    def attempt(self, *settings):
        """Installs or upgrades with these `--set` values on top of the earlier ones."""
        command = ["helm", "upgrade", "--install", self.name, CHART, f"--namespace={NAMESPACE}", "--values=-"]
        command += ["--wait", f"--timeout={TIMEOUT}s", *(f"--set={item}" for item in [*self.settings, *settings])]
        return subprocess.run(command, input=json.dumps(VALUES), capture_output=True, text=True, timeout=2 * TIMEOUT)

    def apply(self, *settings):
        result = self.attempt(*settings)
        assert result.returncode == 0, f"{result.stderr}\n{self.diagnostics()}"
        self.settings += settings

    def uninstall(self):
        run("helm", "uninstall", self.name, f"--namespace={NAMESPACE}")
        eventually(lambda: not self.pods())

    def pods(self):
        return self.node.api.list("api/v1", "pods", self.name)

    def container(self, pod):
        return self.pods()[pod]["status"]["containerStatuses"][0]

    def recreate(self, pod):
        kubectl("delete", "pod", pod)
        kubectl("wait", "--for=create", f"pod/{pod}")
        eventually(lambda: is_ready(self.pods()[pod]))

    def wait_until_available(self):
        """Waits until every pod has been ready for minReadySeconds."""

        def is_available():
            pools = self.node.api.list("apis/apps/v1", "statefulsets", self.name).values()
            return all(pool["status"]["availableReplicas"] == pool["spec"]["replicas"] for pool in pools)

        eventually(is_available)

    def wait_until_healthy(self):
        def is_healthy():
            result = attempt(BINARY, "cluster", "status", "--json")
            status = json.loads(result.stdout or "{}")
            return status.get("health") == "healthy" and status["settled"]

        eventually(lambda: self.node.are_servers_running() and all(map(is_ready, self.pods().values())))
        eventually(is_healthy)

    def assert_upgraded(self):
        for pod in self.pods():
            assert self.container(pod)["restartCount"] == 0
            assert self.pods()[pod]["spec"]["containers"][0]["image"] == "localhost/lockgate:current"
            assert kubectl("exec", pod, "--", "lockgate", "--version") == lockgate("--version")

    def diagnostics(self):
        parts = [kubectl("get", "pods,pvc", "--output=wide"), kubectl("events")[-4000:]]
        parts += [f"{log}:\n{log.read_text()[-4000:]}" for log in sorted(Path("/var/log/pods").glob("*/*/*.log"))]
        return "\n".join(parts)
