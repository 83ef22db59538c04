#!/usr/bin/env bash
# Measures the median latency that the gateway adds to a protected request, for each kind of home.
# Five nodes run on this machine: three zones of eu-west, one node in us-east and one in ap-south.
#
# usage: scripts/wan-gateway.sh [--delay TIME] [--seconds N]
#   --delay TIME   between regions, one way, in whole milliseconds   [40ms]
#   --seconds N    how long each measurement lasts                   [10]
# Environment: ONCEGATE_BIN names the binary; otherwise a release build is made.
set -euo pipefail

usage() { sed -n '2,8p' "$0" | cut -c3- >&2 && exit 2; }
here=$(cd "$(dirname "$0")/.." && pwd)
delay=40ms seconds=10
while (($#)); do
    case $1 in
    --delay) delay=$2 && shift 2 ;;
    --seconds) seconds=$2 && shift 2 ;;
    *) usage ;;
    esac
done
[[ $delay =~ ^[1-9][0-9]*ms$ ]] || usage
round_trip=$((2 * ${delay%ms}))

bin=${ONCEGATE_BIN:-}
if [[ -z $bin ]]; then
    cargo build --release --manifest-path "$here/Cargo.toml"
    bin=${CARGO_TARGET_DIR:-$here/target}/release/oncegate
fi

work=$(mktemp -d)
started=()
cleanup() {
    {
        ((${#started[@]} == 0)) || kill -KILL "${started[@]}"
        wait
    } 2>/dev/null || true
    rm -rf "$work"
}
trap cleanup EXIT

regions=('' eu-west eu-west eu-west us-east ap-south)
zones=('' a b c a a)
port=$((20000 + RANDOM % 10000))
peer() { echo "127.0.0.1:$((port + 10 + $1))"; }
distant_peer() { echo "127.0.0.1:$((port + 20 + $1))"; }
api() { echo "127.0.0.1:$((port + 30 + $1))"; }
gateway() { echo "127.0.0.1:$((port + 40 + $1))"; }
digest() { printf %s "$1" | sha256sum | cut -d' ' -f1; }
export ONCEGATE_TOKEN=admin

# Each home has a tenant and an API key of the same name.
policy() {
    cat <<END
homes = [
    { name = "zone", shards = 2, prefer = "eu-west", survive = "zone" },
    { name = "region", shards = 2, prefer = "eu-west" },
]
admin = [{ name = "admin", role = "operator", token_sha256 = "$(digest admin)" }]
END
    for home in zone region; do
        cat <<END
[[tenant]]
name = "$home"
home = "$home"
credentials = [{ name = "$home", api_key_sha256 = "$(digest $home)", use = ["gateway"] }]
END
    done
}

start_node() {
    local peers='' other addr
    for other in 1 2 3 4 5; do
        addr=$(distant_peer $other)
        [[ ${regions[other]} != "${regions[$1]}" ]] || addr=$(peer $other)
        peers+="{ id = $other, addr = \"$addr\", region = \"${regions[other]}\", zone = \"${zones[other]}\" }, "
    done
    cat >"$work/$1.toml" <<END
cluster = { name = "wan", shards = 5, secret_file = "cluster.secret", peers = [$peers] }
node = { id = $1, data_dir = "data/$1", peer_listen = "$(peer "$1")" }
api = { listen = "$(api "$1")" }
gateway = { listen = "$(gateway "$1")", upstream = "http://127.0.0.1:$port" }
END
    "$bin" serve --config "$work/$1.toml" --policy "$work/policy.toml" >>"$work/log" 2>&1 &
    started+=($!)
}

# Whether no replica is moving, and eu-west leads the four shards of the homes.
is_settled() {
    "$bin" cluster status --api "$(api 4)" --json 2>/dev/null | python3 -c '
import json, sys
shards = json.load(sys.stdin)["shards"]
sys.exit(any("moving_to" in it for it in shards) or any(it["region"] != "eu-west" for it in shards[:4]))
' 2>/dev/null
}

# The added latency for a home at a node's gateway, and its multiple of the round trip.
measure() {
    "$bin" bench gateway --gateway "$(gateway "$2")" --api-key "$1" --connections 1 \
        --seconds "$seconds" --json | tail -n 1 | python3 -c '
import json, sys
added = json.load(sys.stdin)["p50_ms"]
print(f"{added:.1f} ms ({added / int(sys.argv[1]):.2f})")' "$round_trip"
}

rows() {
    local home near far
    for home in zone region; do
        near=$(measure $home 1)
        far=$(measure $home 4)
        echo "| $home | $1 | $near | $far |"
    done
}

(umask 077 && od -An -N32 -tx1 /dev/urandom | tr -d ' \n' >"$work/cluster.secret")
policy >"$work/policy.toml"
"$bin" bench upstream --listen "127.0.0.1:$port" &
started+=($!)
links=()
for node in 1 2 3 4 5; do links+=("$(distant_peer $node)=$(peer $node)"); done
"$bin" bench link --delay "$delay" "${links[@]}" &
started+=($!)
for node in 1 2 3 4 5; do start_node $node; done
deadline=$((SECONDS + 120))
until is_settled; do
    ((SECONDS < deadline)) || { tail -n 20 "$work/log" >&2 && exit 1; }
    sleep 1
done
# The balancer may still even out the leaders, which it starts after five seconds.
sleep 7

echo "$(nproc) processors; $round_trip ms round trip between regions; in brackets, multiples of it"
echo "| survive | respond | In the home's region | Elsewhere |"
echo "|---|---|---|---|"
rows durable
printf '[defaults]\nrespond = "early"\n' >>"$work/policy.toml"
"$bin" policy apply "$work/policy.toml" --api "$(api 1)" >/dev/null
rows early
printf '[[operation]]\nmatch = "POST /bench"\non_unknown = "resume"\n' >>"$work/policy.toml"
"$bin" policy apply "$work/policy.toml" --api "$(api 1)" >/dev/null
rows "early, with resume"
