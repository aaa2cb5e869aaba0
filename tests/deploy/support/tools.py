"""Paths, external programs and bounded waits."""

import os
import shutil
import subprocess
import time
from pathlib import Path

import pytest
from timeouts import bound

ROOT = Path(__file__).resolve().parents[3]
DEPLOY = ROOT / "deploy"
# Seconds.
PATIENCE = bound(60)

FROM_CONDA = "or install micromamba, with which tests/deploy/run gets it from conda-forge"
REMEDIES = {
    "helm": f"put Helm 3.14 or later on PATH, {FROM_CONDA}",
    "docker-compose": f"put Compose 2.20 or later on PATH under that name, {FROM_CONDA}",
    **dict.fromkeys(["etcd", "kube-apiserver", "kube-controller-manager"], f"put it on PATH, {FROM_CONDA}"),
}


def not_run(reason):
    """Adds the reason to the list that ./test prints, and skips. Without that list, the test fails."""
    if not (path := os.environ.get("LOCKGATE_NOT_RUN")):
        pytest.fail(reason, pytrace=False)
    with open(path, "a") as file:
        file.write(f"tests/deploy: {reason}\n")
    pytest.skip(reason)


def program(name):
    return shutil.which(str(name)) or not_run(f"{name} is missing; {REMEDIES.get(name, 'install it')}")


def attempt(name, *arguments, **options):
    command = [program(name), *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, **options)


def run(*command, **options):
    """Returns the standard output of a command that must succeed."""
    result = attempt(*command, **options)
    assert result.returncode == 0, f"{command} exited with {result.returncode}:\n{result.stdout}{result.stderr}"
    return result.stdout


def until(condition):
    """Polls until the condition returns a true value, and returns that."""
    deadline = time.monotonic() + PATIENCE
    while not (value := condition()):
        assert time.monotonic() < deadline, f"the condition did not hold within {PATIENCE} s"
        time.sleep(0.1)
    return value
