#!/usr/bin/env bash
# Builds lockgate-VERSION-TARGET.tar.gz (binary, licence, README, changelog, docs, examples) and its SHA-256 checksum.
#
# Usage: scripts/release-archive.sh [OUTPUT_DIRECTORY]     (default: dist/ in Cargo's target directory)
# LOCKGATE_BINARY packages an existing binary, for x86-64 or arm64, instead of building one for this machine.
set -euo pipefail
output=${1:+$(realpath -m "$1")}
binary=${LOCKGATE_BINARY:+$(realpath -e "$LOCKGATE_BINARY")}
cd "$(dirname "$0")/.."
source scripts/release-lib.sh

output=${output:-$(target_directory)/dist}
if [[ -z $binary ]]; then
    binary=$(scripts/build-dist)
fi
architecture=$(architecture_of "$binary")
version=$(version_of "$binary")
name=lockgate-$version-$architecture-unknown-linux-gnu

staging=$(mktemp -d)
trap 'rm -rf "$staging"' EXIT
mkdir -p "$staging/$name" "$output"
install -m 755 "$binary" "$staging/$name/lockgate"
cp -R LICENSE README.md CHANGELOG.md CONTRIBUTING.md SECURITY.md deploy docs examples "$staging/$name"

# Fixed order, ownership and timestamps make the archive reproducible for a given binary.
timestamp=$(release_time)
tar -C "$staging" --sort=name --owner=0 --group=0 --numeric-owner --mode=go=rX --mtime="@$timestamp" -c "$name" |
    gzip -n >"$output/$name.tar.gz"
add_checksum "$output/$name.tar.gz"
