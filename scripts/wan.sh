#!/usr/bin/env bash
# Measures a cluster over regions on this machine: five nodes in three regions, 80 ms there and back between any two, and a sixth
# that joins while claims go on.
#
# usage: scripts/wan.sh [--delay TIME] [--seconds N] [--megabytes N]
#   --delay TIME     between regions, one way                  [40ms]
#   --seconds N      how long each load lasts                  [10]
#   --megabytes N    of records when the sixth node joins      [200]
# Environment: ONCEGATE_BIN names the binary; otherwise a release build is made. TMPDIR holds the data.
set -euo pipefail

here=$(cd "$(dirname "$0")/.." && pwd)
delay=40ms seconds=10 megabytes=200
while (($#)); do
    case $1 in
    --delay) delay=$2 && shift 2 ;;
    --seconds) seconds=$2 && shift 2 ;;
    --megabytes) megabytes=$2 && shift 2 ;;
    *) sed -n '2,9p' "$0" | cut -c3- >&2 && exit 2 ;;
    esac
done

if [[ -z ${ONCEGATE_BIN:-} ]]; then
    cargo build --release --manifest-path "$here/Cargo.toml"
    ONCEGATE_BIN=${CARGO_TARGET_DIR:-$here/target}/release/oncegate
fi
export ONCEGATE_BIN
bin=$ONCEGATE_BIN

work=$(mktemp -d)
dir=$work/cluster
started=()
cleanup() {
    "$here/scripts/cluster-down.sh" --dir "$dir" 2>/dev/null || true
    ((${#started[@]} == 0)) || kill "${started[@]}" 2>/dev/null || true
    wait 2>/dev/null || true
    rm -rf "$work"
}
trap cleanup EXIT

port=$((20000 + RANDOM % 10000))
api() { echo "127.0.0.1:$((port + 200 + $1))"; }
gateway() { echo "127.0.0.1:$((port + 300 + $1))"; }
pid() { cat "$dir/$1.pid"; }
say() { printf '\n-- %s\n' "$*"; }

credential() { echo "credentials = [{ name = \"$1\", api_key_sha256 = \"$(printf %s "$1" | sha256sum | cut -d' ' -f1)\", use = [\"gateway\", \"claims\"] }]"; }
cat >"$work/policy.toml" <<END
homes = [{ name = "eu", shards = 8, prefer = "eu-west" }]

[[tenant]]
name = "dev"
$(credential dev)

[[tenant]]
name = "eu"
home = "eu"
$(credential eu)

[[admin]]
name = "dev-admin"
token_sha256 = "$(printf %s dev-admin | sha256sum | cut -d' ' -f1)"
role = "operator"
END
export ONCEGATE_TOKEN=dev-admin
cluster() { "$bin" cluster "$@" --api "$(api 2)"; }

# Six shards with another replica of each that can lead it.
transfers() {
    cluster status --json | python3 -c '
import json, sys
for shard in json.load(sys.stdin)["shards"][8:14]:
    print(shard["id"], next(node for node in shard["replicas"] if node != shard["leader"]))'
}

# As many megabytes of completed records, 10 kB each, of both tenants.
records() {
    python3 -c '
import sys
for number in range(int(sys.argv[1]) * 100):
    tenant, body = ["dev", "eu"][number % 2], "x" * 9900
    print(f"""{{"tenant":"{tenant}","operation":"POST /old","key":"{number}","payload":{number},"response":{{"status":200,"json":"{body}"}}}}""")' "$1"
}
up() {
    "$here/scripts/cluster-up.sh" --dir "$dir" --port "$((port + 100))" --nodes 5 --regions 3 --delay "$delay" \
        --upstream "http://127.0.0.1:$port" --policy "$work/policy.toml"
}
# Leaders are where they belong some seconds after all nodes are in order.
settle() { sleep 15; }

"$bin" bench upstream --listen "127.0.0.1:$port" &
started+=($!)
up
settle

echo "machine: $(nproc) processors, $(uname -sr); $delay between regions, one way"
say "first claims of a tenant that is at home in eu-west: asked there, and in us-east"
"$bin" bench claims --api "$(api 1)" --api-key eu --connections 1 --seconds "$seconds"
"$bin" bench claims --api "$(api 2)" --api-key eu --connections 1 --seconds "$seconds"

say "replays by the gateways of eu-west (two), us-east (two) and ap-south, beside requests that pass through"
for node in 1 4 2 5 3; do
    "$bin" bench replays --gateway "$(gateway $node)" --connections 4 --seconds "$((seconds / 2 + 1))" | sed "s/^/node $node: /"
done

say "claims while six leaderships move, one every second"
"$bin" bench claims --api "$(api 1),$(api 2),$(api 3)" --connections 96 --seconds 8 --warm-up 2 --by-second &
load=$!
sleep 2
transfers | while read -r shard to; do
    cluster transfer --shard "$shard" --to "$to"
    sleep 0.9
done
wait "$load"

say "claims elsewhere while node 4 stops in order and comes back"
"$bin" bench claims --api "$(api 1),$(api 2),$(api 3)" --connections 12 --seconds $((seconds + 10)) --warm-up 0 &
load=$!
sleep 1
kill -TERM "$(pid 4)"
while kill -0 "$(pid 4)" 2>/dev/null; do sleep 0.1; done
up >/dev/null
wait "$load"
settle

say "a node of the home's region is killed, which leads half of the home's shards: first claims elsewhere"
"$bin" bench failover --api "$(api 2)" --api-key eu --kill "$(pid 1)"
up >/dev/null
settle

say "that region is lost, and with it every leader of the home"
"$bin" bench failover --api "$(api 2)" --api-key eu --kill "$(pid 1),$(pid 4)"
up >/dev/null
settle

say "$megabytes MB of records, claims before"
records "$megabytes" >"$work/records.ndjson"
"$bin" records import "$work/records.ndjson" --api "$(api 2)" --parallel 64
"$bin" bench claims --api "$(api 1),$(api 2),$(api 3)" --connections 12 --seconds "$seconds"

say "a sixth node joins, and gets its share of the shards: claims meanwhile"
sed -e 's/^id = 3/id = 6/' -e 's|data/3|data/6|' -e "s/:$((port + 103))\"\$/:$((port + 106))\"/" \
    -e "s/:$((port + 203))\"/:$((port + 206))\"/" -e "s/:$((port + 303))\"/:$((port + 306))\"/" "$dir/3.toml" >"$dir/6.toml"
# All others find it behind a link.
"$bin" bench link --delay "$delay" "127.0.0.1:$((port + 99))=127.0.0.1:$((port + 106))" &
started+=($!)
"$bin" serve --config "$dir/6.toml" --policy "$work/policy.toml" >>"$dir/log" 2>&1 &
echo $! >"$dir/6.pid"
begin=$SECONDS
(
    cluster add-node --id 6 --addr "127.0.0.1:$((port + 99))" --region ap-south --wait 10m
    touch "$work/joined"
) &
joining=$!
while [[ ! -e $work/joined ]] && kill -0 "$joining" 2>/dev/null; do
    "$bin" bench claims --api "$(api 1),$(api 2),$(api 3)" --connections 12 --seconds 5 --warm-up 0
done
wait "$joining"
echo "took $((SECONDS - begin)) s"
cluster status

say "latency added at the gateway, by home"
"$here/scripts/cluster-down.sh" --dir "$dir"
"$here/scripts/wan-gateway.sh" --delay "$delay" --seconds "$seconds"
