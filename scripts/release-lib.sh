# shellcheck shell=bash
# Functions of the release scripts. Source this file from the repository root.

source scripts/lib.sh

# Prints a broker binary's version, without its build id.
version_of() {
    "$1" --version | sed 's/^lockgate //; s/+.*//'
}

# Prints the time that packaged files get, so that a package depends only on its binary and its commit.
release_time() {
    echo "${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || echo 0)}"
}

# Writes a file's SHA-256 checksum beside it, and prints both paths.
add_checksum() {
    (cd "$(dirname "$1")" && sha256sum "${1##*/}") >"$1.sha256"
    printf '%s\n' "$1" "$1.sha256"
}
