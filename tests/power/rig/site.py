"""One broker or three, and their object store, each on a volume whose power can be cut."""

import contextlib
import json
import random
import re
import subprocess
import uuid
from collections.abc import Iterator, Sequence
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from launcher import BINARY, create_secret, free_address
from support.brokers import ENVIRONMENT, Broker, Cluster, wait_formed
from support.waiting import PATIENCE, until
from timeouts import bound

from .volume import Flush, Loss, Volume

SHARDS = 2
# Some warnings last for a while, such as 30 s for a slow disk.
HEALTH_TIMEOUT = bound(120)
REPORT_OF_DAMAGE = re.compile(r"damage|corrupt|may have lost|set aside|panicked", re.IGNORECASE)
WITH_BOOT_ID = 'mount --bind boot-id /proc/sys/kernel/random/boot_id && exec "$@"'


class Machine(Broker):
    """A broker with the default journal sizes, whose data directory is a volume. Every start is a new boot."""

    def __init__(self, volume: Volume, **settings: object) -> None:
        super().__init__(volume.path.parent, shards_count=SHARDS, **settings)
        del self.settings["journal_file_bytes"]
        self.volume = volume
        self._boot_id = self.directory / "boot-id"

    def server_command(self) -> list[str]:
        self._boot_id.write_text(f"{uuid.uuid4()}\n")
        namespace = ["unshare", "--mount", "--propagation", "slave", "sh", "-c", WITH_BOOT_ID, "sh"]
        return [*namespace, *super().server_command()]

    def health(self) -> Any:
        with contextlib.closing(HTTPConnection(self.url.removeprefix("http://"), timeout=PATIENCE)) as http:
            http.request("GET", "/v1/system/health", headers={"Authorization": f"Bearer {self.key}"})
            return json.load(http.getresponse())

    def verify_storage(self) -> None:
        """Runs the read-only check of a stopped broker's files, which fails on damage."""
        command = [BINARY, "storage", "verify", "--data-dir", str(self.volume.path)]
        result = subprocess.run(
            command, env=self.server_environment(), text=True, capture_output=True, timeout=PATIENCE
        )
        assert result.returncode == 0, f"{self.directory.name}: storage verify: {result.stdout}{result.stderr}"


class Site(Cluster):
    """The store loses its power whenever all brokers do."""

    def __init__(self, machines: list[Machine], store: Volume, key_file: Path) -> None:
        super().__init__(dict(enumerate(machines, 1)), ",".join(machine.address for machine in machines))
        self.machines = machines
        self.store = store
        self.key_file = key_file

    def cut_power(self, machines: Sequence[Machine], at_flush: Flush | None = None) -> None:
        """Cuts at once, or when the first of the machines reaches this flush, which leaves writes in its cache."""
        if at_flush:
            for machine in machines:
                machine.volume.stall_at_flush(at_flush)
            until(lambda: any(machine.volume.is_stalled() or not machine.is_running() for machine in machines))
        for machine in machines:
            assert machine.process, "the broker was never started"
            assert machine.is_running(), f"{machine.directory.name} has exited\n{machine.log()}"
            machine.process.kill()
        for volume in self._volumes(machines):
            volume.power_off()
        for machine in machines:
            machine.kill()

    def restore_power(self, machines: Sequence[Machine], loss: Loss, chance: random.Random) -> str:
        """Mounts the volumes again, and returns a summary of their losses. It starts no broker."""
        losses = [volume.power_on(loss, chance.getrandbits(32)) for volume in self._volumes(machines)]
        return f"{loss.description}; lost {', '.join(losses)}"

    def start(self, machines: Sequence[Machine]) -> None:
        for machine in machines:
            machine.launch()
        for machine in machines:
            machine.wait_ready()

    def wait_healthy(self, notice: str | None = None) -> None:
        """Waits until every broker reports `ok`, or only a notice with this text."""

        def reports() -> list[Any]:
            return [machine.health() for machine in self.machines]

        def is_healthy(report: Any) -> bool:
            is_expected = [notice is not None and notice in problem["message"] for problem in report["problems"]]
            return report["status"] == "ok" or is_expected == [True]

        until(lambda: all(map(is_healthy, reports())), reports, HEALTH_TIMEOUT)

    def assert_no_damage_reported(self, interval_topics: Sequence[str]) -> None:
        """Only a topic with fsync=interval may report a possible loss."""
        excused = []
        for topic in self.topics():
            description = self.json("topic", "describe", topic)
            for partition in description["partitions"]:
                if topic in interval_topics:
                    excused.append(f"partition {description['topic_id']}-{partition['partition']} may have lost")
                else:
                    assert not partition["last_possible_loss"], f"{topic} reports a possible loss: {partition}"
        for machine in self.machines:
            reports = [line for line in machine.log().splitlines() if REPORT_OF_DAMAGE.search(line)]
            reports = [line for line in reports if not any(text in line for text in excused)]
            assert not reports, "\n".join([f"{machine.directory.name} reports damage:", *reports])

    def _volumes(self, machines: Sequence[Machine]) -> list[Volume]:
        volumes = [machine.volume for machine in machines]
        return [*volumes, self.store] if len(machines) == len(self.machines) else volumes


def membership(directory: Path, size: int) -> list[dict[str, object]]:
    """Returns each node's settings. A single broker is standalone."""
    if size == 1:
        return [{}]
    peers = [free_address() for _ in range(size)]
    shared = {"cluster_nodes": ",".join(peers), "cluster_secret_file": create_secret(directory, PATIENCE)}
    return [{"node_id": node, "peer_listen": peer, **shared} for node, peer in enumerate(peers, 1)]


@contextlib.contextmanager
def start_site(directory: Path, file_system: str, size: int) -> Iterator[Site]:
    with contextlib.ExitStack() as stack:
        store = stack.enter_context(Volume(directory / "store", file_system))
        key_file = directory / "backup.key"
        subprocess.run(
            [BINARY, "backup", "key", "-q", "--file", key_file], env=ENVIRONMENT, check=True, timeout=PATIENCE
        )
        machines = []
        for node, settings in enumerate(membership(directory, size), 1):
            volume = stack.enter_context(Volume(directory / f"node-{node}/data", file_system))
            machines.append(
                Machine(volume, object_store_url=store.path.as_uri(), object_store_key_file=key_file, **settings)
            )
        site = Site(machines, store, key_file)
        for machine in machines:
            stack.callback(machine.kill)
            # A broker cannot exit while its disk is stalled, so this runs first.
            stack.callback(machine.volume.power_off)
        site.start(machines)
        if size > 1:
            wait_formed(site)
        yield site
