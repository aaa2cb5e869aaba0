#!/usr/bin/env bash
# Builds the image lockgate:VERSION around the profile-guided binary, and prints its name. The binary has to run on
# Debian 12, so build it there or on an older system. It must have the Docker engine's architecture.
#
# Usage: scripts/release-image.sh [OUTPUT_DIRECTORY]
# With a directory, it also saves the image there for `docker load`, with a SHA-256 checksum, and prints their paths instead.
# LOCKGATE_BINARY packages an existing binary instead of building one.
set -euo pipefail
if (($# > 1)) || [[ ${1:-} == -* ]]; then
    echo "usage: $0 [OUTPUT_DIRECTORY]" >&2
    exit 2
fi
output=${1:+$(realpath -m "$1")}
binary=${LOCKGATE_BINARY:+$(realpath -e "$LOCKGATE_BINARY")}
cd "$(dirname "$0")/.."
source scripts/release-lib.sh

engine=$(engine_architecture) || fail "the image needs a running Docker engine"
binary=${binary:-$(scripts/build-dist)}
architecture=$(architecture_of "$binary")
architecture=${DEBIAN_NAMES[$architecture]}
[[ $architecture == "$engine" ]] ||
    fail "$binary is for $architecture, but the Docker engine is $engine; set DOCKER_HOST to an $architecture engine"
version=$(version_of "$binary")

context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
install -m 755 "$binary" "$context/lockgate"
cp LICENSE "$context"
# The Dockerfile's last stage, with this binary in the place of the build stage's.
sed -n '/^FROM debian/,$ { s|--from=build /lockgate|lockgate|; p }' deploy/Dockerfile >"$context/Dockerfile"
docker build --tag "lockgate:$version" "$context" >&2
# This fails if the binary needs a newer glibc than the image has.
docker run --rm --network none "lockgate:$version" --version >&2
if [[ -z $output ]]; then
    echo "lockgate:$version"
    exit
fi

mkdir -p "$output"
file=$output/lockgate-$version-image-$architecture.tar.gz
# A failed export must leave no partial image among the release files.
docker save "lockgate:$version" | gzip -n >"$context/image"
mv "$context/image" "$file"
add_checksum "$file"
