"""Prints the workspace's version, or fails if a package or a lock file has another. Run it in the repository root."""

import json
import re
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

PATTERNS = [
    ("deploy/helm/lockgate/Chart.yaml", r"^version: (\S+)"),
    ("deploy/helm/lockgate/Chart.yaml", r"^appVersion: (\S+)"),
    ("deploy/Dockerfile", r"-t lockgate:(\S+)"),
]


def toml(file: str | Path) -> dict[str, Any]:
    return tomllib.loads(Path(file).read_text())


def declarations(workspace: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Each version that is not inherited from the workspace, with its file."""
    crates = set()
    for manifest in (file for member in workspace["members"] for file in Path().glob(f"{member}/Cargo.toml")):
        crates.add((package := toml(manifest)["package"])["name"])
        if package["version"] != {"workspace": True}:
            yield str(manifest), package["version"]
    for file in ["Cargo.lock", *(f"{directory}/Cargo.lock" for directory in workspace["exclude"])]:
        yield from ((file, package["version"]) for package in toml(file)["package"] if package["name"] in crates)
    if version := toml(file := "clients/python/pyproject.toml")["project"].get("version"):
        yield file, version
    for file in ["clients/node/package.json", "clients/node/package-lock.json"]:
        yield file, (package := json.loads(Path(file).read_text()))["version"]
        if "packages" in package:
            yield file, package["packages"][""]["version"]
    for file, pattern in PATTERNS:
        yield from ((file, found) for found in re.findall(pattern, Path(file).read_text(), re.MULTILINE) or ["none"])


def main() -> None:
    workspace = toml("Cargo.toml")["workspace"]
    version = workspace["package"]["version"]
    if wrong := sorted({(file, found) for file, found in declarations(workspace) if found != version}):
        sys.exit("\n".join(f"{file} has version {found}, but Cargo.toml has {version}" for file, found in wrong))
    print(version)


if __name__ == "__main__":
    main()
