#!/usr/bin/env bash
# Writes the fixture of a three-node cluster that a release's binary has left: its data directories, and the responses it gave.
# No log is purged, and node 3 has missed the later records, so the next binary replays old entries and replicates them.
# tests/product/recovery/released/three_nodes.rs opens it. Never regenerate the fixture of an earlier release.
#
# usage: scripts/release/cluster-fixture.sh BINARY ARCHIVE
# Requires curl, jq, zstd and libfaketime.
set -euo pipefail

if (($# != 2)); then
    sed -n '2,7p' "$0" | cut -c3- >&2
    exit 2
fi
binary=$(realpath "$1") archive=$(realpath -m "$2")
faketime=$(find /usr/lib -name libfaketimeMT.so.1 -print -quit)
[[ -n $faketime ]] || { echo "install libfaketime" >&2 && exit 1; }
# Records are dated 2025-01-01, so that no test machine's clock is behind them.
backdated=(env "LD_PRELOAD=$faketime" "FAKETIME=-$(($(date +%s) - 1735689600))" FAKETIME_DONT_FAKE_MONOTONIC=1 "$binary")

work=$(mktemp -d) upstream=''
declare -A nodes=()
cleanup() {
    for pid in "${nodes[@]}" $upstream; do kill -KILL "$pid" 2>/dev/null || true; done
    wait 2>/dev/null || true
    rm -rf "$work"
}
trap cleanup EXIT
cd "$work"

port=$((20000 + RANDOM % 10000))
declare -A offset=([peer]=10 [api]=20 [gateway]=30)
# address LISTENER NODE
address() { echo "127.0.0.1:$((port + offset[$1] + $2))"; }
digest() { printf %s "$1" | sha256sum | cut -c-64; }

# The cluster name, secret, shards, regions and data_dir are those of the product tests.
(umask 077 && printf 'a secret of the tests, long enough' >cluster.secret)
for node in 1 2 3; do
    cat >"$node.toml" <<END
[cluster]
name = "test"
secret_file = "cluster.secret"
shards = 3
peers = [
    { id = 1, addr = "$(address peer 1)", region = "eu-west" },
    { id = 2, addr = "$(address peer 2)", region = "us-east" },
    { id = 3, addr = "$(address peer 3)", region = "ap-south" },
]
[node]
id = $node
data_dir = "data/$node"
peer_listen = "$(address peer "$node")"
[api]
listen = "$(address api "$node")"
[gateway]
listen = "$(address gateway "$node")"
upstream = "http://127.0.0.1:$port"
END
done
cat >policy.toml <<END
[defaults]
retention = "3650d"
[[operation]]
match = "POST /payouts"
name = "payouts"
natural_key = ["/id"]
retention = "forever"
[[admin]]
name = "ops"
role = "operator"
token_sha256 = "$(digest ops)"
[[tenant]]
name = "a"
credentials = [{ name = "web", api_key_sha256 = "$(digest 'secret of a')", use = ["gateway", "claims"] }]
END

# post LISTENER PATH KEY BODY: prints the status and leaves the body in the file "response".
post() {
    curl --silent --show-error --output response --write-out '%{http_code}' "http://$(address "$1" 1)$2" \
        -H 'Authorization: Bearer secret of a' -H "Idempotency-Key: $3" -H 'Content-Type: application/json' --data-binary "$4"
}
# expect STATUS LISTENER PATH KEY BODY
expect() {
    [[ $(post "${@:2}") == "$1" ]] || { echo "unexpected response to $*: $(head -c 500 response)" >&2 && exit 1; }
}
# record STATUS LISTENER PATH KEY BODY: sends a retry and saves the exchange.
record() {
    expect "$@"
    jq -nc --argjson status "$1" --arg listener "$2" --arg tenant a --arg path "$3" --arg key "$4" --arg body "$5" \
        --rawfile response response --argjson in_backup false '$ARGS.named' >>exchanges.jsonl
}
proxy() {
    expect 201 gateway "$@"
    record 201 gateway "$@"
}
claim() { printf '{"operation":"payouts","payload":{"id":"%s"},"attempt":"%s"}' "$1" "$2"; }
# finish ID CALL FIELDS: claims a key and ends the attempt with CALL.
finish() {
    expect 201 api /v1/claims unused "$(claim "$1" first)"
    jq -c --arg id "$1" "{operation: \"payouts\", key: ([\$id] | tojson), fence, token} + $3" response >call
    expect 200 api "/v1/claims/$2" unused @call
}
# Enough records of each kind that every shard has some.
write_records() {
    for key in "$1"-{1..6}; do
        proxy /orders "$key" '{"amount":12.50,"note":"grüße"}'
        # Later releases name this spelling of a path differently.
        proxy /orders/ "$key-slash" '{}'
        proxy /payouts unused "{\"id\":\"$key-proxied\"}"
        finish "$key-unknown" unknown '{}'
        record 409 api /v1/claims unused "$(claim "$key-unknown" retry)"
        finish "$key-completed" complete "{json: {id: \$id}}"
        record 200 api /v1/claims unused "$(claim "$key-completed" retry)"
    done
}
ready() { curl --silent --fail --retry 60 --retry-delay 1 --retry-all-errors --output /dev/null "http://$(address api "$1")/readyz"; }
crash() {
    kill -KILL "${nodes[$1]}"
    wait "${nodes[$1]}" 2>/dev/null || true
    unset "nodes[$1]"
}

"$binary" bench upstream --listen "127.0.0.1:$port" >/dev/null &
upstream=$!
for node in 1 2 3; do
    "${backdated[@]}" serve --config "$node.toml" --policy policy.toml --log-level warn &
    nodes[$node]=$!
done
for node in 1 2 3; do ready "$node"; done

write_records everywhere
sleep 3
crash 3
sleep 5
ready 1
write_records missed
crash 1
crash 2

mkdir -p "$(dirname "$archive")"
tar --create --sparse --sort=name --owner=0 --group=0 --numeric-owner policy.toml exchanges.jsonl data |
    zstd --quiet --force -12 --long=27 -o "$archive"
du -h "$archive"
