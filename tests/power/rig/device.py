"""A disk with a volatile write cache, served as one FUSE file for a loop device.

The loop driver turns the file system's writes into writes of that file, and its cache flushes into `fsync`. A write is
visible at once, but only a flush makes it survive a power loss.

This program runs in a process of its own: `device.py IMAGE MOUNT_POINT`. It reads commands from standard input, one
JSON array of a `Device` method and its arguments per line, and prints each result as a line of JSON. It exits at the
end of the input.
"""

import errno
import json
import os
import random
import select
import stat
import struct
import subprocess
import sys
from dataclasses import dataclass
from enum import Enum, IntEnum, auto

MAX_WRITE_BYTES = 1 << 20
PAGE_BYTES = 4096
# ext4 cannot be mounted with a torn superblock until e2fsck has run, so a write that starts here is atomic.
SUPERBLOCK_END = 4096

# The layouts and flags of <linux/fuse.h>, for protocol 7.31. Fields that do not matter here are padding.
IN_HEADER = struct.Struct("=4xIQ24x")  # opcode, unique
OUT_HEADER = struct.Struct("=IiQ")  # length, error, unique
TRANSFER_IN = struct.Struct("=8xQI20x")  # offset, size
WRITE_OUT = struct.Struct("=I4x")  # size
INIT_OUT = struct.Struct("=II4xI4xI4xH34x")  # major, minor, flags, max_write, max_pages
ATTR_OUT = struct.Struct("=16xQQ44xII20x")  # inode, size, mode, links
OPEN_OUT = struct.Struct("=8xI4x")  # flags
STATFS_OUT = struct.Struct("=80x")
FUSE_BIG_WRITES = 1 << 5
FUSE_MAX_PAGES = 1 << 22
FOPEN_DIRECT_IO = 1 << 0


class Opcode(IntEnum):
    FORGET = 2
    GETATTR = 3
    OPEN = 14
    READ = 15
    WRITE = 16
    STATFS = 17
    RELEASE = 18
    FSYNC = 20
    FLUSH = 25
    INIT = 26
    INTERRUPT = 36
    BATCH_FORGET = 42


class Power(Enum):
    ON = auto()
    # Requests get no response. A broker is killed in this state, so it never sees an error that it could act on.
    STALLED = auto()
    # Requests fail, so that a killed broker can exit and the file system can be unmounted.
    OFF = auto()


@dataclass(frozen=True)
class CachedWrite:
    offset: int
    old: bytes
    new: bytes


