#!/usr/bin/env bash
# Builds the archive, the Debian package, the Python wheel and the npm tarball for this platform, each with a SHA-256
# checksum, and prints their paths. Fails if the packages' versions disagree.
#
# Usage: scripts/release.sh [OUTPUT_DIRECTORY]     (default: dist/ in Cargo's target directory)
#
#   LOCKGATE_BUILD_ID   what `lockgate --version` prints after the plus sign; default: the commit
#   LOCKGATE_ARTIFACTS  a Cargo output directory, such as target/debug, to package instead of building
set -euo pipefail
if (($# > 1)) || [[ ${1:-} == -* ]]; then
    echo "usage: $0 [OUTPUT_DIRECTORY]" >&2
    exit 2
fi
output=${1:+$(realpath -m "$1")}
artifacts=${LOCKGATE_ARTIFACTS:+$(realpath -e "$LOCKGATE_ARTIFACTS")}
cd "$(dirname "$0")/.."
source tests/lib.sh
source scripts/release-lib.sh

# Usage: expect_version ARTIFACT ITS_VERSION
expect_version() {
    [[ $2 != "$version" ]] || return 0
    echo "$artifacts/$1 has version $2, but Cargo.toml has $version; rebuild it" >&2
    exit 1
}

require_programs python3:python3 cc:gcc,libc6-dev >&2
version=$(python3 scripts/release-version.py)
output=${output:-$(target_directory)/dist}
if [[ -z $artifacts ]]; then
    binary=$(scripts/build-dist)
    cargo build --release --locked -p lockgate-python -p lockgate-node
    artifacts=$(target_directory)/release
else
    binary=$artifacts/lockgate
fi
expect_version lockgate "$(version_of "$binary")"

staging=$(mktemp -d)
trap 'rm -rf "$staging"' EXIT
assemble_clients "$artifacts" "$staging" >&2
expect_version liblockgate_python.so "$(PYTHONPATH=$staging python3 -c 'import lockgate; print(lockgate.__version__)')"

LOCKGATE_BINARY=$binary scripts/release-archive.sh "$output"
LOCKGATE_BINARY=$binary scripts/release-deb.sh "$output"
wheel=$(python3 scripts/release-wheel.py "$staging/lockgate" "$version" "$output")
cp LICENSE "$staging/node_modules/lockgate"
tarball=$(cd "$staging/node_modules/lockgate" && npm pack --ignore-scripts --loglevel=error --pack-destination "$output")

add_checksum "$wheel"
add_checksum "$output/$tarball"
