"""A real file system on a loop device whose power can be cut."""

import json
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from support.waiting import PATIENCE, until

# The image is sparse. On a volume below 4 GiB per shard, the default journal sizes would shrink.
SIZE_BYTES = 32 << 30
# ext4 neither zeroes its journal nor, once mounted, its inode tables: a new image has only zeros.
FORMAT_COMMANDS = {
    "ext4": ["mkfs.ext4", "-q", "-b", "4096", "-O", "has_journal", "-E", "lazy_journal_init=1"],
    "xfs": ["mkfs.xfs", "-q", "-s", "size=512"],
}
MOUNT_OPTIONS = {"ext4": "loop,noinit_itable", "xfs": "loop"}
FILE_SYSTEMS = list(FORMAT_COMMANDS)


@dataclass(frozen=True)
class Flush:
    """The `count`-th flush from now, of those that find at least so many bytes in the disk's cache."""

    count: int
    size_bytes_min: int


@dataclass(frozen=True)
class Loss:
    """What a power loss does to unflushed writes."""

    description: str
    # The probability that a unit survives.
    survival: float
    # None: whole writes.
    unit_bytes: int | None = None


DROP_ALL = Loss("all writes dropped", 0)
TEAR_SECTORS = Loss("torn by sector", 0.5, 512)
LOSSES = [
    DROP_ALL,
    TEAR_SECTORS,
    Loss("a few sectors dropped", 0.9, 512),
    Loss("torn by page", 0.5, 4096),
    Loss("some writes dropped", 0.5),
    # A write that is durable but not acknowledged is what an idempotent retry could duplicate.
    Loss("all writes kept", 1),
]


def execute(*command: str | Path) -> str:
    result = subprocess.run(command, text=True, capture_output=True, timeout=PATIENCE)
    assert result.returncode == 0, f"{command}: {result.stderr}"
    return result.stdout


class Volume:
    """Is mounted at `path` for the duration of a `with` block. Its image stays beside that path."""

    def __init__(self, path: Path, file_system: str) -> None:
        self.path = path
        self._file_system = file_system
        self._disk = path.with_suffix(".disk")
        self._is_mounted = False

    def __enter__(self) -> Self:
        self.path.mkdir(parents=True)
        self._disk.touch()
        image = self.path.with_suffix(".img")
        with image.open("wb") as file:
            file.truncate(SIZE_BYTES)
        execute(*FORMAT_COMMANDS[self._file_system], image)
        command: list[str | Path] = [sys.executable, Path(__file__).with_name("device.py"), image, self._disk]
        self._device = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        # The first response shows that the device serves its file.
        assert not self.is_stalled()
        self._mount()
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self.power_off()
            self._unmount()
        finally:
            self._device.communicate(timeout=PATIENCE)
            execute("umount", "--lazy", "--no-canonicalize", self._disk)

    def stall_at_flush(self, flush: Flush) -> None:
        self._call("stall_at_flush", flush.count, flush.size_bytes_min)

    def is_stalled(self) -> bool:
        return bool(self._call("is_stalled"))

    def ignore_flushes(self) -> None:
        self._call("ignore_flushes")

    def power_off(self) -> None:
        self._call("power_off")

    def power_on(self, loss: Loss, seed: int) -> str:
        """Mounts what has survived, without a file system check. Returns a summary of the loss."""
        self._unmount()
        lost_bytes, cached_bytes = self._call("power_on", loss.survival, loss.unit_bytes, seed)
        self._mount()
        return f"{lost_bytes / 1024:g} of {cached_bytes / 1024:g} KiB"

    def _mount(self) -> None:
        execute("mount", "-t", self._file_system, "-o", MOUNT_OPTIONS[self._file_system], self._disk, self.path)
        self._is_mounted = True

    def _unmount(self) -> None:
        if not self._is_mounted:
            return
        # The kernel closes the files of an io_uring some time after its process has exited.
        until(lambda: subprocess.run(["umount", self.path], capture_output=True, timeout=PATIENCE).returncode == 0)
        self._is_mounted = False
        # The loop device detaches with the last reference to the file system, so no cached page survives.
        until(lambda: str(self._disk) not in execute("losetup", "--list", "--output", "BACK-FILE").splitlines())

    def _call(self, *command: object) -> Any:
        assert self._device.stdin
        assert self._device.stdout
        print(json.dumps(command), file=self._device.stdin, flush=True)
        response = self._device.stdout.readline()
        assert response, f"the device of {self.path} has exited"
        return json.loads(response)
