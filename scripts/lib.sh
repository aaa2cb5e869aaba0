# shellcheck shell=bash
# Functions shared by ./test, .ci/ and scripts/. Source this file from the repository root.

if [[ ! ${LOCKGATE_TEST_TIMEOUT_FACTOR:-1} =~ ^[0-9]*\.?[0-9]+$ || ${LOCKGATE_TEST_TIMEOUT_FACTOR:-1} != *[1-9]* ]]; then
    echo "LOCKGATE_TEST_TIMEOUT_FACTOR is '$LOCKGATE_TEST_TIMEOUT_FACTOR'; it must be a positive number, such as 2.5" >&2
    exit 2
fi

# Prints a timeout multiplied by LOCKGATE_TEST_TIMEOUT_FACTOR, rounded up to an integer.
bound() {
    LC_ALL=C awk -v timeout="$1" -v factor="${LOCKGATE_TEST_TIMEOUT_FACTOR:-1}" \
        'BEGIN { scaled = timeout * factor; printf "%d\n", int(scaled) + (scaled > int(scaled)) }'
}

# Prints Cargo's target directory, which the environment or a Cargo configuration file can relocate.
target_directory() {
    cargo metadata --format-version 1 --no-deps | sed -n 's/.*"target_directory":"\([^"]*\)".*/\1/p'
}

# Has Cargo compile the workspace with scripts/test-rustc. Fails if Clippy is missing and rustup cannot add it.
use_test_build() {
    clippy-driver --version >/dev/null 2>&1 || rustup component add clippy || return
    export RUSTC_WORKSPACE_WRAPPER=$PWD/scripts/test-rustc
}

# Runs a command under a lock. Suites run concurrently, and apt fails instead of waiting for another apt process.
with_apt_lock() {
    local directory=${XDG_CACHE_HOME:-$HOME/.cache}/lockgate
    mkdir -p "$directory"
    # --close keeps the lock from a service that a package starts.
    flock --close --wait "$(bound 1800)" "$directory/apt.lock" "$@"
}

# Installs the Debian packages of missing programs. Each argument is PROGRAM:PACKAGE[,PACKAGE...].
require_programs() {
    local entry packages missing=() as_root=()
    for entry; do
        IFS=, read -ra packages <<<"${entry#*:}"
        command -v "${entry%%:*}" >/dev/null || missing+=("${packages[@]}")
    done
    ((${#missing[@]})) || return 0
    ((EUID == 0)) || as_root=(sudo)
    if ! command -v apt-get >/dev/null || ! command -v "${as_root[0]:-apt-get}" >/dev/null; then
        echo "warning: cannot install ${missing[*]} without apt-get and root; tests that need them will fail" >&2
        return 0
    fi
    with_apt_lock "${as_root[@]}" apt-get update -q
    with_apt_lock "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive \
        apt-get install -qy --no-install-recommends "${missing[@]}"
}

# Makes `cargo NAME` available: from conda-forge if micromamba is installed, otherwise built from source.
# Usage: require_cargo_tool NAME SOURCE_VERSION CONDA_VERSION_CONSTRAINT
require_cargo_tool() {
    local name=$1 source_version=$2 conda_constraint=$3
    local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/lockgate/cargo-$name
    PATH=$PATH:$prefix/bin
    cargo "$name" --version >/dev/null 2>&1 && return
    if command -v micromamba >/dev/null; then
        micromamba create -qy -p "$prefix" -c conda-forge "cargo-$name$conda_constraint" &&
            cargo "$name" --version >/dev/null 2>&1 && return
        echo "cargo-$name is not available from conda-forge; building it from source" >&2
    fi
    cargo install --locked --version "$source_version" "cargo-$name"
}
