# shellcheck shell=bash
# Installs a Docker engine and a base image into the cache. Source this file from the repository root.

source tests/lib.sh

# Unpacks Debian's packages, because installing them would start a service.
unpack_engine() {
    local prefix=$1 package
    rm -rf "$prefix.new"
    mkdir "$prefix.new"
    with_apt_lock apt-get update -q
    (cd "$prefix.new" && with_apt_lock apt-get download -q docker.io containerd runc tini)
    for package in "$prefix.new"/*.deb; do
        dpkg-deb --extract "$package" "$prefix.new"
        rm "$package"
    done
    ln -sf tini-static "$prefix.new/usr/bin/docker-init"
    mv "$prefix.new" "$prefix"
}

# Creates a Debian root file system as a tar file. Usage: require_root_archive FILE PACKAGE[,PACKAGE...]
require_root_archive() (
    flock --wait "$(bound 1200)" 9
    [[ ! -e $1 ]] || exit 0
    root=$(mktemp -d "$1.XXXXXX")
    trap 'rm -rf --one-file-system "$root"' EXIT
    chmod 755 "$root"
    unshare --mount debootstrap --variant=minbase --include="$2" bookworm "$root" >"$1.log" || {
        tail "$1.log" >&2
        exit 1
    }
    # The engine has no network, so the Dockerfile's apt-get must find its packages installed.
    : >"$root/etc/apt/sources.list"
    rm -rf "$root"/var/cache/apt/archives/*.deb "$root"/var/lib/apt/lists/*
    tar -C "$root" -cf "$1.new" .
    mv "$1.new" "$1"
) 9>"$1.lock"

# Puts the engine on PATH, sets `venv`, and exports LOCKGATE_BASE_ARCHIVE, the stand-in for the Debian image.
require_engine() {
    local prefix=$cache/containers/engine
    if ((EUID != 0)); then
        echo "the Docker engine of these tests needs root" >&2
        return 1
    fi
    require_programs curl:curl debootstrap:debootstrap dmsetup:dmsetup ip:iproute2 iptables:iptables strip:binutils
    # Compose 5 builds only with Buildx, and rejects conda-forge's, which reports no version.
    require_conda compose 'docker-compose>=2.20,<3'
    require_venv kafka-tests tests/kafka/requirements.txt
    mkdir -p "$cache/containers"
    (
        flock --wait "$(bound 600)" 9
        [[ -d $prefix ]] || unpack_engine "$prefix"
    ) 9>"$prefix.lock"
    PATH=$prefix/usr/bin:$prefix/usr/sbin:$PATH
    export LOCKGATE_BASE_ARCHIVE=$cache/containers/debian.tar
    require_root_archive "$LOCKGATE_BASE_ARCHIVE" ca-certificates,curl
}

# Exports LOCKGATE_COMPILER_ARCHIVE, the base of the stand-in for the Rust image.
require_compiler_archive() {
    export LOCKGATE_COMPILER_ARCHIVE=$cache/containers/compiler.tar
    require_root_archive "$LOCKGATE_COMPILER_ARCHIVE" gcc,libc6-dev
}
