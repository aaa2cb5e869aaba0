import pytest

from rig.brokers import Access, create_key
from rig.minio import Minio


@pytest.fixture
def store(tmp_path):
    with Minio(tmp_path / "minio") as server:
        yield server


@pytest.fixture
def access(store, tmp_path):
    return Access(store.address, create_key(tmp_path / "backup.key"))
