"""Installs each package outside the checkout, and runs the manual's worker. `run --packages` selects this file."""

import os
import subprocess
import sys

import pytest

import manual
from processes import ROOT

LIMIT_SECONDS = 1800
# Optimizing takes minutes, and does not affect the packaging.
UNOPTIMIZED = {
    "MATURIN_PEP517_ARGS": "--profile dev",
    "LOCKGATE_BUILD_PROFILE": "dev",
    "CARGO_PROFILE_DEV_OPT_LEVEL": "0",
}


def run(directory, *command):
    subprocess.run(command, cwd=directory, env=os.environ | UNOPTIMIZED | {"PYTHONPATH": ""}, check=True)


@pytest.mark.parametrize("source", ["wheel", "git"])
def test_python(single, start, tmp_path, monkeypatch, source):
    run(tmp_path, sys.executable, "-m", "venv", "venv")
    if source == "git":
        # With equal settings, Cargo would later take the clone's artifacts for those of the working tree.
        monkeypatch.setenv("CARGO_PROFILE_DEV_DEBUG", "0")
        run(tmp_path, "venv/bin/pip", "install", f"git+file://{ROOT}#subdirectory=clients/python")
    else:
        run(tmp_path, "venv/bin/pip", "wheel", ROOT / "clients/python")
        (wheel,) = tmp_path.glob("lockgate-*-cp314-abi3-*.whl")
        run(tmp_path, "venv/bin/pip", "install", "--no-index", wheel)
    assert {"py.typed", "_native.pyi", "celery.py"} <= {file.name for file in tmp_path.glob("venv/lib/*/*/lockgate/*")}
    (file := tmp_path / "worker.py").write_text(manual.examples("docs/clients/python.md", "python")[0])
    manual.run(start, single, tmp_path / "venv/bin/python", file)


def test_node(single, start, tmp_path):
    run(ROOT / "clients/node", "npm", "pack", "--pack-destination", tmp_path)
    (tarball,) = tmp_path.glob("lockgate-*.tgz")
    (tmp_path / "package.json").write_text("{}")
    run(tmp_path, "npm", "install", "--offline", "--no-audit", tarball)
    assert (tmp_path / "node_modules/lockgate/dist/index.d.ts").exists()
    (file := tmp_path / "worker.mjs").write_text(manual.examples("docs/clients/node.md", "ts")[0])
    manual.run(start, single, "node", file)
