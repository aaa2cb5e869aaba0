"""The volume itself. If it lost nothing, the other tests would prove nothing."""

import mmap
import os

from rig.volume import DROP_ALL, TEAR_SECTORS, Volume

SIZE_BYTES = 64 << 10
SECTOR_BYTES = 512


def overwrite(path, fill, is_synced):
    """A direct write reaches the disk's cache at once. The mapping gives it the alignment that it needs."""
    with (
        open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_DIRECT), "wb", 0) as file,
        mmap.mmap(-1, SIZE_BYTES) as data,
    ):
        data.write(fill * SIZE_BYTES)
        file.write(data)
        if is_synced:
            os.fsync(file.fileno())


def sectors_after_cut(volume, path, loss):
    volume.power_off()
    volume.power_on(loss, seed=1)
    data = path.read_bytes()
    return {data[start : start + SECTOR_BYTES] for start in range(0, SIZE_BYTES, SECTOR_BYTES)}


def test_only_unflushed_writes_are_dropped_or_torn(file_system, tmp_path):
    with Volume(tmp_path / "volume", file_system) as volume:
        path = volume.path / "file"
        overwrite(path, b"a", is_synced=True)
        overwrite(path, b"b", is_synced=False)
        assert sectors_after_cut(volume, path, DROP_ALL) == {b"a" * SECTOR_BYTES}
        overwrite(path, b"c", is_synced=False)
        assert sectors_after_cut(volume, path, TEAR_SECTORS) == {b"a" * SECTOR_BYTES, b"c" * SECTOR_BYTES}
