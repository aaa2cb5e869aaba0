# shellcheck shell=bash
# The environment of the scripts in bench/. Source this file from the repository root, after scripts/lib.sh.

cache=${XDG_CACHE_HOME:-$HOME/.cache}/lockgate
export LOCKGATE_BENCH_TOOLS=$cache/bench-tools PYTHONDONTWRITEBYTECODE=1
# Programs that are already on PATH take precedence.
PATH=$PATH:/usr/sbin:$LOCKGATE_BENCH_TOOLS/bin
PATH=$PATH:$LOCKGATE_BENCH_TOOLS/valkey-server/bin:$LOCKGATE_BENCH_TOOLS/rabbitmq-server/bin

# Installs bench/requirements.txt into a virtual environment, and sets `venv` to its directory.
require_venv() {
    require_programs python3:python3 flock:util-linux
    venv=$cache/bench-$({ python3 -VV; cat bench/requirements.txt; } | sha256sum | cut -c1-16)
    mkdir -p "$cache"
    (
        flock --wait 600 9
        [[ -e $venv/complete ]] && exit
        python3 -c 'import ensurepip' 2>/dev/null || require_programs ensurepip:python3-venv
        python3 -m venv --clear "$venv"
        "$venv/bin/pip" install --quiet --disable-pip-version-check --no-deps --requirement bench/requirements.txt
        touch "$venv/complete"
    ) 9>"$venv.lock"
}
