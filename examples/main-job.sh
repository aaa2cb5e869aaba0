#!/usr/bin/env bash
# The main job: a file goes in and comes out through one public address while the brokers behind it are killed.
#
# Usage: examples/main-job.sh [FILE]     (default: a million lines of this repository's text)
#
# Starts one public and two private brokers in a temporary directory. Publishes the lines of FILE to a topic with three
# partitions, kills each broker in turn with SIGKILL meanwhile, then kills all of them, reads the topic back and compares
# it with FILE byte for byte. Clients use only the public address. Leaves nothing behind. Lines must be shorter than 1 MB.
#
# Runs the first of these binaries:
#   1. LOCKGATE_BINARY.
#   2. A `lockgate` of this version in the release archive, on PATH or in Cargo's bin directory. In a clone, it must come
#      from a commit with the same sources as the work tree.
#   3. A release build, which needs a Rust toolchain and a C compiler.
set -euo pipefail
export LC_ALL=C

fail() {
    printf 'FAILED: %s\n' "$*" >&2
    exit 1
}

(($# <= 1)) || fail "usage: $0 [FILE]"
(($# == 0)) || [[ -f $1 && -r $1 && -s $1 ]] || fail "$1 is not a readable, non-empty file"
file=${1:+$(realpath -e -- "$1")}
lockgate=${LOCKGATE_BINARY:+$(realpath -e -- "$LOCKGATE_BINARY")}
cd "$(dirname "$0")/.."

readonly default_lines=1000000 partitions=3
# Broker 1 is public; brokers 2 and 3 are private.
readonly victims=(2 3 1 2 3)
# A loopback address of this run's own, so that fixed ports collide with nothing.
readonly host=127.$((1 + RANDOM % 250)).$((RANDOM % 250)).$((1 + RANDOM % 250))

# A release archive has the changelog, but no Cargo.toml.
version=$(awk '$1 == "##" { print $2; exit }' CHANGELOG.md)

# Prints why the binary cannot stand in for a build of this tree, or nothing if it can.
mismatch() {
    local printed commit
    printed=$("$1" --version 2>/dev/null) || true
    commit=${printed#*+}
    if [[ $printed != "lockgate $version+"* ]]; then
        echo "it is not version $version"
    elif [[ ! -e .git ]]; then
        return 0
    elif [[ ! $commit =~ ^[0-9a-f]{8,}$ ]] || ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "its build id $commit is not a commit of this clone"
    elif ! git diff --quiet "$commit" -- Cargo.toml Cargo.lock .cargo crates; then
        echo "the sources have changed since its commit $commit"
    fi
}

find_installed() {
    local on_path candidate reason
    mapfile -t on_path < <(type -aP lockgate)
    local cargo_root=${CARGO_INSTALL_ROOT:-${CARGO_HOME:-${HOME:-}/.cargo}}
    local -A seen=()
    for candidate in "$PWD/lockgate" "${on_path[@]}" "$cargo_root/bin/lockgate"; do
        [[ -f $candidate && -x $candidate && -z ${seen[$candidate]:-} ]] || continue
        seen[$candidate]=1
        reason=$(mismatch "$candidate")
        if [[ -z $reason ]]; then
            lockgate=$candidate
            return
        fi
        echo "skipping $candidate: $reason; set LOCKGATE_BINARY to use it anyway"
    done
}

build() {
    [[ -f Cargo.toml ]] || fail "found no lockgate $version; set LOCKGATE_BINARY"
    command -v cargo >/dev/null || fail "found neither lockgate $version nor cargo; install Rust or set LOCKGATE_BINARY"
    echo "building lockgate $version; the first build takes about 20 minutes on two cores"
    source scripts/lib.sh
    cargo build --release --locked
    lockgate=$(target_directory)/release/lockgate
    echo "to install this build without compiling it again: cargo install --locked --path crates/cli"
}

[[ -n $lockgate ]] || find_installed
[[ -n $lockgate ]] || build
echo "using $lockgate ($("$lockgate" --version))"
unset "${!LOCKGATE_@}"
work=$(mktemp -d)
brokers=() producer=''

crash() {
    kill -9 "$@" 2>/dev/null || true
    wait "$@" 2>/dev/null || true
}

clean_up() {
    crash ${producer:+"$producer"} "${brokers[@]}"
    rm -rf "$work"
}
trap clean_up EXIT

client() {
    "$lockgate" --server "$host:17401" "$@"
}

# Starts the given brokers and waits until they are ready.
start() {
    local node visibility deadline=$((SECONDS + 120))
    for node; do
        visibility=private
        ((node != 1)) || visibility=public
        : >"$work/ready-$node"
        LOCKGATE_SHARDS_COUNT=1 "$lockgate" server --node-id "$node" --visibility $visibility --data-dir "$work/node-$node" \
            --listen "$host:1740$node" --peer-listen "$host:1741$node" --admin "$host:1748$node" \
            --join "$host:17411,$host:17412,$host:17413" --cluster-secret-file "$work/secret" \
            >"$work/ready-$node" 2>>"$work/log-$node" 3>&- &
        brokers[node]=$!
    done
    for node; do
        until grep -q 'is ready' "$work/ready-$node"; do
            if ! kill -0 "${brokers[node]}" 2>/dev/null || ((SECONDS > deadline)); then
                tail "$work/log-$node" >&2
                fail "broker $node did not start"
            fi
            sleep 0.02
        done
    done
}

acknowledged() {
    wc -l <"$work/acks"
}

wait_for_acknowledgements() {
    until (($(acknowledged) >= $1)); do
        kill -0 "$producer" 2>/dev/null || fail "produce exited early: $(cat "$work/report")"
        sleep 0.01
    done
}

if [[ -z $file ]]; then
    file=$work/text
    # A release archive has no sources.
    shopt -s nullglob
    cat README.md docs/*/*.md crates/*/src/*.rs |
        awk -v n=$default_lines '{ text[NR] = $0 } END { for (i = 0; i < n; i++) print text[i % NR + 1] }' >"$file"
fi
# Line numbers make every record unique and restore the order across partitions.
grep -an '' "$file" >"$work/input"
lines=$(wc -l <"$work/input")
echo "input: $lines lines, $(wc -c <"$file") bytes"

"$lockgate" cluster secret --file "$work/secret" >/dev/null 2>&1
start 1 2 3
echo "started public broker 1 at $host:17401 and private brokers 2 and 3"
client topic create lines --partitions $partitions --replicas 3

# The input is fed in parts, so that the producer outlives every kill however small the file is.
split -d -n "l/$((${#victims[@]} + 1))" "$work/input" "$work/part-"
mkfifo "$work/pipe"
: >"$work/acks"
"$lockgate" --server "$host:17401" produce lines --format raw --timeout 120 --acks "$work/acks" \
    <"$work/pipe" >"$work/report" 2>&1 &
producer=$!
exec 3>"$work/pipe"
sent=0 part=0
for node in "${victims[@]}"; do
    count=$(wc -l <"$work/part-0$part")
    cat "$work/part-0$part" >&3 &
    wait_for_acknowledgements $((sent + count / 4))
    crash "${brokers[node]}"
    echo "killed broker $node after $(acknowledged) acknowledged lines"
    sent=$((sent + count)) part=$((part + 1))
    # Publishing continues without a private broker, but not without the only public one.
    ((node == 1)) || wait_for_acknowledgements $sent
    start "$node"
    wait_for_acknowledgements $sent
done
cat "$work/part-0$part" >&3 || fail "produce exited early: $(cat "$work/report")"
exec 3>&-
wait "$producer" || fail "produce failed: $(cat "$work/report")"
producer=''
cat "$work/report"
(($(acknowledged) == lines)) || fail "$(acknowledged) of $lines lines were acknowledged"

crash "${brokers[@]}"
echo "killed all brokers"
start 1 2 3
for ((partition = 0; partition < partitions; partition++)); do
    client consume lines --partition $partition --format raw >"$work/output-$partition"
    sort -c -u -t: -k1,1n "$work/output-$partition" || fail "partition $partition is out of order"
done
sort -m -t: -k1,1n "$work"/output-* | cut -d: -f2- >"$work/output"
# Numbering added a newline if the file did not end with one.
(($(tail -c 1 "$file" | wc -l))) || truncate -s -1 "$work/output"
cmp "$file" "$work/output" || fail "the output differs from the input"
echo "PASSED: $lines lines through one public address, $((${#victims[@]} + 3)) brokers killed, output identical to input"