class Device:
    """The image has every write. The cache has what it takes to undo those since the last flush."""

    def __init__(self, image: int, fuse: int) -> None:
        self._image = image
        self._fuse = fuse
        self._power = Power.ON
        self._cache: list[CachedWrite] = []
        self._held_requests: list[int] = []
        self._flushes_until_stall: int | None = None
        self._counted_bytes_min = 0
        self._ignores_flushes = False

    def stall_at_flush(self, count: int, size_bytes_min: int) -> None:
        """Stalls before the `count`-th flush of at least this size takes effect."""
        self._flushes_until_stall = count
        self._counted_bytes_min = size_bytes_min

    def is_stalled(self) -> bool:
        return self._power is Power.STALLED

    def ignore_flushes(self) -> None:
        """Acknowledges flushes without effect until the next power loss, like a faulty disk."""
        self._ignores_flushes = True

    def power_off(self) -> None:
        self._power = Power.OFF
        self._flushes_until_stall = None
        self._ignores_flushes = False
        while self._held_requests:
            self._respond(self._held_requests.pop(), error=errno.EIO)

    def power_on(self, survival: float, unit_bytes: int | None, seed: int) -> tuple[int, int]:
        """Keeps each unflushed unit, or else whole write, with this probability. Returns the bytes lost and cached."""
        chance = random.Random(seed)
        for write in reversed(self._cache):
            os.pwrite(self._image, write.old, write.offset)
        cached_bytes = self._cached_bytes()
        kept_bytes = 0
        for write in self._cache:
            step = unit_bytes if unit_bytes and write.offset >= SUPERBLOCK_END else len(write.new)
            for start in range(0, len(write.new), step):
                if chance.random() < survival:
                    kept_bytes += os.pwrite(self._image, write.new[start : start + step], write.offset + start)
        self._cache.clear()
        self._power = Power.ON
        return cached_bytes - kept_bytes, cached_bytes

    def serve(self, request: memoryview) -> None:
        opcode, unique = IN_HEADER.unpack_from(request)
        match opcode:
            case Opcode.READ | Opcode.WRITE | Opcode.FSYNC:
                self._serve_io(opcode, unique, request[IN_HEADER.size :])
            case Opcode.INIT:
                flags = FUSE_BIG_WRITES | FUSE_MAX_PAGES
                self._respond(unique, INIT_OUT.pack(7, 31, flags, MAX_WRITE_BYTES, MAX_WRITE_BYTES // PAGE_BYTES))
            case Opcode.GETATTR:
                self._respond(unique, ATTR_OUT.pack(1, os.fstat(self._image).st_size, stat.S_IFREG | 0o600, 1))
            case Opcode.OPEN:
                # The file's page cache would outlive a power loss.
                self._respond(unique, OPEN_OUT.pack(FOPEN_DIRECT_IO))
            case Opcode.STATFS:
                self._respond(unique, STATFS_OUT.pack())
            case Opcode.FLUSH | Opcode.RELEASE:
                # Both belong to `close`. Only FSYNC flushes the cache.
                self._respond(unique)
            case Opcode.FORGET | Opcode.BATCH_FORGET | Opcode.INTERRUPT:
                pass  # These take no response.
            case _:
                self._respond(unique, error=errno.ENOSYS)

    def _serve_io(self, opcode: int, unique: int, body: memoryview) -> None:
        if opcode == Opcode.FSYNC and self._flushes_until_stall and self._cached_bytes() >= self._counted_bytes_min:
            self._flushes_until_stall -= 1
            if self._flushes_until_stall == 0:
                self._power = Power.STALLED
        if self._power is Power.STALLED:
            self._held_requests.append(unique)
        elif self._power is Power.OFF:
            self._respond(unique, error=errno.EIO)
        elif opcode == Opcode.FSYNC:
            if not self._ignores_flushes:
                self._cache.clear()
            self._respond(unique)
        elif opcode == Opcode.READ:
            offset, size = TRANSFER_IN.unpack_from(body)
            self._respond(unique, os.pread(self._image, size, offset))
        else:
            offset, size = TRANSFER_IN.unpack_from(body)
            write = CachedWrite(offset, os.pread(self._image, size, offset), bytes(body[TRANSFER_IN.size :]))
            self._cache.append(write)
            self._respond(unique, WRITE_OUT.pack(os.pwrite(self._image, write.new, offset)))

    def _cached_bytes(self) -> int:
        return sum(len(write.new) for write in self._cache)

    def _respond(self, unique: int, body: bytes = b"", error: int = 0) -> None:
        os.writev(self._fuse, [OUT_HEADER.pack(OUT_HEADER.size + len(body), -error, unique), body])


def main(image: str, mount_point: str) -> None:
    fuse = os.open("/dev/fuse", os.O_RDWR)
    options = f"fd={fuse},rootmode={stat.S_IFREG:o},user_id=0,group_id=0"
    # Nothing serves the file yet, so `mount` must not look at it afterwards.
    command = ["mount", "--internal-only", "--no-canonicalize", "--no-mtab", "-t", "fuse", "-o", options]
    subprocess.run([*command, "volatile", mount_point], pass_fds=[fuse], check=True)
    device = Device(os.open(image, os.O_RDWR), fuse)
    buffer = memoryview(bytearray(MAX_WRITE_BYTES + PAGE_BYTES))
    while True:
        # The caller waits for each result, so no command stays in the input's buffer.
        if sys.stdin in select.select([sys.stdin, fuse], [], [])[0]:
            if not (line := sys.stdin.readline()):
                return
            method, *arguments = json.loads(line)
            print(json.dumps(getattr(device, method)(*arguments)), flush=True)
        else:
            device.serve(buffer[: os.readv(fuse, [buffer])])


if __name__ == "__main__":
    main(*sys.argv[1:])
