# shellcheck shell=bash
# The environment of the scripts in bench/. Source this file from the repository root.

source tests/lib.sh

export LOCKGATE_BENCH_TOOLS=$cache/bench-tools
# Programs that are already on PATH take precedence.
PATH=$PATH:$LOCKGATE_BENCH_TOOLS/bin
PATH=$PATH:$cache/conda/valkey/bin:$cache/conda/rabbitmq/bin
