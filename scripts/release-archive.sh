#!/usr/bin/env bash
# Builds lockgate-VERSION-TARGET.tar.gz (binary, licence, README, changelog, docs, examples) and its SHA-256 checksum.
#
# Usage: scripts/release-archive.sh [OUTPUT_DIRECTORY]     (default: dist/ in Cargo's target directory)
# LOCKGATE_BINARY packages an existing binary instead of building one.
set -euo pipefail
output=${1:+$(realpath -m "$1")}
binary=${LOCKGATE_BINARY:+$(realpath -e "$LOCKGATE_BINARY")}
cd "$(dirname "$0")/.."
source scripts/lib.sh

output=${output:-$(target_directory)/dist}
if [[ -z $binary ]]; then
    binary=$(scripts/build-dist)
fi
version=$("$binary" --version)
version=${version%%+*}
name=lockgate-${version##* }-$(rustc -vV | sed -n 's/^host: //p')

staging=$(mktemp -d)
trap 'rm -rf "$staging"' EXIT
mkdir -p "$staging/$name" "$output"
install -m 755 "$binary" "$staging/$name/lockgate"
cp -R LICENSE README.md CHANGELOG.md CONTRIBUTING.md SECURITY.md deploy docs examples "$staging/$name"

# Fixed order, ownership and timestamps make the archive reproducible for a given binary.
timestamp=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || echo 0)}
tar -C "$staging" --sort=name --owner=0 --group=0 --numeric-owner --mode=go=rX --mtime="@$timestamp" -c "$name" |
    gzip -n >"$output/$name.tar.gz"
(cd "$output" && sha256sum "$name.tar.gz" >"$name.tar.gz.sha256")
printf '%s\n' "$output/$name.tar.gz" "$output/$name.tar.gz.sha256"
