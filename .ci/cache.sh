# shellcheck shell=bash
# Keeps the compiled third-party crates of the test build outside the checkout, so that a fresh clone compiles only the
# workspace. Cargo checks what is restored like any earlier build, and a missing cache only costs time.

readonly DEPENDENCY_CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/lockgate/dependencies

# Prints the archive's path for this compiler, these dependencies and these profiles.
dependency_archive() {
    echo "$DEPENDENCY_CACHE/$(rustc -vV | cat - Cargo.lock Cargo.toml | sha256sum | cut -c 1-16).tar"
}

# An archive of other dependencies still has most of the crates.
restore_dependencies() {
    local target archives=("$DEPENDENCY_CACHE"/*.tar)
    target=$(target_directory)/debug
    [[ ! -d $target && -f ${archives[0]} ]] || return 0
    mkdir -p "$target"
    tar -xf "${archives[0]}" -C "$target" || rm -rf "$target"
}

# Replaces the archive. The POSIX format keeps the exact modification times, which Cargo compares.
save_dependencies() {
    local archive partial
    archive=$(dependency_archive)
    [[ ! -f $archive ]] || return 0
    mkdir -p "$DEPENDENCY_CACHE"
    partial=$(mktemp -p "$DEPENDENCY_CACHE")
    if tar -cf "$partial" -C "$(target_directory)/debug" --format=posix --exclude='build/lockgate*' build; then
        rm -f "$DEPENDENCY_CACHE"/*.tar
        mv "$partial" "$archive"
    else
        echo "warning: cannot write $archive" >&2
        rm -f "$partial"
    fi
}
