"""Packs an assembled Python package as a wheel, and prints its path. Run it in the repository root.

Usage: release-wheel.py PACKAGE_DIRECTORY VERSION OUTPUT_DIRECTORY [ARCHITECTURE]

ARCHITECTURE is that of the package's library, x86_64 or aarch64; the default is this machine's.
maturin, the package's build backend, cannot pack a library that is already built.
"""

import base64
import hashlib
import platform
import sys
import tomllib
import zipfile
from pathlib import Path

# The stable ABI that Cargo.toml selects for PyO3.
ABI = "cp314-abi3"
FIELDS = {
    "name": "Name",
    "description": "Summary",
    "license": "License-Expression",
    "requires-python": "Requires-Python",
}


def metadata(version: str) -> str:
    project = tomllib.loads(Path("clients/python/pyproject.toml").read_text())["project"]
    lines = ["Metadata-Version: 2.4", f"Version: {version}", "License-File: LICENSE"]
    lines += [f"{field}: {project.pop(key)}" for key, field in FIELDS.items()]
    lines += [f"Classifier: {classifier}" for classifier in project.pop("classifiers")]
    for extra, requirements in project.pop("optional-dependencies").items():
        lines += [f"Provides-Extra: {extra}", *(f"Requires-Dist: {one}; extra == '{extra}'" for one in requirements)]
    if unknown := sorted(project.keys() - {"dynamic"}):
        sys.exit(f"the wheel would lack {', '.join(unknown)} of pyproject.toml; extend {sys.argv[0]}")
    return "\n".join(lines) + "\n"


def record(name: str, content: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
    return f"{name},sha256={digest},{len(content)}\n"


def main(package: str, version: str, output: str, architecture: str = platform.machine()) -> None:
    tag = f"{ABI}-linux_{architecture}"
    sources = sorted(file for file in Path(package).rglob("*") if file.is_file() and file.suffix != ".pyc")
    files = {f"lockgate/{file.relative_to(package)}": file.read_bytes() for file in sources}
    info = f"lockgate-{version}.dist-info"
    files[f"{info}/licenses/LICENSE"] = Path("LICENSE").read_bytes()
    files[f"{info}/METADATA"] = metadata(version).encode()
    files[f"{info}/WHEEL"] = f"Wheel-Version: 1.0\nGenerator: lockgate\nRoot-Is-Purelib: false\nTag: {tag}\n".encode()
    files[f"{info}/RECORD"] = "".join([*map(record, files, files.values(), strict=True), f"{info}/RECORD,,\n"]).encode()
    with zipfile.ZipFile(Path(output, f"lockgate-{version}-{tag}.whl"), "w") as wheel:
        for name, content in files.items():
            # The default timestamp is fixed, which makes the wheel reproducible.
            entry = zipfile.ZipInfo(name)
            entry.external_attr = 0o100644 << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED)
    print(wheel.filename)


if __name__ == "__main__":
    main(*sys.argv[1:])
