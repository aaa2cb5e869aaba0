"""The released Python and Node.js APIs keep their names, signatures, defaults and types.

`released/` holds the output of the inventory programs. After a release, run this file on its commit with
UPDATE_FIXTURES=1.
"""

import os
import shutil
import subprocess
import sys

import pytest

from processes import PROGRAMS, ROOT
from support.waiting import PATIENCE

HERE = ROOT / "tests/clients"
SOURCES = {"python": PROGRAMS, "node": ROOT / "clients/node"}


def inventory(language, sources):
    command = {
        "python": [sys.executable, HERE / "python_inventory.py"],
        "node": ["node", HERE / "node_inventory.mjs", sources],
    }
    environment = os.environ | {"PYTHONPATH": str(sources)}
    return subprocess.check_output(command[language], env=environment, text=True, timeout=2 * PATIENCE)


def breaks(language, sources):
    command = [sys.executable, ROOT / "tests/api/compare.py", HERE / f"released/{language}.txt", "/dev/stdin"]
    current = inventory(language, sources)
    result = subprocess.run(command, input=current, capture_output=True, text=True, timeout=PATIENCE)
    assert bool(result.returncode) == bool(result.stderr)
    return result.stderr


def edit(file, old, new):
    text = file.read_text()
    assert old in text
    file.write_text(text.replace(old, new, 1))


@pytest.mark.parametrize("language", SOURCES)
def test_the_released_api_is_intact(language):
    if os.environ.get("UPDATE_FIXTURES"):
        (HERE / f"released/{language}.txt").write_text(inventory(language, SOURCES[language]))
    found = breaks(language, SOURCES[language])
    assert not found, found


def test_python_breaks_are_reported_and_additions_are_not(tmp_path):
    package = shutil.copytree(PROGRAMS / "lockgate", tmp_path / "lockgate")
    edit(package / "_client.py", "flush = blocking", "drain = blocking")
    edit(package / "_client.py", "def cache(self, topic: str", "def cache(self, topic: str, size: int, extra: int = 0")
    edit(package / "_client.py", "on_event: OnEvent | None = None", "on_event: OnEvent | None = print")
    edit(package / "_options.py", '"gzip"', '"extra"')
    edit(package / "_results.py", "duplicate: bool", "duplicate: bool | None")
    found = breaks("python", tmp_path)
    for expected in ["Client.flush()", "required size", "read(on_event) = None", "'gzip'", "Receipt.duplicate: bool"]:
        assert expected in found
    assert "extra" not in found


def test_node_breaks_are_reported_and_additions_are_not(tmp_path):
    sources = shutil.copytree(SOURCES["node"] / "src", tmp_path / "src")
    for name in ["node_modules", "package.json", "tsconfig.json"]:
        (tmp_path / name).symlink_to(SOURCES["node"] / name)
    edit(sources / "client.ts", "reauthenticate(", "renew(")
    edit(sources / "client.ts", "quic?: boolean;", "quic?: boolean; size: number; extra?: number;")
    edit(sources / "client.ts", "ReadOptions = {}", "ReadOptions = { last: 1 }")
    edit(sources / "client.ts", '"gzip"', '"extra"')
    edit(sources / "client.ts", "duplicate: boolean", "duplicate?: boolean")
    found = breaks("node", tmp_path)
    for expected in ["Client.reauthenticate()", "required size", "read(1) = {}", '"gzip"', "Receipt.duplicate"]:
        assert expected in found
    assert "extra" not in found
