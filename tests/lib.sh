# shellcheck shell=bash
# The environment of the black-box suites and of bench/. Source this file from the repository root.

source scripts/lib.sh

cache=${XDG_CACHE_HOME:-$HOME/.cache}/lockgate
export PYTHONPATH=$PWD/tests/shared PYTEST_PLUGINS=gate,scheduling PATH=$PATH:/usr/sbin:/sbin
# Modules are compiled on first use, outside the checkout. Without this cache, every pytest process would rewrite the
# assertions of all tests and plugins again.
export PYTHONPYCACHEPREFIX=$cache/bytecode
unset PYTHONDONTWRITEBYTECODE

# Exports the absolute path of the binary under test. A relative LOCKGATE_BINARY is resolved against the argument.
require_binary() {
    local default=$PWD/target/debug/lockgate
    LOCKGATE_BINARY=$(cd "$1" && realpath -e "${LOCKGATE_BINARY:-$default}")
    export LOCKGATE_BINARY
}

# Sets `installers` to a virtual environment with pip and uv.
require_installers() {
    local uv=0.14.1
    installers=$cache/uv-$uv
    (
        flock --wait "$(bound 600)" 9
        [[ -e $installers/complete ]] && exit
        # Debian packages ensurepip separately, and it has no program of its own.
        python3 -c 'import ensurepip' 2>/dev/null || require_programs ensurepip:python3-venv
        python3 -m venv --clear "$installers"
        "$installers/bin/pip" install --quiet --disable-pip-version-check "uv==$uv"
        touch "$installers/complete"
    ) 9>"$installers.lock"
}

# Installs pinned requirements into a cached virtual environment, and sets `venv` to its directory.
# Usage: require_venv NAME REQUIREMENTS_FILE
require_venv() {
    require_version Python 3.14 python3 --version
    require_programs flock:util-linux
    venv=$cache/$1-$({ python3 -VV; cat "$2"; } | sha256sum | cut -c1-16)
    mkdir -p "$cache"
    (
        flock --wait "$(bound 600)" 9
        [[ -e $venv/complete ]] && exit
        require_installers
        python3 -m venv --clear --without-pip "$venv"
        local options=(--quiet --no-deps --requirement "$2")
        # uv takes a tenth of pip's CPU time, but it does not read a mirror or a proxy from pip's configuration.
        "$installers/bin/uv" pip install --no-config --python "$venv" "${options[@]}" ||
            "$installers/bin/pip" --python "$venv" install --no-compile "${options[@]}"
        touch "$venv/complete"
    ) 9>"$venv.lock"
}

# Fails unless the first number that a command prints is at least MINIMUM. Debian's toolchains are too old to install.
# Usage: require_version NAME MINIMUM COMMAND...
require_version() {
    local found=
    [[ ! $("${@:3}" 2>/dev/null) =~ [0-9]+(\.[0-9]+)* ]] || found=${BASH_REMATCH[0]}
    printf '%s\n' "$2" "$found" | sort --check=quiet --version-sort && return
    echo "$1 $2 or later must be on PATH; found ${found:-none}" >&2
    return 1
}

# Installs the packages of a directory's package-lock.json.
require_node_modules() {
    require_version Node.js 26 node --version
    require_programs flock:util-linux
    (
        cd "$1" || exit
        exec 9<.
        flock --wait "$(bound 600)" 9
        cmp -s package-lock.json node_modules/installed-lock.json && exit
        nice npm ci --ignore-scripts --no-audit --no-fund >&2
        cp package-lock.json node_modules/installed-lock.json
    )
}

# Installs conda-forge packages into $cache/conda/NAME, and puts their programs first on PATH. Without micromamba, the
# programs must be on PATH already. Usage: require_conda NAME PACKAGE...
require_conda() {
    local prefix=$cache/conda/$1
    PATH=$prefix/bin:$PATH
    command -v micromamba >/dev/null || return 0
    mkdir -p "$cache/conda"
    (
        flock --wait "$(bound 600)" 9 || exit
        [[ -e $prefix/complete && $(<"$prefix/complete") == "$*" ]] && exit
        rm -rf "$prefix"
        micromamba create -qy -p "$prefix" -c conda-forge "${@:2}" >&2 && echo "$*" >"$prefix/complete"
    ) 9>"$prefix.lock"
}

# Assembles the Python and Node.js packages in DIRECTORY from the libraries in a Cargo output directory. Programs in
# DIRECTORY can then import them. Usage: assemble_clients CARGO_OUTPUT DIRECTORY
assemble_clients() {
    local node=$2/node_modules/lockgate
    require_node_modules clients/node
    mkdir -p "$node"
    assemble_python_client "$@"
    cp clients/node/package.json "$node"
    cp "$1/liblockgate_node.so" "$node/lockgate.node"
    clients/node/node_modules/.bin/tsc --project clients/node --outDir "$node/dist" >&2
}

assemble_python_client() {
    cp -r clients/python/lockgate "$2"
    cp "$1/liblockgate_python.so" "$2/lockgate/_native.abi3.so"
}

# Installs the PostgreSQL server and puts its programs on PATH, where Debian does not.
require_postgres() {
    local programs
    compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || require_programs initdb:postgresql
    for programs in /usr/lib/postgresql/*/bin; do
        [[ ! -x $programs/initdb ]] || PATH=$programs:$PATH
    done
}

# Checks lints and formatting with the ruff of `venv`. Arguments go to ruff.
lint_python() {
    "$venv/bin/ruff" check --quiet --no-cache "$@"
    "$venv/bin/ruff" format --quiet --no-cache --diff "$@"
}

# Checks types with the mypy of `venv`. Arguments go to mypy.
check_python_types() {
    nice "$venv/bin/mypy" --no-error-summary --cache-dir "$venv/mypy-cache" "$@"
}
