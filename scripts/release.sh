#!/usr/bin/env bash
# Builds a release, and prints the paths of its files. For both x86-64 and arm64, these are the archive, the Debian package,
# the Python wheel and the npm tarball. The image is for this machine's architecture. Each file has a SHA-256 checksum.
# Fails if the packages' versions disagree.
#
# Usage: scripts/release.sh [--image | --no-image] [OUTPUT_DIRECTORY]     (default: dist/ in Cargo's target directory)
#
#   --no-image          omits the image, which needs a running Docker engine
#   LOCKGATE_BUILD_ID   what `lockgate --version` prints after the plus sign; default: the commit
#   LOCKGATE_ARTIFACTS  Cargo output directories, such as target/debug, to package instead of building: one for each
#                       architecture, separated by colons. The image is then built only with --image.
set -euo pipefail
image=${LOCKGATE_ARTIFACTS:+--no-image}
if [[ ${1:-} == --image || ${1:-} == --no-image ]]; then
    image=$1
    shift
fi
if (($# > 1)) || [[ ${1:-} == -* ]]; then
    echo "usage: $0 [--image | --no-image] [OUTPUT_DIRECTORY]" >&2
    exit 2
fi
output=${1:+$(realpath -m "$1")}
IFS=: read -ra artifacts <<<"${LOCKGATE_ARTIFACTS:-}"
for index in "${!artifacts[@]}"; do
    artifacts[index]=$(realpath -e "${artifacts[index]}")
done
cd "$(dirname "$0")/.."
source tests/lib.sh
source scripts/release-lib.sh

# By architecture: the broker, and the directory with the clients' libraries.
declare -A binaries=() libraries=()

# Usage: expect_version FILE ITS_VERSION
expect_version() {
    [[ $2 == "$version" ]] || fail "$1 has version $2, but Cargo.toml has $version; rebuild it"
}

# Checks a build, and adds it to the release. Usage: add_build BINARY LIBRARY_DIRECTORY
add_build() {
    local found architecture library
    found=$(version_of "$1")
    expect_version "$1" "$found"
    architecture=$(architecture_of "$1")
    [[ ! -v binaries[$architecture] ]] || fail "both ${binaries[$architecture]} and $1 are for $architecture"
    for library in "$2"/liblockgate_{python,node}.so; do
        found=$(architecture_of "$library")
        [[ $found == "$architecture" ]] || fail "$library is for $found, but $1 is for $architecture"
    done
    binaries[$architecture]=$1
    libraries[$architecture]=$2
}

# Usage: pack_clients ARCHITECTURE
pack_clients() {
    local directory=$staging/$1 cpu=${NODE_NAMES[$1]} found wheel packed tarball
    assemble_clients "${libraries[$1]}" "$directory" >&2
    # Python cannot load another architecture's library.
    if [[ $1 == "$HOST_ARCHITECTURE" ]]; then
        found=$(PYTHONPATH=$directory python3 -c 'import lockgate; print(lockgate.__version__)')
        expect_version "${libraries[$1]}/liblockgate_python.so" "$found"
    fi
    wheel=$(python3 scripts/release-wheel.py "$directory/lockgate" "$version" "$output" "$1")
    add_checksum "$wheel"

    cp LICENSE "$directory/node_modules/lockgate"
    # With these fields, npm refuses to install the tarball on another platform.
    packed=$(cd "$directory/node_modules/lockgate" && npm pkg set 'os[]=linux' "cpu[]=$cpu" &&
        npm pack --ignore-scripts --loglevel=error --pack-destination "$directory")
    tarball=$output/lockgate-$version-linux-$cpu.tgz
    mv "$directory/$packed" "$tarball"
    add_checksum "$tarball"
}

require_programs python3:python3 cc:gcc,libc6-dev >&2
version=$(python3 scripts/release-version.py)
output=${output:-$(target_directory)/dist}
if [[ $image == --no-image ]]; then
    echo "note: this release has no image; --image builds it" >&2
else
    # Checked before the builds, which are slow.
    engine=$(engine_architecture) || fail "the image needs a running Docker engine; start one, or pass --no-image"
    [[ $engine == "${DEBIAN_NAMES[$HOST_ARCHITECTURE]}" ]] ||
        fail "the Docker engine is $engine, but this machine is $HOST_ARCHITECTURE; use another, or pass --no-image"
fi

for directory in "${artifacts[@]}"; do
    add_build "$directory/lockgate" "$directory"
done
if ((${#artifacts[@]} == 0)); then
    for architecture in "${ARCHITECTURES[@]}"; do
        binary=$(scripts/build-dist "$architecture")
        build_for "$architecture" --release -p lockgate-python -p lockgate-node
        add_build "$binary" "$(target_directory)/$architecture-unknown-linux-gnu/release"
    done
fi
[[ $image == --no-image || -v binaries[$HOST_ARCHITECTURE] ]] ||
    fail "the image needs a binary for $HOST_ARCHITECTURE, and LOCKGATE_ARTIFACTS has none"

staging=$(mktemp -d)
trap 'rm -rf "$staging"' EXIT
for architecture in "${ARCHITECTURES[@]}"; do
    [[ -v binaries[$architecture] ]] || continue
    LOCKGATE_BINARY=${binaries[$architecture]} scripts/release-archive.sh "$output"
    LOCKGATE_BINARY=${binaries[$architecture]} scripts/release-deb.sh "$output"
    pack_clients "$architecture"
done
[[ $image == --no-image ]] || LOCKGATE_BINARY=${binaries[$HOST_ARCHITECTURE]} scripts/release-image.sh "$output"
