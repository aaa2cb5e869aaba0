# shellcheck shell=bash
# Functions of the release scripts. Source this file from the repository root.

source scripts/lib.sh

# The architectures of a release, named as by `uname -m` and in Rust's targets, and their names elsewhere.
# shellcheck disable=SC2034 # The scripts use them.
declare -r ARCHITECTURES=(x86_64 aarch64)
declare -rA DEBIAN_NAMES=([x86_64]=amd64 [aarch64]=arm64)
# shellcheck disable=SC2034
declare -rA NODE_NAMES=([x86_64]=x64 [aarch64]=arm64)
HOST_ARCHITECTURE=$(uname -m)

fail() {
    echo "error: $*" >&2
    exit 1
}

# Prints the architecture of a program or a library, from the machine field of its ELF header.
architecture_of() {
    case $(od --address-radix=n --format=x1 --read-bytes=20 "$1" | tr -d ' \n') in
    7f454c46*3e00) echo x86_64 ;;
    7f454c46*b700) echo aarch64 ;;
    *) fail "$1 is not a Linux binary for x86-64 or arm64" ;;
    esac
}

# Installs the C compiler and the emulator for another architecture. The compiler's packages include the libraries that
# an emulated program loads. Usage: require_cross_tools ARCHITECTURE
require_cross_tools() {
    require_programs "$1-linux-gnu-gcc:gcc-${1/_/-}-linux-gnu,libc6-dev-${DEBIAN_NAMES[$1]}-cross" "qemu-$1:qemu-user" >&2
}

# Runs `cargo build`, with a cross compiler if necessary. Usage: build_for ARCHITECTURE [CARGO_ARGUMENT...]
build_for() {
    local target=$1-unknown-linux-gnu compiler=$1-linux-gnu-gcc variables=()
    if [[ $1 != "$HOST_ARCHITECTURE" ]]; then
        require_cross_tools "$1" || return
        [[ -d $(rustc --print target-libdir --target "$target") ]] || rustup target add "$target" >&2 || return
        variables=("CARGO_TARGET_${1^^}_UNKNOWN_LINUX_GNU_LINKER=$compiler" "CC_${target//-/_}=$compiler")
    fi
    env "${variables[@]}" cargo build --locked --target "$target" "${@:2}" >&2
}

# Prints a broker binary's version, without its build id. A binary for another architecture runs under qemu-user.
version_of() {
    local architecture emulator=()
    if architecture=$(architecture_of "$1" 2>/dev/null) && [[ $architecture != "$HOST_ARCHITECTURE" ]]; then
        require_cross_tools "$architecture" || return
        emulator=("qemu-$architecture" -L "/usr/$architecture-linux-gnu")
    fi
    "${emulator[@]}" "$1" --version | sed 's/^lockgate //; s/+.*//'
}

# Prints the Docker engine's architecture by its Debian name, or fails with Docker's message.
engine_architecture() {
    docker version --format '{{.Server.Arch}}'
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
