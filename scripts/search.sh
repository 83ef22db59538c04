#!/usr/bin/env bash
# Times searches by reference on one node that holds many indexed records. Needs curl and jq.
# Fifty orders go through the gateway. The other records are copies of one of them, with random
# keys and search terms, written straight into the stopped node's store.
#
# usage: scripts/search.sh BINARY [RECORDS]     (default: 10000000)
# Environment: FILL_TESTS is a built test binary of the cluster crate [built here, with --release].
set -euo pipefail
binary=$(realpath -e "${1:?a binary is required}")
export RECORDS=${2:-10000000}
cd "$(dirname "$0")/.."
work=$(mktemp -d) port=$((20000 + RANDOM % 10000)) node=
api=127.0.0.1:$port gateway=127.0.0.1:$((port + 100))

stop() {
    [[ -z $node ]] || { kill "$node" && wait "$node"; }
    node=
}
trap 'stop || true; rm -rf "$work"' EXIT

start() {
    "$binary" dev --nodes 1 --api "$api" --listen "$gateway" --data-dir "$work/data" \
        --policy "$work/policy.toml" &>>"$work/log" &
    node=$!
    curl --silent --fail --retry 120 --retry-all-errors --retry-delay 1 --output /dev/null "$api/readyz"
}

{ cat src/cli/dev/dev.toml; echo 'references = ["/order"]'; } >"$work/policy.toml"
start
for order in {1..50}; do
    curl --silent --show-error --fail --output /dev/null "$gateway/orders" \
        --json "{\"order\": $order, \"item\": \"book\", \"amount\": 1}" \
        --header 'Authorization: Bearer dev' --header "Idempotency-Key: $(printf %016d "$order")"
done
stop

DATA_DIR=$(dirname "$(find "$work/data" -type d -name records)")
export DATA_DIR
fill=(cargo test --quiet --release --package oncegate-cluster --lib --)
[[ -z ${FILL_TESTS:-} ]] || fill=("$FILL_TESTS")
"${fill[@]}" --ignored fill_a_stopped_node >&2

start
for order in {1..50}; do
    curl --silent --show-error --fail --output "$work/found" --write-out '%{time_total}\n' \
        --header 'Authorization: Bearer dev-admin' "$api/v1/admin/records?reference=$order"
    jq --exit-status '.records | length == 1' "$work/found" >/dev/null
done >"$work/seconds"
jq --slurp --compact-output --argjson records "$RECORDS" \
    'sort | {records: $records, median_ms: (.[length / 2] * 1000), max_ms: (.[-1] * 1000)}' "$work/seconds"
