#!/usr/bin/env bash
# Builds the image lockgate:VERSION around the profile-guided binary, and prints its name. The binary has to run on
# Debian 12, so build it there or on an older system.
#
# Usage: scripts/release-image.sh
# LOCKGATE_BINARY packages an existing binary instead of building one.
set -euo pipefail
if (($#)); then
    echo "usage: $0" >&2
    exit 2
fi
binary=${LOCKGATE_BINARY:+$(realpath -e "$LOCKGATE_BINARY")}
cd "$(dirname "$0")/.."
binary=${binary:-$(scripts/build-dist)}
version=$("$binary" --version | sed 's/^lockgate //; s/+.*//')

context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
install -m 755 "$binary" "$context/lockgate"
cp LICENSE "$context"
# The Dockerfile's last stage, with this binary in the place of the build stage's.
sed -n '/^FROM debian/,$ { s|--from=build /lockgate|lockgate|; p }' deploy/Dockerfile >"$context/Dockerfile"
docker build --tag "lockgate:$version" "$context" >&2
# This fails if the binary needs a newer glibc than the image has.
docker run --rm --network none "lockgate:$version" --version >&2
echo "lockgate:$version"
