#!/usr/bin/env bash
# A queue worker in curl and jq. It runs a command for each message, with the value on standard input. Exit code 0
# acknowledges the message, and any other retries it. The command must finish within the queue's lease_ms.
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
post() {
    curl --silent --show-error --fail-with-body --max-time 45 --retry 8 --retry-connrefused \
        --header @<(echo "${LOCKGATE_API_KEY:+Authorization: Bearer $LOCKGATE_API_KEY}") \
        --json @- --output "$response" "$group/$1" <<<"$2" || { cat "$response" >&2; exit 1; }
}

response=$(mktemp)
trap 'rm -f "$response"' EXIT

while true; do
    post lease '{"wait_ms": 20000}'
    receipt=$(jq -r '.items[0].receipt // empty' "$response")
    [[ $receipt ]] || continue
    action=ack
    "$@" < <(jq -r '.items[0] | .value_base64 // (.value // "" | @base64)' "$response" | base64 -d) || action=retry
    post settle "{\"receipts\": [\"$receipt\"], \"action\": \"$action\"}"
    jq -r '.stale[] | "warning: the lease had ended; the message may be delivered again"' "$response" >&2
done
