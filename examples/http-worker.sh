#!/usr/bin/env bash
# A queue worker in curl and jq. It runs a command for each message, with the value on standard input. Exit code 0
# acknowledges the message, and any other retries it. The command must finish within the queue's lease_ms.
# LOCKGATE_FENCING holds the delivery's fencing number.
#
#   lockgate queue create jobs
#   examples/http-worker.sh http://127.0.0.1:7480/v1/tenants/default/namespaces/default/topics/jobs/groups/default cat
#
# LOCKGATE_API_KEY holds an API key or a token, if the broker requires one. See docs/clients/http-api.md.
set -euo pipefail

if (($# < 2)); then
    echo "usage: $0 GROUP_URL COMMAND..." >&2
    exit 2
fi
group=$1
shift

# Usage: post ACTION JSON. The key and the receipts stay off the command line, which other users can read.
# Transient errors are retried for five minutes, which is safe for lease and settle.
post() {
    local status deadline=$((SECONDS + 300))
    while ((SECONDS < deadline)); do
        : >"$response"
        status=$(curl --silent --show-error --max-time 45 --write-out '%{http_code}' \
            --header @<(echo "${LOCKGATE_API_KEY:+Authorization: Bearer $LOCKGATE_API_KEY}") \
            --json @- --output "$response" "$group/$1" <<<"$2") || status=unreachable
        case $status in
        200) return ;;
        unreachable | 408 | 429 | 502 | 503 | 504 | 507) sleep 1 ;;
        *) break ;;
        esac
    done
    cat "$response" >&2
    exit 1
}

# An exclusive group tells its workers apart by name.
worker=$HOSTNAME-$$-$RANDOM
response=$(mktemp)
trap 'rm -f "$response"' EXIT

while true; do
    post lease "{\"wait_ms\": 20000, \"worker\": \"$worker\"}"
    receipt=$(jq -r '.items[0].receipt // empty' "$response")
    [[ $receipt ]] || continue
    outcome='"action": "ack"'
    LOCKGATE_FENCING=$(jq -r '.items[0].fencing // empty' "$response") "$@" \
        < <(jq -r '.items[0] | .value_base64 // (.value // "" | @base64)' "$response" | base64 -d) ||
        outcome="\"action\": \"retry\", \"error\": \"exit status $?\""
    post settle "{\"receipts\": [\"$receipt\"], $outcome}"
    jq -r '.stale[] | "warning: the lease had ended; the message may be delivered again"' "$response" >&2
done
