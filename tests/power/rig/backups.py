"""Creates backup points around the cuts, and verifies and restores all of them."""

import contextlib
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

from launcher import BINARY
from support.brokers import ENVIRONMENT, single

from .site import Site
from .workloads import Workload


class Backups:
    def __init__(self, site: Site) -> None:
        self._site = site
        self._confirmed: set[str] = set()

    def create(self) -> None:
        self._confirmed.add(self._site.json("backup", "create")["id"])

    @contextlib.contextmanager
    def in_flight(self) -> Iterator[None]:
        """Requests a point without waiting for it, so that a cut in the block may interrupt it."""
        command = [BINARY, "--server", self._site.address, "--api-key", self._site.machines[0].key, "backup", "create"]
        with subprocess.Popen(command, env=ENVIRONMENT, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as client:
            try:
                yield
            finally:
                client.kill()

    def check_all(self, workloads: Sequence[Workload], scratch: Path) -> int:
        """Restores each point into a new broker, which must have all earlier writes. Returns the number of points."""
        points = self._site.json("backup", "list")["points"]
        missing = self._confirmed - {point["id"] for point in points}
        assert not missing, f"complete points have disappeared: {missing}"
        for point in points:
            assert not point["damaged"], point
            self._site.cli("backup", "verify", "--point", point["id"])
            with single(scratch / point["id"], object_store_key_file=self._site.key_file) as target:
                target.cli("backup", "restore", "--from", self._site.store.path.as_uri(), "--point", point["id"])
                for workload in workloads:
                    workload.check(target, before=point["time_ms"] / 1000)
            shutil.rmtree(scratch / point["id"])
        return len(points)
