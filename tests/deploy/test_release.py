"""The release scripts with a binary for the other architecture. Stubs stand in for the emulator, Cargo and Docker.

tests/clients/test_release.py installs and runs the host's release files.
"""

import gzip
import os
import platform
import shutil
import subprocess
from pathlib import Path

import pytest
from timeouts import bound

ROOT = Path(__file__).parents[2]
ELF_MACHINE_OFFSET = 18
# The other architecture: its name for Rust, its name for Debian, and its ELF machine.
OTHER, OTHER_DEBIAN, OTHER_MACHINE = {
    "x86_64": ("aarch64", "arm64", 183),
    "aarch64": ("x86_64", "amd64", 62),
}[platform.machine()]


class Release:
    def __init__(self, directory):
        self.directory, self.output, self.binary = directory, directory / "the dist", directory / "lockgate"
        content = bytearray(Path(shutil.which("true")).read_bytes())
        content[ELF_MACHINE_OFFSET] = OTHER_MACHINE
        self.binary.write_bytes(content)
        (directory / "bin").mkdir()
        self.stub(f"qemu-{OTHER}", "echo lockgate 1.2.3+abc")
        for program in [f"{OTHER}-linux-gnu-gcc", "cargo", "docker"]:
            self.stub(program, f"echo {program} failed >&2; exit 1")

    def stub(self, name, script):
        (path := self.directory / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)

    def start_engine(self, architecture, save="echo layers"):
        self.stub("docker", f"case $1 in version) echo {architecture};; save) {save};; esac")

    def run(self, script):
        variables = {"PATH": f"{self.directory}/bin:{os.environ['PATH']}", "LOCKGATE_BINARY": str(self.binary)}
        command = [ROOT / "scripts" / script, self.output]
        return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, timeout=bound(120))

    def build(self, script):
        """Returns the script's file, whose checksum must match."""
        result = self.run(script)
        assert result.returncode == 0, result.stderr
        file, checksum = result.stdout.splitlines()
        subprocess.run(["sha256sum", "--check", "--quiet", checksum], cwd=self.output, check=True)
        return Path(file)

    def refusal(self, script):
        """Returns the error of a script that must fail and leave no file."""
        result = self.run(script)
        assert result.returncode == 1
        assert list(self.output.glob("*")) == []
        return result.stderr


@pytest.fixture
def release(tmp_path):
    return Release(tmp_path)


def test_the_archive_has_the_binarys_architecture(release):
    assert release.build("release-archive.sh").name == f"lockgate-1.2.3-{OTHER}-unknown-linux-gnu.tar.gz"


def test_the_package_has_the_binarys_architecture(release):
    package = release.build("release-deb.sh")
    assert package.name == f"lockgate_1.2.3_{OTHER_DEBIAN}.deb"
    assert subprocess.check_output(["dpkg-deb", "--field", package, "Architecture"], text=True).strip() == OTHER_DEBIAN


@pytest.mark.parametrize("script", ["release-archive.sh", "release-deb.sh"])
def test_rejects_an_unknown_architecture(release, script):
    release.binary.write_text("#!/bin/sh\necho lockgate 1.2.3+abc\n")
    assert "is not a Linux binary for x86-64 or arm64" in release.refusal(script)


def test_saves_the_image(release):
    release.start_engine(OTHER_DEBIAN)
    image = release.build("release-image.sh")
    assert image.name == f"lockgate-1.2.3-image-{OTHER_DEBIAN}.tar.gz"
    assert gzip.decompress(image.read_bytes()) == b"layers\n"


def test_a_failed_export_leaves_no_image(release):
    release.start_engine(OTHER_DEBIAN, save="echo part; exit 1")
    release.refusal("release-image.sh")


def test_the_image_needs_an_engine_of_its_architecture(release):
    release.start_engine("riscv64")
    assert f"is for {OTHER_DEBIAN}, but the Docker engine is riscv64" in release.refusal("release-image.sh")


def test_a_missing_engine_stops_the_release_before_it_builds(release):
    error = release.refusal("release.sh")
    assert "needs a running Docker engine; start one, or pass --no-image" in error
    assert "cargo" not in error
