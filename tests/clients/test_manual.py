"""The manual's examples run, and match the packages' types."""

import json
import subprocess
import sys

import lockgate

import manual
from processes import PROGRAMS, ROOT
from support import brokers
from support.waiting import PATIENCE


def run_all(start, directory, interpreter, suffix, sources):
    files = [PROGRAMS / f"example_{number}.{suffix}" for number in range(len(sources))]
    with brokers.single(directory) as cluster:
        for file, source in zip(files, sources, strict=True):
            file.write_text(source)
            manual.run(start, cluster, interpreter, file)
    return files


def test_python(start, tmp_path):
    sources = manual.examples("docs/clients/python.md", "python") + manual.examples("docs/clients/celery.md", "python")
    assert manual.examples("README.md", "python") == sources[:1]
    files = run_all(start, tmp_path, sys.executable, "py", sources)
    options = ["--config-file", ROOT / "tests/clients/pyproject.toml", "--cache-dir", f"{sys.prefix}/mypy-cache"]
    subprocess.run([sys.executable, "-m", "mypy", *options, *files], check=True, timeout=4 * PATIENCE)


def test_node(start, tmp_path):
    files = run_all(start, tmp_path, "node", "mjs", manual.examples("docs/clients/node.md", "ts"))
    tools = ROOT / "clients/node"
    assert json.loads((tools / "package.json").read_text())["version"] == lockgate.__version__
    options = [
        "--noEmit",
        "--ignoreConfig",
        "--strict",
        "--skipDefaultLibCheck",
        "--module",
        "nodenext",
        "--lib",
        "es2025",
        "--types",
        "node",
    ]
    files = [file.rename(file.with_suffix(".mts")) for file in files]
    subprocess.run(["node_modules/.bin/tsc", *options, *files], cwd=tools, check=True, timeout=4 * PATIENCE)
