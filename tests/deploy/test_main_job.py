"""Which binary examples/main-job.sh runs. Stubs stand in for Cargo and for Lockgate, so no broker starts."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest
from timeouts import bound

ROOT = Path(__file__).parents[2]
VERSION = "1.2.3"
TOOLS = ["awk", "bash", "dirname", "git", "grep", "mktemp", "realpath", "rm", "sed", "wc"]


def write_program(path, script):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)
    return path


def install(directory, version):
    """Every other command fails, which ends the job right after it has chosen this binary."""
    return write_program(directory / "lockgate", f'[ "$1" = --version ] && echo "lockgate {version}"')


class Clone:
    """A minimal repository, and a PATH without the machine's own lockgate and cargo."""

    def __init__(self, home):
        self.home, self.root, self.bin = home, home / "the clone", home / "bin"
        for name in ["examples/main-job.sh", "scripts/lib.sh"]:
            (self.root / name).parent.mkdir(parents=True)
            shutil.copy(ROOT / name, self.root / name)
        (self.root / "crates").mkdir()
        for name in ["Cargo.toml", "README.md", "crates/main.rs"]:
            (self.root / name).write_text("first\n")
        (self.root / "CHANGELOG.md").write_text(f"# Changelog\n\n## {VERSION}\n\n## 1.2.2\n")
        target = self.root / "target"
        write_program(self.bin / "cargo", f"""echo '{{"target_directory":"{target}"}}'; echo "cargo $*" >&2""")
        for tool in TOOLS:
            (self.bin / tool).symlink_to(shutil.which(tool))
        self.git("init")
        self.version = f"{VERSION}+{self.commit()}"
        self.built = install(target / "release", self.version)

    def run(self, *command, **variables):
        environment = {"HOME": str(self.home), "PATH": f"{self.bin}:{self.home}/later"} | variables
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True, "timeout": bound(60)}
        return subprocess.run(command, cwd=self.root, env=environment, **options)

    def git(self, *arguments):
        result = self.run("git", "-c", "user.name=Test", "-c", "user.email=test@example.com", *arguments)
        assert result.returncode == 0, result.stdout
        return result.stdout

    def commit(self):
        self.git("add", ".", ":!target")
        self.git("commit", "--message", "Change")
        return self.git("rev-parse", "HEAD")[:8]

    def choice(self, **variables):
        """The binary that the job uses. It must build only to use that build."""
        self.output = self.run("examples/main-job.sh", "README.md", **variables).stdout
        found = re.search(r"^using (.+) \(lockgate ", self.output, re.MULTILINE)
        binary = found and Path(found[1])
        assert ("cargo build --release --locked\n" in self.output) == (binary == self.built), self.output
        return binary


@pytest.fixture
def clone(tmp_path):
    return Clone(tmp_path.resolve())


def test_builds_if_nothing_is_installed(clone):
    assert clone.choice() == clone.built


def test_the_variable_wins_whatever_its_version(clone):
    install(clone.bin, clone.version)
    given = install(clone.home / "given", "0.0.9+old")
    assert clone.choice(LOCKGATE_BINARY=str(given)) == given


@pytest.mark.parametrize("directory", ["bin", ".cargo/bin"])
def test_uses_an_installed_binary(clone, directory):
    installed = install(clone.home / directory, clone.version)
    assert clone.choice() == installed


@pytest.mark.parametrize("variable", ["CARGO_HOME", "CARGO_INSTALL_ROOT"])
def test_finds_a_relocated_cargo_directory(clone, variable):
    installed = install(clone.home / "moved/bin", clone.version)
    assert clone.choice(**{variable: str(clone.home / "moved")}) == installed


def test_looks_past_another_version(clone):
    old = install(clone.bin, clone.version.replace(VERSION, "1.2.30"))
    installed = install(clone.home / "later", clone.version)
    assert clone.choice() == installed
    assert f"skipping {old}: it is not version {VERSION}" in clone.output


@pytest.mark.parametrize("build_id", ["unknown", "HEAD", "0123abcd"])
def test_skips_a_build_of_unknown_sources(clone, build_id):
    install(clone.bin, f"{VERSION}+{build_id}")
    assert clone.choice() == clone.built
    assert f"{build_id} is not a commit" in clone.output


@pytest.mark.parametrize(("file", "builds"), [("crates/main.rs", True), ("Cargo.toml", True), ("README.md", False)])
def test_only_changed_sources_cause_a_build(clone, file, builds):
    installed = install(clone.bin, clone.version)
    expected = clone.built if builds else installed
    (clone.root / file).write_text("second\n")
    assert clone.choice() == expected
    clone.commit()
    assert clone.choice() == expected


def test_an_archive_uses_its_own_binary_and_never_builds(clone):
    shutil.rmtree(clone.root / ".git")
    (clone.root / "Cargo.toml").unlink()
    assert clone.choice() is None
    assert f"FAILED: found no lockgate {VERSION}" in clone.output
    installed = install(clone.bin, f"{VERSION}+unknown")
    assert clone.choice() == installed
    own = install(clone.root, clone.version)
    assert clone.choice() == own
