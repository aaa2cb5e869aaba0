"""Stand-ins for the two base images, on which the unchanged Dockerfile builds without a network."""

import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from rig.engine import Engine
from rig.tools import ROOT

DOCKERFILE = (ROOT / "deploy/Dockerfile").read_text()
RUST, DEBIAN = re.findall(r"^FROM (\S+)", DOCKERFILE, re.MULTILINE)
(IMAGE,) = re.findall(r"-t (lockgate:\S+)", DOCKERFILE)

PREBUILT_CARGO = "#!/bin/sh\ninstall -D /usr/local/prebuilt target/release/lockgate\n"
VENDORED_SOURCES = """\
source.crates-io.replace-with = "vendored"
source.vendored.directory = "/usr/local/vendor"
net.offline = true
"""


def prepare(engine: Engine) -> None:
    """Imports the Debian image, and copies the build context and deploy/ to the clients' working directory."""
    engine.docker("import", os.environ["LOCKGATE_BASE_ARCHIVE"], DEBIAN)
    context = re.findall(r"^!(.+)", (ROOT / "deploy/Dockerfile.dockerignore").read_text(), re.MULTILINE)
    subprocess.run(["cp", "-r", "--parents", "deploy", *context, engine.work], cwd=ROOT, check=True)


def use_binary(engine: Engine, binary: str) -> None:
    """Creates a Rust image whose `cargo` only copies this binary."""
    with tempfile.TemporaryDirectory(dir=engine.directory) as name:
        files = Path(name)
        engine.run("strip", "--strip-debug", "-o", files / "prebuilt", binary)
        (files / "bin").mkdir()
        (files / "bin/cargo").write_text(PREBUILT_CARGO)
        (files / "bin/cargo").chmod(0o755)
        _create_rust_image(engine, DEBIAN, files)


def use_compiler(engine: Engine) -> None:
    """Creates a Rust image from a C compiler, the host's toolchain and the locked crates."""
    engine.docker("import", os.environ["LOCKGATE_COMPILER_ARCHIVE"], "compiler")
    toolchain = Path(subprocess.check_output(["rustc", "--print", "sysroot"], cwd=ROOT, text=True).strip())
    with tempfile.TemporaryDirectory(dir=engine.directory) as name:
        files = Path(name)
        for part in "bin", "lib":
            shutil.copytree(toolchain / part, files / part)
        subprocess.check_output(["cargo", "vendor", "--locked", "--quiet", files / "vendor"], cwd=ROOT)
        (files / "cargo").mkdir()
        (files / "cargo/config.toml").write_text(VENDORED_SOURCES)
        _create_rust_image(engine, "compiler", files)


def _create_rust_image(engine: Engine, base: str, files: Path) -> None:
    (files / "Dockerfile").write_text(f"FROM {base}\nCOPY . /usr/local/\nENV CARGO_HOME=/usr/local/cargo\n")
    engine.docker("build", "--tag", RUST, files)
