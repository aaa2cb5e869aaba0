"""The options of a run, and the programs that groups measure with."""

import json
import os
import subprocess
import sys
from dataclasses import dataclass, field
from functools import cache, cached_property
from pathlib import Path
from typing import Any

from harness.kafka.rig import Rig
from harness.process import COMMAND_SECONDS, ROOT, BenchError, output, parse_json


@dataclass
class Context:
    kills: int
    shrink: int = 1
    is_quick: bool = False
    # If not, the groups of the page measure only Lockgate.
    has_peers: bool = True
    # Those of the group in progress. Runs count from 1.
    seconds: int = 0
    run: int = 0
    kafka: Rig = field(default_factory=Rig)

    @cached_property
    def lockgate(self) -> Path:
        return binary("LOCKGATE_BINARY", "lockgate", ROOT / "Cargo.toml")

    @cached_property
    def peers_binary(self) -> Path:
        return binary("LOCKGATE_PEERS_BINARY", "peers", ROOT / "bench/peers/Cargo.toml")

    def bench(self, *arguments: object, variables: dict[str, str] | None = None) -> Any:
        return parse_json(output([self.lockgate, "--json", "--quiet", "bench", *arguments], variables))

    def peers(self, *arguments: object) -> Any:
        return parse_json(output([self.peers_binary, "--json", "--lockgate", self.lockgate, *arguments]))

    def script(self, *command: object) -> Any:
        """Runs a script that needs the fixtures of a test suite. It only measures, and prints JSON."""
        return parse_json(output(command, {"LOCKGATE_BINARY": str(self.lockgate)}))


def binary(variable: str, package: str, manifest: Path) -> Path:
    """The binary that the variable names, or else a release build of the package."""
    if given := os.environ.get(variable):
        if not Path(given).is_file():
            raise BenchError(f"{variable} is {given}, which is not a file; unset it to build {package}")
        return Path(given).resolve()
    build = ["cargo", "build", "--release", "--manifest-path", manifest, "--package", package, "--bin", package]
    messages = map(json.loads, output([*build, "--message-format=json-render-diagnostics"]).splitlines())
    return Path([message["executable"] for message in messages if message.get("executable")][-1])


@cache
def install(need: str) -> None:
    # This stays in the foreground process group, because sudo may ask for a password.
    subprocess.run([ROOT / "bench/install", need], stdout=sys.stderr, check=True, timeout=COMMAND_SECONDS)
