"""The release scripts, on the artifacts of the build under test."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import lockgate
import pytest

import manual
from processes import PROGRAMS, ROOT
from support.waiting import PATIENCE

BINARY = Path(os.environ["LOCKGATE_BINARY"])
VERSIONED = [
    "Cargo.lock",
    "bench/peers/Cargo.lock",
    "crates/fuzz/libfuzzer/Cargo.lock",
    "clients/node/package.json",
    "clients/node/package-lock.json",
    "deploy/helm/lockgate/Chart.yaml",
    "deploy/Dockerfile",
]


def run(directory, *command, **variables):
    environment = os.environ | {"PYTHONPATH": ""} | variables
    # Compressing debug builds takes minutes while other suites use the CPUs.
    return subprocess.check_output(command, cwd=directory, env=environment, text=True, timeout=20 * PATIENCE)


def test_all_packages_have_the_same_version():
    assert run(ROOT, sys.executable, "scripts/release-version.py").strip() == lockgate.__version__


@pytest.mark.parametrize("stale", VERSIONED)
def test_a_package_with_another_version_stops_the_release(tmp_path, capfd, stale):
    shutil.copytree(ROOT / "scripts", tmp_path / "scripts")
    for name in [*VERSIONED, "Cargo.toml", "crates/wire/Cargo.toml", "clients/python/pyproject.toml", "tests/lib.sh"]:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    (tmp_path / stale).write_text((ROOT / stale).read_text().replace(lockgate.__version__, "0.0.9"))
    with pytest.raises(subprocess.CalledProcessError):
        run(tmp_path, "scripts/release.sh", "dist")
    assert capfd.readouterr().err == f"{stale} has version 0.0.9, but Cargo.toml has {lockgate.__version__}\n"


def test_a_stale_binary_stops_the_release(tmp_path, capfd):
    (tmp_path / "lockgate").write_text("#!/bin/sh\necho lockgate 0.0.9+old\n")
    (tmp_path / "lockgate").chmod(0o755)
    with pytest.raises(subprocess.CalledProcessError):
        run(tmp_path, ROOT / "scripts/release.sh", "dist", LOCKGATE_ARTIFACTS=".")
    assert "lockgate has version 0.0.9," in capfd.readouterr().err


def test_the_released_packages_install_and_run(single, start, tmp_path):
    (built := tmp_path / "built").mkdir()
    # Debug information would take long to compress.
    run(built, "strip", "-o", "lockgate", BINARY)
    run(built, "strip", "-o", "liblockgate_python.so", PROGRAMS / "lockgate/_native.abi3.so")
    run(built, "strip", "-o", "liblockgate_node.so", PROGRAMS / "node_modules/lockgate/lockgate.node")
    files = run(tmp_path, ROOT / "scripts/release.sh", "the dist", LOCKGATE_ARTIFACTS="built").splitlines()
    archive, package, wheel, tarball = files[::2]
    assert run(tmp_path / "the dist", "sha256sum", "--check", *files[1::2], LC_ALL="C").count(": OK") == 4

    run(tmp_path, "tar", "-xf", archive)
    (binary,) = tmp_path.glob(f"lockgate-{lockgate.__version__}-*/lockgate")
    assert run(tmp_path, binary, "--version") == run(tmp_path, BINARY, "--version")

    run(tmp_path, "dpkg-deb", "--extract", package, "root")
    assert run(tmp_path, "root/usr/bin/lockgate", "--version") == run(tmp_path, BINARY, "--version")
    assert "ExecStart=/usr/bin/lockgate " in (tmp_path / "root/lib/systemd/system/lockgate.service").read_text()

    (application := tmp_path / "application").mkdir()
    run(application, sys.executable, "-m", "venv", "venv")
    run(application, "venv/bin/pip", "install", "--no-index", wheel)
    (application / "package.json").write_text("{}")
    run(application, "npm", "install", "--offline", "--no-audit", tarball)
    assert any(application.glob("venv/lib/*/*/lockgate/py.typed"))
    assert (application / "node_modules/lockgate/dist/index.d.ts").exists()
    (file := application / "worker.py").write_text(manual.examples("docs/clients/python.md", "python")[0])
    manual.run(start, single, application / "venv/bin/python", file)
    (file := application / "worker.mjs").write_text(manual.examples("docs/clients/node.md", "ts")[0])
    manual.run(start, single, "node", file)
